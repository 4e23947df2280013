// Package session connects a command to a cluster and explains requests that fail.
//
// Open returns a Session. Session.RequestError turns a failure into a message that names the request, the cause and the
// next step. The package also has the lookups of topics, offsets and sizes that most commands need.
package session

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/config/clientfile"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/tick"
)

const (
	// DefaultBootstrap is the address that commands use if the user names none.
	DefaultBootstrap = "127.0.0.1:9092"
	dialTimeout      = 5 * time.Second // for a single connection attempt
	// CoordinatorBackoff is the pause between two requests to a coordinator that is not ready.
	CoordinatorBackoff = 250 * time.Millisecond
)

// Session is the connection of one command to a cluster.
type Session struct {
	*kgo.Client
	Admin   *kadm.Client
	Ctx     context.Context // expires after --timeout
	Address string
	Dialer  *dial.Dialer
	Advice  advice.Scope // the scope that the context of Open carries
	// Purpose is the operation for which the command looks up topics and groups. Permission for it implies Describe, so
	// the advice after a denied lookup suggests an ACL for this operation.
	Purpose        acl.Operation
	Cancel         context.CancelFunc
	parent         context.Context // parent of Ctx; canceled when the command is interrupted
	timeout        time.Duration
	contextName    string // of the named context in use, if any
	startAdvice    string
	offlineByTopic map[string][]health.OfflineReplica // cache of explainOffline
	// hasBlockedPartition means that the retries of ListOffsets were in vain. Forks share it.
	hasBlockedPartition *atomic.Bool
	throttle            *throttle
}

// Close cancels the session's context and closes its client.
func (s *Session) Close() {
	s.Cancel()
	s.Client.Close()
}

// Quoted returns a command for this cluster, for use inside a sentence.
func (s *Session) Quoted(command string, args ...any) string {
	return s.Advice.Command(command, args...).Quoted()
}

// Inspector returns a health.Inspector that uses the session's client and timeout.
func (s *Session) Inspector() *health.Inspector {
	return health.NewInspector(s.Ctx, s.Client, s.Admin, s.Dialer.Dial)
}

// Config says how to reach a cluster.
type Config struct {
	Address         string       // HOST:PORT of a broker, or a comma-separated list
	Dialer          *dial.Dialer // its Dial must be set
	Timeout         time.Duration
	ContextName     string // of the named context in use, if any
	StartAdvice     string // how to get a node on this host, if none responds; may be empty
	SoftwareVersion string // reported to the brokers (KIP-511)
}

// Open opens a session and checks that a broker responds, so that later errors are about the request and not about the
// address. The session's Scope is the one that ctx carries.
func Open(ctx context.Context, c Config, opts ...kgo.Opt) (*Session, error) {
	if err := c.Dialer.CheckAddress(c.Address); err != nil {
		return nil, err
	}
	seeds := strings.Split(c.Address, ",")
	for i, seed := range seeds {
		var protocol string
		protocol, seeds[i] = clientfile.CutProtocol(seed)
		if err := c.Dialer.CheckProtocol(protocol); err != nil {
			return nil, err
		}
		if _, port, err := net.SplitHostPort(seeds[i]); err != nil || port == "" {
			return nil, exit.Usagef("%q is not a broker address; use HOST:PORT, for example %s", seed,
				DefaultBootstrap)
		}
	}
	if strings.Contains(c.Address, "://") {
		c.Address = strings.Join(seeds, ",")
	}
	hasBlockedPartition := new(atomic.Bool)
	retryTimeout := func(key int16) time.Duration {
		if key == kmsg.ListOffsets.Int16() && hasBlockedPartition.Load() {
			return time.Nanosecond // 0 would mean no limit
		}
		return c.Timeout
	}
	throttle := &throttle{}
	opts = append([]kgo.Opt{
		kgo.SeedBrokers(seeds...), kgo.ClientID("chronik"), kgo.RetryTimeoutFn(retryTimeout),
		kgo.SoftwareNameAndVersion("chronik", c.SoftwareVersion), allowOperations(), kgo.WithHooks(throttle),
	}, append(c.Dialer.Options(min(dialTimeout, c.Timeout)), opts...)...)
	client, err := kgo.NewClient(opts...)
	if err != nil {
		return nil, exit.Usagef("%w", err)
	}
	s := &Session{
		Client: client, Admin: kadm.NewClient(client), Address: c.Address, Dialer: c.Dialer, parent: ctx,
		timeout: c.Timeout, startAdvice: c.StartAdvice, contextName: c.ContextName, Advice: advice.FromContext(ctx),
		hasBlockedPartition: hasBlockedPartition, throttle: throttle,
	}
	s.Ctx, s.Cancel = context.WithTimeout(ctx, c.Timeout)
	s.Admin.SetTimeoutMillis(int32(min(c.Timeout.Milliseconds(), 1<<30)))
	if err := s.ping(seeds); err != nil {
		defer s.Close()
		return nil, s.explainConnectError(ctx, err)
	}
	return s, nil
}

// ping loads the list of brokers from a seed that responds. The client library tries the seeds in order and waits for
// each, so ping first moves such a seed to the front.
func (s *Session) ping(seeds []string) error {
	if len(seeds) > 1 {
		_, i, err := health.FirstResponse(s.Ctx, s.SeedBrokers(), newBrokersRequest)
		if err == nil && i > 0 {
			err = s.UpdateSeedBrokers(slices.Concat(seeds[i:], seeds[:i])...)
		}
		if err != nil {
			return err
		}
	}
	return s.Ping(s.Ctx)
}

// ListBrokers returns the cluster's ID and its brokers, by node ID. Unlike the client library, it does not wait for a
// broker whose host drops packets.
func (s *Session) ListBrokers() (clusterID string, brokers kadm.BrokerDetails, err error) {
	response, _, err := health.FirstResponse(s.Ctx, s.SeedBrokers(), newBrokersRequest)
	if err != nil {
		return "", nil, err
	}
	meta := response.(*kmsg.MetadataResponse)
	for _, b := range meta.Brokers {
		brokers = append(brokers, kadm.BrokerDetail{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack})
	}
	slices.SortFunc(brokers, func(a, b kadm.BrokerDetail) int { return cmp.Compare(a.NodeID, b.NodeID) })
	return *cmp.Or(meta.ClusterID, new(string)), brokers, nil
}

func newBrokersRequest() kmsg.Request {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // nil would select all topics
	return req
}

// MayOnCluster reports whether the client has a permission on the cluster. It returns true if the broker does not tell.
func (s *Session) MayOnCluster(operation kmsg.ACLOperation) bool {
	request := kmsg.NewPtrDescribeClusterRequest()
	request.IncludeClusterAuthorizedOperations = true
	response, err := request.RequestWith(s.Ctx, s.Client)
	if err != nil || response.ErrorCode != 0 || response.ClusterAuthorizedOperations == math.MinInt32 {
		return true
	}
	return response.ClusterAuthorizedOperations&(1<<operation) != 0
}

// CheckDeletable returns the error with which the ACLs would deny a deletion from the topics. It is for a dry run,
// because Kafka's requests that delete have no option to only validate. It returns nil if the broker does not tell.
func (s *Session) CheckDeletable(action string, topics ...string) error {
	request := kmsg.NewPtrMetadataRequest()
	request.IncludeTopicAuthorizedOperations = true
	for _, topic := range topics {
		request.Topics = append(request.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	response, err := request.RequestWith(s.Ctx, s.Client)
	if err != nil {
		return nil
	}
	for _, t := range response.Topics {
		isKnown := t.ErrorCode == 0 && t.Topic != nil && t.AuthorizedOperations != math.MinInt32
		if isKnown && t.AuthorizedOperations&(1<<kmsg.ACLOperationDelete) == 0 {
			return s.RequestError(action, kerr.TopicAuthorizationFailed, Needs(acl.Topic, acl.Delete, *t.Topic)...)
		}
	}
	return nil
}

// firstSeed returns the first bootstrap address.
func (s *Session) firstSeed() string {
	first, _, _ := strings.Cut(s.Address, ",")
	return strings.TrimSpace(first)
}

// FreshContext returns a context with a full timeout from now. Commands use it after a confirmation prompt, during
// which Ctx may have expired.
func (s *Session) FreshContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(s.parent, s.timeout)
}

// RenewTimeout replaces Ctx by a FreshContext.
func (s *Session) RenewTimeout() {
	s.Cancel()
	s.Ctx, s.Cancel = s.FreshContext()
}

// ExtendTimeout gives the next step of a bulk job a full timeout, unless an earlier step has timed out. The remaining
// steps then fail at once.
func (s *Session) ExtendTimeout() {
	if s.Ctx.Err() == nil {
		s.RenewTimeout()
	}
}

// Fork returns a session for another goroutine, with the same client and a full timeout from now. The caller must call
// its Cancel, and not its Close.
func (s *Session) Fork() *Session {
	fork := *s
	fork.Ctx, fork.Cancel = s.FreshContext()
	fork.offlineByTopic = nil
	return &fork
}

// Within is Fork with another timeout, for requests that also end when ctx does.
func (s *Session) Within(ctx context.Context, timeout time.Duration) *Session {
	limited := *s
	limited.parent = advice.NewContext(ctx, s.Advice)
	limited.timeout = timeout
	return limited.Fork()
}

// WithTimeout is Fork with another timeout.
func (s *Session) WithTimeout(timeout time.Duration) *Session { return s.Within(s.parent, timeout) }

// Sleep pauses between two polls. It returns early if the command is interrupted, and the next request then fails.
func (s *Session) Sleep(d time.Duration) {
	select {
	case <-s.parent.Done():
	case <-time.After(d):
	}
}

// RetryCoordinator repeats request until its coordinator is available or the session times out. In a cluster that never
// had a group, the first request creates the coordinator's internal topic, which takes Apache Kafka several seconds.
func (s *Session) RetryCoordinator(request func() error) error {
	for unavailable := error(nil); ; {
		err := request()
		if err != nil && unavailable != nil && errors.Is(s.Ctx.Err(), context.DeadlineExceeded) {
			return unavailable // the timeout has interrupted a retry, and the earlier error says why there was one
		}
		if !IsCoordinatorUnavailable(err) {
			return err
		}
		unavailable = err
		if !tick.Sleep(s.Ctx, CoordinatorBackoff) {
			return err
		}
	}
}
