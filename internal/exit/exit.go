// Package exit defines the exit codes of the commands, and errors that carry one. With it, a package that prints
// nothing can say which kind of failure an error is.
package exit

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Exit codes of all commands. If several apply, the most severe one is used: I/O error, then permission denied,
// corruption, ambiguous damage, and torn tail.
const (
	Clean       = 0
	Failed      = 1
	Usage       = 2
	Corrupt     = 3
	Torn        = 4
	Running     = 5
	IO          = 6
	Refused     = 7
	Stale       = 8
	NoSpace     = 9
	Ambiguous   = 10
	Unreachable = 11
	NotFound    = 12
	Denied      = 13
	Timeout     = 14
	Version     = 15
	Drift       = 16
	Incomplete  = 17
)

// Error is an error with an exit code. If Err is nil no message is printed, because the command has already reported
// its result.
type Error struct {
	Code int
	Err  error
}

func (e *Error) Error() string {
	if e.Err == nil {
		return ""
	}
	return e.Err.Error()
}

func (e *Error) Unwrap() error { return e.Err }

// Errorf is like fmt.Errorf, but the command exits with the given code.
func Errorf(code int, format string, args ...any) error {
	return &Error{Code: code, Err: fmt.Errorf(format, args...)}
}

// Refusedf returns an error for an action that a safety check rejected.
func Refusedf(format string, args ...any) error { return Errorf(Refused, format, args...) }

// Usagef returns an error for invalid input from the user.
func Usagef(format string, args ...any) error { return Errorf(Usage, format, args...) }

// requestCauses maps the errors of requests to exit codes. The first match wins.
var requestCauses = []struct {
	cause error
	code  int
}{
	{kerr.UnknownTopicOrPartition, NotFound},
	{kerr.UnknownTopicID, NotFound},
	{kerr.GroupIDNotFound, NotFound},
	{kerr.TransactionalIDNotFound, NotFound},
	{kerr.BrokerIDNotRegistered, NotFound},
	{kerr.TopicAuthorizationFailed, Denied},
	{kerr.GroupAuthorizationFailed, Denied},
	{kerr.TransactionalIDAuthorizationFailed, Denied},
	{kerr.ClusterAuthorizationFailed, Denied},
	{kerr.SaslAuthenticationFailed, Denied},
	{kerr.DelegationTokenAuthorizationFailed, Denied},
	{kerr.NonEmptyGroup, Refused},
	{kerr.PolicyViolation, Refused},
	{kerr.RequestTimedOut, Timeout},
	{kgo.ErrRecordTimeout, Timeout},
	{context.DeadlineExceeded, Timeout},
	{os.ErrDeadlineExceeded, Timeout},
}

// Code returns the exit code that err carries, or else the one for the failed request that it wraps.
func Code(err error) int {
	if coded, ok := errors.AsType[*Error](err); ok {
		return coded.Code
	}
	for _, c := range requestCauses {
		if errors.Is(err, c.cause) {
			return c.code
		}
	}
	return Failed
}
