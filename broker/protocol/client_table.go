package protocol

import (
	"container/list"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/internal/tick"
)

// The client table records who is connected and who sends the load. Connections with the same clientKey share an
// entry. A connection takes the table's lock only when its identity changes, so a request costs a few atomic
// additions, and one map lookup for each partition.

const (
	maxClientEntries   = 2000
	maxHostEntries     = 500 // further entries, each for all clients of a user and host
	fairClientEntries  = 100 // of one user and host; see evictForLocked
	maxClientNameBytes = 200 // of each text in a clientKey
	clientRetention    = adminv1.ClientRetention
)

// clientKey identifies a client. The zero value stands for all clients that did not fit into the table.
type clientKey struct {
	principal, clientID string
	host, listener      string
	software            string // name and version from ApiVersions (KIP-511); empty if the client sent none
}

// owner returns the key that stands for all clients of the same user and host.
func (k clientKey) owner() clientKey {
	return clientKey{principal: k.principal, host: k.host, clientID: adminv1.OtherClientIDs}
}

func (k clientKey) newClient(address string, firstSeen time.Time) *adminv1.Client {
	return &adminv1.Client{
		Principal: k.principal, ClientID: k.clientID, Host: k.host, Listener: k.listener, Software: k.software,
		Address: address, FirstSeen: firstSeen.UnixMilli(), Activity: &adminv1.ClientActivity{},
	}
}

type clientEntry struct {
	requests, errors, producedBytes, fetchedBytes rateCounter
	topics                                        clientTopics
	throttled                                     throttledTime
	recentErrors                                  recentErrors

	key       clientKey
	firstSeen time.Time

	// clientTable.mu guards the fields below.
	address      string // of its newest connection
	connections  int
	disconnected time.Time     // when its last connection closed; zero while it has one
	idle         *list.Element // in clientTable.idle, if the client has no connection
	sampledAt    [2]time.Time  // the times of the samples of its counters; at first, both are firstSeen
}

type clientTable struct {
	// topics counts the topics of all entries. It includes those of removed entries until the next sample.
	topics atomic.Int64

	mu      sync.Mutex
	entries map[clientKey]*clientEntry
	owned   map[clientKey]int // the number of entries, by clientKey.owner
	idle    list.List         // of *clientEntry, in the order in which they disconnected
	// forgotten is the latest time at which a client that was evicted had a connection.
	forgotten time.Time
}

// connect adds a connection to a client's entry. If the table is full, the client replaces one that has disconnected,
// or shares an entry with the others of its user and host, or with all others.
func (t *clientTable) connect(key clientKey, address string, now time.Time) *clientEntry {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked(now)
	if t.entries[key] == nil && len(t.entries) >= maxClientEntries && !t.evictForLocked(key) {
		key = key.owner()
		if key.principal == "" || (t.entries[key] == nil && len(t.entries) >= maxClientEntries+maxHostEntries) {
			key = clientKey{}
		}
	}
	e := t.entries[key]
	if e == nil {
		if t.entries == nil {
			t.entries = map[clientKey]*clientEntry{}
			t.owned = map[clientKey]int{}
		}
		e = &clientEntry{key: key, firstSeen: now, sampledAt: [2]time.Time{now, now}}
		e.topics.tableTotal = &t.topics
		t.entries[key] = e
		t.owned[key.owner()]++
	}
	if e.idle != nil {
		t.idle.Remove(e.idle)
	}
	e.idle, e.disconnected, e.address = nil, time.Time{}, address
	e.connections++
	return e
}

// evictForLocked removes a client that has disconnected, and reports whether there was one. A user and host with more
// than fairClientEntries loses its entries first, and takes none from the others.
func (t *clientTable) evictForLocked(newcomer clientKey) bool {
	for at := t.idle.Front(); at != nil; at = at.Next() {
		if e := at.Value.(*clientEntry); t.owned[e.key.owner()] > fairClientEntries {
			t.forgetLocked(e)
			return true
		}
	}
	if t.idle.Len() == 0 || t.owned[newcomer.owner()] > fairClientEntries {
		return false
	}
	t.forgetLocked(t.idle.Front().Value.(*clientEntry))
	return true
}

// forgetLocked removes a client before its time.
func (t *clientTable) forgetLocked(e *clientEntry) {
	if e.disconnected.After(t.forgotten) {
		t.forgotten = e.disconnected
	}
	t.removeLocked(e)
}

// covered returns the period before now of which the table has all clients.
func (t *clientTable) covered(started, now time.Time) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return min(clientRetention, now.Sub(started), now.Sub(t.forgotten))
}

// disconnect removes a connection from an entry, which may be nil.
func (t *clientTable) disconnect(e *clientEntry, now time.Time) {
	if e == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if e.connections--; e.connections == 0 {
		e.idle, e.disconnected = t.idle.PushBack(e), now
	}
}

func (t *clientTable) expireLocked(now time.Time) {
	for t.idle.Len() > 0 && now.Sub(t.idle.Front().Value.(*clientEntry).disconnected) > clientRetention {
		t.removeLocked(t.idle.Front().Value.(*clientEntry))
	}
}

// removeLocked removes a client that has no connection.
func (t *clientTable) removeLocked(e *clientEntry) {
	t.idle.Remove(e.idle)
	delete(t.entries, e.key)
	owner := e.key.owner()
	t.owned[owner]--
	if t.owned[owner] == 0 {
		delete(t.owned, owner)
	}
}

// sample saves the counters from which the rates are computed.
func (t *clientTable) sample(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked(now)
	topics := 0
	for _, e := range t.entries {
		e.sampledAt = [2]time.Time{e.sampledAt[1], now}
		for _, c := range [...]*rateCounter{&e.requests, &e.errors, &e.producedBytes, &e.fetchedBytes} {
			c.sample()
		}
		e.throttled.sample(now)
		topics += e.topics.sample()
	}
	t.topics.Store(int64(topics))
}

// sampleClients runs until Shutdown.
func (s *Server) sampleClients() {
	for {
		select {
		case <-s.stopping:
			return
		case <-tick.After(adminv1.BaselineInterval):
			s.clients.sample(time.Now())
		}
	}
}

func (t *clientTable) list(now time.Time) map[clientKey]*adminv1.Client {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked(now)
	all := make(map[clientKey]*adminv1.Client, len(t.entries))
	for key, e := range t.entries {
		all[key] = e.describeLocked(now)
	}
	return all
}

// describeLocked needs clientTable.mu.
func (e *clientEntry) describeLocked(now time.Time) *adminv1.Client {
	c := e.key.newClient(e.address, e.firstSeen)
	c.Connections = e.connections
	if !e.disconnected.IsZero() {
		c.Disconnected = e.disconnected.UnixMilli()
	}
	c.Requests, c.Errors = e.requests.Load(), e.errors.Load()
	c.ProducedBytes, c.FetchedBytes = e.producedBytes.Load(), e.fetchedBytes.Load()
	c.RecentErrors = e.recentErrors.list()
	elapsed := now.Sub(e.sampledAt[0])
	seconds := max(elapsed, time.Second).Seconds()
	if elapsed >= time.Second {
		c.Rates = &adminv1.ClientRates{
			Requests: e.requests.rate(seconds), Errors: e.errors.rate(seconds),
			ProducedBytes: e.producedBytes.rate(seconds), FetchedBytes: e.fetchedBytes.rate(seconds),
		}
	}
	a := c.Activity
	a.Throttled = e.throttled.share(now, seconds)
	a.HasMoreTopics = e.topics.omittedFor.Load() > 0
	for name, t := range e.topics.load() {
		a.Topics = append(a.Topics, adminv1.ClientTopic{
			Topic: name, ProducedBytes: t.produced.Load(), FetchedBytes: t.fetched.Load(),
			ProduceRate: t.produced.rate(seconds), FetchRate: t.fetched.rate(seconds),
		})
	}
	a.SortTopics()
	return c
}

// clientIdentity is what a connection's entry in the client table was chosen by. It belongs to the reader.
type clientIdentity struct {
	entry    *clientEntry
	user     *authenticatedUser
	clientID *string
	software string
}

// countClientRequest attributes a call to the connection's client. An unauthenticated peer gets no entry, so that it
// cannot displace other clients.
func (ca *call) countClientRequest() {
	c := ca.conn
	user, clientID := c.user.Load(), c.clientID.Load()
	if user == nil {
		return
	}
	// Both values are replaced, never modified, so comparing pointers is sufficient.
	if id := &c.client; id.user != user || id.clientID != clientID || id.software != c.software {
		now, previous := time.Now(), id.entry
		entry := c.server.clients.connect(c.clientKey(), c.nc.RemoteAddr().String(), now)
		c.server.clients.disconnect(previous, now)
		*id = clientIdentity{entry, user, clientID, c.software}
	}
	ca.client = c.client.entry
	ca.client.requests.Add(1)
}

// clientKey returns the identity of the connection's client. Only the reader may call it.
func (c *conn) clientKey() clientKey {
	return clientKey{
		principal: clipName(c.principal()), clientID: clipName(c.clientName()), host: c.ip, listener: c.listener,
		software: c.software,
	}
}

// clipName returns a copy of a name that a client chose, shortened to maxClientNameBytes.
func clipName(name string) string {
	if len(name) > maxClientNameBytes {
		name = name[:maxClientNameBytes] + "…"
	}
	return strings.Clone(strings.ToValidUTF8(name, "\uFFFD"))
}
