package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
)

// explainConnectError explains why no broker responded: nothing listens at the address, the listener rejected the
// connection or is not a Kafka broker, or the request timed out.
func (s *Session) explainConnectError(parent context.Context, err error) error {
	next := "specify a broker with --bootstrap HOST:PORT or " + dial.EnvBootstrap
	if s.startAdvice != "" {
		next = s.startAdvice + ", or " + next
	}
	if s.contextName != "" {
		next = "the command uses context " + s.contextName + "; " + s.Quoted("context list") + " shows all contexts"
	}
	var opErr *net.OpError
	if parent.Err() != nil {
		return ErrInterrupted
	}
	if waiting := s.explainWaitingNode(parent, err); waiting != nil {
		return waiting
	}
	rejection := s.Dialer.ExplainRejection(s.firstSeed(), err)
	switch {
	case rejection != nil:
		return rejection
	case errors.As(err, &opErr) && opErr.Op == "dial":
		return exit.Errorf(exit.Unreachable, "no broker at %s: %w; %s; %s", s.Address, opErr.Err, next,
			condition.DiagnoseClusterStep)
	case errors.Is(err, context.DeadlineExceeded):
		return exit.Errorf(exit.Timeout,
			"timed out waiting for %s, which accepts connections but does not respond; check its log, "+
				"or raise --timeout; a restarted node responds only when a majority of its cluster "+
				"is running: start the other nodes; %s", s.Address, condition.DiagnoseClusterStep)
	}
	if cause := s.Dialer.Explain(s.firstSeed(), err); cause != nil {
		return cause
	}
	// The client library guesses at TLS or SASL, but Explain has found no such mismatch.
	if isClosedByBroker(err) {
		return exit.Errorf(exit.Unreachable, "the service at %s closes connections without a response; a "+
			"node does that while it restores a cluster, and at a connection limit such as "+
			"max.connections.per.ip; its log says which; if it is not a Kafka broker, %s",
			s.Address, next)
	}
	return exit.Errorf(exit.Unreachable, "the service at %s does not respond as a Kafka broker: %w; %s",
		s.Address, err, next)
}

func isClosedByBroker(err error) bool {
	_, closed := errors.AsType[*kgo.ErrFirstReadEOF](err)
	return closed || errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// explainWaitingNode returns an error if a connection has failed because a node waits for its cluster.
func (s *Session) explainWaitingNode(ctx context.Context, err error) error {
	if !isClosedByBroker(err) && !strings.Contains(s.Address, ",") {
		return nil
	}
	notice := findWaitingNode(ctx, s.Dialer.Dial, s.Address)
	if notice == nil {
		return nil
	}
	code := exit.Unreachable
	if notice.IsRegistering {
		code = exit.Timeout
	}
	if notice.AwaitsArchive {
		return exit.Errorf(code, "no broker serves at %s: the node cannot read its archive, and waits for it; %s",
			s.Address, condition.UnreadArchiveStep.In(s.Advice))
	}
	return exit.Errorf(code, "no broker serves at %s: a restarted node serves only when a majority of its cluster has "+
		"elected an active controller; %s", s.Address, condition.RestoreQuorumStep(nil).In(s.Advice))
}

// ErrInterrupted is the error of a command that was interrupted by a signal.
var ErrInterrupted = &exit.Error{Code: exit.Failed, Err: errors.New("interrupted")}

// RequestError returns the error for a failed request: "cannot ACTION", the cause, and the next step. needs lists the
// permissions that the request requires; if it was denied, the next step is the command that grants them.
func (s *Session) RequestError(action string, err error, needs ...Permission) error {
	return s.CoordinatorError(metadata.OffsetsTopic, "groups", action, err, needs...)
}

// CoordinatorError is RequestError for a request to a coordinator that stores its state in the given internal topic.
// contents names that state, such as "groups". If the coordinator is unavailable, the error says what is wrong with the
// topic.
func (s *Session) CoordinatorError(topic, contents, action string, err error, needs ...Permission) error {
	if IsCoordinatorUnavailable(err) {
		if cause := s.DiagnoseTopic(topic, "", false); cause != nil {
			return fmt.Errorf("cannot %s: the coordinator cannot load its %s: %w", action, contents, cause)
		}
	}
	err = fmt.Errorf("cannot %s: %w", action, s.TranslateError(err))
	if next := cmp.Or(s.suggestACLs(err, needs), s.nextStep(err)); next != "" {
		err = fmt.Errorf("%w; %s", err, next)
	}
	return err
}

// TranslateError rewrites the client library's errors for timeouts, failed connections and requests that were sharded
// across brokers.
func (s *Session) TranslateError(err error) error {
	var opErr *net.OpError
	var shards *kadm.ShardErrors
	var auth *kadm.AuthError
	if errors.As(err, &shards) && len(shards.Errs) > 0 {
		err = shards.Errs[0].Err
	}
	if errors.As(err, &auth) {
		err = auth.Err
	}
	rejection := s.Dialer.ExplainRejection(s.Address, err)
	switch {
	case rejection != nil:
		return rejection
	case errors.As(err, &opErr) && opErr.Op == "dial":
		address := "of a broker"
		if dns, ok := errors.AsType[*net.DNSError](opErr.Err); ok {
			address = dns.Name
		} else if opErr.Addr != nil {
			address = opErr.Addr.String()
		}
		// The bootstrap brokers responded when the session was opened, but they may have stopped since.
		if slices.Contains(strings.Split(s.Address, ","), address) {
			return exit.Errorf(exit.Unreachable, "no broker at %s: %w", address, opErr.Err)
		}
		return exit.Errorf(exit.Unreachable, "the advertised address %s is unreachable: %w", address, opErr.Err)
	case errors.Is(err, context.DeadlineExceeded):
		return exit.Errorf(exit.Timeout, "timed out waiting for %s", s.Address)
	}
	if fromBroker, ok := err.(*messageError); ok {
		return &messageError{code: fromBroker.code, message: s.Advice.Complete(fromBroker.message)}
	}
	// A wrapped error already has a more specific message, so only a bare error code gets the generic description.
	if code, bare := err.(*kerr.Error); bare {
		return &messageError{code: code, message: strings.TrimRight(code.Description, ". ")}
	}
	return err
}

// nextStep returns the general advice for err, or "" if there is none.
func (s *Session) nextStep(err error) string {
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
		return s.Quoted("topic list") + " lists all topics"
	case errors.Is(err, kerr.GroupIDNotFound):
		return s.Quoted("group list") + " lists all groups"
	case errors.Is(err, kerr.LeaderNotAvailable), errors.Is(err, kerr.KafkaStorageError):
		return "run " + s.Quoted("cluster status") + " for the next steps"
	case errors.Is(err, kerr.TopicAlreadyExists):
		return s.Quoted("topic list") + " lists all topics; pass --if-not-exists to ignore this error"
	case errors.Is(err, kerr.InvalidReplicationFactor):
		return s.Quoted("cluster describe") + " lists the available brokers"
	case errors.Is(err, kerr.ThrottlingQuotaExceeded):
		return "retry later, or raise the quota that " + s.Quoted("quota list") + " shows"
	case errors.Is(err, kerr.NonEmptyGroup), errors.Is(err, kerr.UnknownMemberID):
		return "stop the group's consumers first; " + s.Quoted("group describe") + " lists them"
	case errors.Is(err, kerr.InvalidTimestamp):
		return "compare the clocks of this host and the broker; the topic's message.timestamp.after.max.ms and " +
			"message.timestamp.before.max.ms limit the difference, and " + s.Quoted("topic alter") + " changes them"
	case errors.Is(err, kerr.MessageTooLarge), errors.Is(err, kerr.RecordListTooLarge):
		return "the limit is the topic's max.message.bytes, which " + s.Quoted("topic alter") + " changes"
	case exit.Code(err) == exit.Unreachable, errors.Is(err, syscall.ECONNREFUSED):
		return s.Quoted("cluster status") +
			" shows whether that broker is down or advertised.listeners is wrong"
	case exit.Code(err) == exit.Timeout && !errors.Is(err, errMirrored):
		return "check the broker's log, or raise --timeout"
	}
	return ""
}

// ResponseError is BrokerError for the fields of a response.
func ResponseError(code int16, message *string) error {
	return BrokerError(kerr.ErrorForCode(code), kafkatext.OrEmpty(message))
}

// BrokerError combines the error code and the error message of a response. It returns nil if err is nil.
func BrokerError(err error, message string) error {
	// When Apache Kafka denies a request, its message is a dump of an internal request object, which does not help the
	// user.
	if err == nil || message == "" || strings.HasPrefix(message, "Request Request(") {
		return err
	}
	var code *kerr.Error
	if errors.As(err, &code) {
		return &messageError{code: code, message: advice.Escape(strings.TrimRight(message, ". \n"))}
	}
	return fmt.Errorf("%w (%s)", err, advice.Escape(message))
}

// messageError is a Kafka error code with a specific message in place of the code's generic description.
type messageError struct {
	code    *kerr.Error
	message string
}

func (e *messageError) Error() string { return e.code.Message + ": " + e.message }

func (e *messageError) Unwrap() error { return e.code }

// IsCoordinatorUnavailable reports whether err means that the coordinator is unknown, has moved or is still loading.
func IsCoordinatorUnavailable(err error) bool {
	return errors.Is(err, kerr.CoordinatorNotAvailable) || errors.Is(err, kerr.CoordinatorLoadInProgress) ||
		errors.Is(err, kerr.NotCoordinator)
}
