package protocol

import (
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/test/support/testenv"
)

func TestClientsAreAttributedTheirLoad(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{})
		id := n.create("t", 1)
		connect := func(software string) *peer {
			p, hello := n.dial(), withVersion(kmsg.NewPtrApiVersionsRequest(), 3)
			hello.ClientSoftwareName, hello.ClientSoftwareVersion = software, "1.0"
			roundTrip[*kmsg.ApiVersionsResponse](p, hello)
			return p
		}
		bySoftware := func() map[string]adminv1.Client {
			all := map[string]adminv1.Client{}
			for _, c := range n.s.Clients() {
				all[c.Software] = c
			}
			return all
		}
		first, second, reader := connect("writer"), connect("writer"), connect("reader")
		first.produce("t", 0, "a")
		second.produce("t", 0, "b")
		fetched := roundTrip[*kmsg.FetchResponse](reader, fetchFrom(12, "t", id, 0, 0)).Topics[0].Partitions[0]
		roundTrip[*kmsg.FetchResponse](reader, fetchFrom(12, "t", id, 0, 99))

		all := bySoftware()
		w, r, size := all["writer 1.0"], all["reader 1.0"], uint64(len(fetched.RecordBatches))
		if len(all) != 2 || w.Principal != "User:ANONYMOUS" || w.ClientID != "test" || w.Host != n.dial().host() ||
			w.Address != second.nc.LocalAddr().String() {
			t.Errorf("clients: %+v", all)
		}
		if w.Connections != 2 || w.Requests != 4 || w.Errors != 0 || w.ProducedBytes <= size || w.FetchedBytes != 0 {
			t.Errorf("writer: %+v", w)
		}
		if r.Connections != 1 || r.Requests != 3 || r.Errors != 1 || r.ProducedBytes != 0 || r.FetchedBytes != size {
			t.Errorf("reader: %+v; it fetched %d bytes", r, size)
		}
		if in, out := w.Traffic("t"), r.Traffic("t"); in.ProducedBytes != size || out.FetchedBytes != size {
			t.Errorf("the writer has the traffic %+v and the reader %+v, want %d bytes each", in, out, size)
		}
		_ = reader.nc.Close()
		testenv.Eventually(t, "the reader is listed as disconnected", func() bool {
			r := bySoftware()["reader 1.0"]
			return r.Connections == 0 && r.Disconnected != 0 && r.FetchedBytes == size
		})
	})
}

func TestClientTableIsBounded(t *testing.T) {
	t.Parallel()
	var table clientTable
	now := time.Unix(1000, 0)
	var entries []*clientEntry
	for i := range maxClientEntries + 5 {
		entries = append(entries, table.connect(clientKey{clientID: strconv.Itoa(i)}, "", now))
	}
	if others := table.entries[clientKey{}]; len(table.entries) != maxClientEntries+1 || others.connections != 5 {
		t.Fatalf("%d entries; the overflow entry is %+v", len(table.entries), others)
	}
	table.disconnect(entries[0], now)
	table.disconnect(entries[1], now)
	table.connect(clientKey{clientID: "new"}, "", now)
	if table.entries[clientKey{clientID: "0"}] != nil || table.entries[clientKey{clientID: "new"}] == nil {
		t.Error("a new client did not replace the one that disconnected first")
	}
	if n := len(table.list(now.Add(clientRetention + time.Second))); n != maxClientEntries {
		t.Errorf("%d entries after the other disconnected client has expired", n)
	}
}

func TestFullClientTableKeepsUserAndHost(t *testing.T) {
	var table clientTable
	for i := range 2 * maxClientEntries {
		table.connect(clientKey{principal: "u", host: strconv.Itoa(i / 2), clientID: strconv.Itoa(i)}, "", time.Time{})
	}
	e := table.entries[clientKey{principal: "u", host: strconv.Itoa(maxClientEntries / 2), clientID: "*"}]
	if e == nil || e.connections != 2 || len(table.entries) != maxClientEntries+maxHostEntries+1 {
		t.Errorf("%d entries; that of the host is %+v", len(table.entries), e)
	}
}

func TestFloodOfClientIDsKeepsOtherClients(t *testing.T) {
	t.Parallel()
	var table clientTable
	now := time.Unix(1000, 0)
	job := clientKey{principal: "u", host: "a", clientID: "job"}
	table.disconnect(table.connect(job, "", now), now)
	for i := range 3 * maxClientEntries {
		e := table.connect(clientKey{principal: "u", host: "b", clientID: strconv.Itoa(i)}, "", now)
		if i < 2*maxClientEntries {
			table.disconnect(e, now)
		}
	}
	if table.entries[job] == nil || len(table.entries) > maxClientEntries+1 {
		t.Errorf("the table has %d entries, and %v for the other client; want at most %d, with that client",
			len(table.entries), table.entries[job], maxClientEntries+1)
	}
	if got := table.covered(now.Add(-time.Hour), now.Add(time.Minute)); got != time.Minute {
		t.Errorf("a minute after it has evicted clients, the table claims to cover %v, want a minute", got)
	}
}

func TestClientRates(t *testing.T) {
	t.Parallel()
	var table clientTable
	at := func(seconds int) time.Time { return time.Unix(int64(seconds), 0) }
	e := table.connect(clientKey{}, "", at(0))
	describe := func(seconds int) *adminv1.Client { return table.list(at(seconds))[clientKey{}] }
	e.countFetched("t", 600)
	if r := describe(0).Rates; r != nil {
		t.Errorf("in its first second, the client has the rates %+v, want none", r)
	}
	if r := describe(2).Rates; r.FetchedBytes != 300 {
		t.Errorf("before the first sample, the client has the rates %+v, want 300 B/s", r)
	}
	e.throttled.extend(at(2), 3*time.Second)
	table.sample(at(10))
	e.requests.Add(20)
	e.countProduced("t", 1000)
	// Two connections wait at the same time, and the last wait has only begun.
	e.throttled.extend(at(12), 3*time.Second)
	e.throttled.extend(at(13), 3*time.Second)
	e.throttled.extend(at(19), 9*time.Second)
	table.sample(at(20))
	c := describe(20)
	want := adminv1.ClientTopic{Topic: "t", ProducedBytes: 1000, FetchedBytes: 600, ProduceRate: 100}
	if *c.Rates != (adminv1.ClientRates{Requests: 2}) || c.Traffic("t") != want || c.Activity.Throttled != 0.5 {
		t.Errorf("the client has %+v and %+v, want 2 requests/s, %+v and half of the time throttled", c.Rates,
			c.Activity, want)
	}
}

func TestClientTopicsAreBounded(t *testing.T) {
	t.Parallel()
	var table clientTable
	now := time.Unix(1000, 0)
	use := func(client, topics int) *clientEntry {
		e := table.connect(clientKey{clientID: strconv.Itoa(client)}, "", now)
		for i := range topics {
			e.countProduced(strconv.Itoa(i), 1)
		}
		return e
	}
	check := func(e *clientEntry, topics int, hasMore bool) {
		t.Helper()
		if a := table.list(now)[e.key].Activity; len(a.Topics) != topics || a.HasMoreTopics != hasMore {
			t.Errorf("client %s has %d topics, and more is %v; want %d and %v", e.key.clientID, len(a.Topics),
				a.HasMoreTopics, topics, hasMore)
		}
	}
	wide := use(0, maxClientTopics+1)
	check(wide, maxClientTopics, true)
	for client := range maxTableTopics / 20 {
		use(1+client, 20)
	}
	check(use(-1, 20), minClientTopics, true)
	for range retainedSamples + 1 {
		wide.countProduced("0", 1)
		table.sample(now)
	}
	check(wide, 1, false)
	check(use(-2, 20), 20, false)
}
