package remote

import (
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/output"
)

// WarnAboutUnlistedTopics is for a command that examines or changes all topics. A broker lists only those that the
// user may describe, and does not say so.
func WarnAboutUnlistedTopics(a *output.App, s *session.Session) {
	if reason := s.ExplainUnlistedTopics(); reason != "" {
		a.Warn(reason)
	}
}
