package adminv1

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/broker/api/stats"
)

const (
	// UnknownUser is the principal of a client that has failed to authenticate with a name that the node does not know.
	// That name is never listed, because it may be a password that was typed into the wrong field.
	UnknownUser = "(unknown user)"
	// OtherClientIDs is the client ID of an entry that is the sum of several clients of one user and host.
	OtherClientIDs = "*"
	// ClientRetention is how long a client stays listed after its last connection has closed.
	ClientRetention = 10 * time.Minute
)

// Client is the sum of this node's connections that have the same principal, client ID, host, listener and software.
// Its counters begin at FirstSeen. The entry without a principal is the sum of the clients that exceed the limit.
type Client struct {
	Principal    string `json:"principal"`
	ClientID     string `json:"client_id"`
	Host         string `json:"host"`
	Address      string `json:"address"` // HOST:PORT of the newest connection
	Listener     string `json:"listener"`
	Software     string `json:"software"`               // name and version; empty if the client does not send them
	Connections  int    `json:"connections"`            // currently open
	FirstSeen    int64  `json:"first_seen"`             // Unix milliseconds
	Disconnected int64  `json:"disconnected,omitempty"` // when its last connection closed, in Unix milliseconds

	Requests      uint64       `json:"requests"`
	Errors        uint64       `json:"errors"`          // requests that failed in whole or in part
	ProducedBytes uint64       `json:"produced_bytes"`  // size of its Produce requests
	FetchedBytes  uint64       `json:"fetched_bytes"`   // size of the batches that it has fetched
	Rates         *ClientRates `json:"rates,omitempty"` // nil in the client's first second

	RecentErrors []ClientError `json:"recent_errors,omitempty"` // the last distinct ones

	// Activity is nil if it is unknown, because a rolling upgrade has not reached one of the client's nodes.
	Activity *ClientActivity `json:"activity,omitempty"`
}

// ClientError is an error with which requests of a client have failed.
type ClientError = stats.ClientError

// ClientRates are per second over the last 10 to 20 seconds, or since the client was first seen.
type ClientRates struct {
	Requests      float64 `json:"requests"`
	Errors        float64 `json:"errors"`
	ProducedBytes float64 `json:"produced_bytes"`
	FetchedBytes  float64 `json:"fetched_bytes"`
}

// ClientActivity says which topics a client uses, and what holds it back.
type ClientActivity struct {
	// Topics are those to or from which it has sent or received records in the last ten minutes, the busiest first.
	Topics        []ClientTopic `json:"topics,omitempty"`
	HasMoreTopics bool          `json:"topics_partial,omitempty"` // a node had no room for some of them
	// Quotas are those that apply to the client on each node, by Kafka's names. Other clients may share them.
	Quotas map[string]float64 `json:"quotas,omitempty"`
	// Throttled is the share of the time of its rates for which the client had to wait, from 0 to 1. A sum of clients
	// has the highest share.
	Throttled float64 `json:"throttled"`

	FailedLogins    uint64 `json:"failed_logins"`
	LastFailedLogin int64  `json:"last_failed_login,omitempty"` // Unix milliseconds
	IsLockedOut     bool   `json:"locked_out,omitempty"`        // see condition.FailedLogins
}

// ClientTopic is the traffic of a client in one topic. The sizes are those of the record batches.
type ClientTopic struct {
	Topic         string  `json:"topic"`
	ProducedBytes uint64  `json:"produced_bytes"`
	FetchedBytes  uint64  `json:"fetched_bytes"`
	ProduceRate   float64 `json:"produce_rate"` // bytes per second
	FetchRate     float64 `json:"fetch_rate"`
}

// NodeClients is the result of operation.ListClients.
type NodeClients struct {
	Node    int32    `json:"node_id"`
	Clients []Client `json:"clients"`
	// CoveredMS is for how long the node has forgotten no client, up to ClientRetention. It forgets all at a restart,
	// and some when its table is full. It is nil if a rolling upgrade has not reached the node.
	CoveredMS *int64 `json:"covered_ms,omitempty"`
}

// ClusterClient is a client of a node, or its sum over the nodes of a cluster.
type ClusterClient struct {
	Client
	Nodes []int32 `json:"nodes,omitempty"` // in a cluster, the nodes that it uses
}

// Name is the text by which clients are filtered and sorted.
func (c *Client) Name() string {
	return strings.Join([]string{c.Principal, c.ClientID, c.Host, c.Listener, c.Software}, " ")
}

// Label returns what a list calls the client. It is the client's own text.
func (c *Client) Label() string {
	if c.Principal == "" && c.Host == "" {
		return "(other clients)"
	}
	return cmp.Or(c.ClientID, "-")
}

// Traffic returns the client's traffic in a topic, which is zero if none is known.
func (c *Client) Traffic(topic string) ClientTopic {
	for _, t := range c.activity().Topics {
		if t.Topic == topic {
			return t
		}
	}
	return ClientTopic{}
}

// TopicNames returns the names of the client's topics, the busiest first.
func (a *ClientActivity) TopicNames() (names []string) {
	for _, t := range a.Topics {
		names = append(names, t.Topic)
	}
	return names
}

// SortTopics puts the busiest topics first.
func (a *ClientActivity) SortTopics() {
	slices.SortFunc(a.Topics, func(x, y ClientTopic) int {
		return cmp.Or(cmp.Compare(y.ProduceRate+y.FetchRate, x.ProduceRate+x.FetchRate), cmp.Compare(x.Topic, y.Topic))
	})
}

func (c *Client) rate() ClientRates {
	if c.Rates == nil {
		return ClientRates{}
	}
	return *c.Rates
}

func (c *Client) activity() ClientActivity {
	if c.Activity == nil {
		return ClientActivity{}
	}
	return *c.Activity
}

// Load returns the bytes per second that the client produces and fetches.
func (c *Client) Load() float64 { return c.rate().ProducedBytes + c.rate().FetchedBytes }

// states lets a filter select a client by one of its topics, or by what holds it back.
func (c *Client) states() []string {
	a := c.activity()
	all := a.TopicNames()
	if a.Throttled > 0 {
		all = append(all, "throttled")
	}
	if a.IsLockedOut {
		all = append(all, "locked out")
	}
	return all
}

var clientColumns = map[string]Column[ClusterClient]{
	"principal":   {Text: func(c *ClusterClient) string { return c.Principal }},
	"client":      {Text: func(c *ClusterClient) string { return c.ClientID }},
	"host":        {Text: func(c *ClusterClient) string { return c.Host }},
	"software":    {Text: func(c *ClusterClient) string { return c.Software }},
	"connections": {Number: func(c *ClusterClient) float64 { return float64(c.Connections) }},
	"requests":    {Number: func(c *ClusterClient) float64 { return c.rate().Requests }},
	"errors":      {Number: func(c *ClusterClient) float64 { return c.rate().Errors }},
	"in":          {Number: func(c *ClusterClient) float64 { return c.rate().ProducedBytes }},
	"out":         {Number: func(c *ClusterClient) float64 { return c.rate().FetchedBytes }},
	"load":        {Number: (*ClusterClient).Load},
	"throttled":   {Number: func(c *ClusterClient) float64 { return c.activity().Throttled }},
	"failed":      {Number: func(c *ClusterClient) float64 { return float64(c.activity().FailedLogins) }},
}

// SelectClients returns the page of clients that a query selects.
func SelectClients(all []ClusterClient, q url.Values) (*Page[ClusterClient], error) {
	return Paginate(all, q, (*ClusterClient).Name, clientColumns, "-load")
}
