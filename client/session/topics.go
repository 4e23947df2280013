package session

import (
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
)

// LookupTopics returns the metadata of the named topics, which must all exist.
func (s *Session) LookupTopics(names ...string) (kadm.TopicDetails, error) {
	all, err := s.Admin.ListTopicsWithInternal(s.Ctx, names...)
	if err != nil {
		return nil, s.RequestError("look up "+strings.Join(names, ", "), err,
			Needs(acl.Topic, acl.Describe, names...)...)
	}
	for _, name := range names {
		if d, ok := all[name]; !ok || errors.Is(d.Err, kerr.UnknownTopicOrPartition) {
			return nil, s.TopicNotFound(name)
		} else if d.Err != nil {
			return nil, s.RequestError("look up topic "+name, d.Err, Needs(acl.Topic, acl.Describe, name)...)
		}
	}
	return all, nil
}

// TopicNotFound returns the error for a topic that does not exist, with the most similar name if there is one.
func (s *Session) TopicNotFound(name string) error {
	next := s.Quoted("topic list") + " lists all topics"
	if all, err := s.Admin.ListTopicsWithInternal(s.Ctx); err == nil {
		// The client's metadata cache includes topics that were requested but do not exist.
		delete(all, name)
		if like := kafkatext.ClosestName(name, all.Names()); like != "" {
			next = fmt.Sprintf("did you mean %s? %s", like, next)
		}
	}
	return exit.Errorf(exit.NotFound, "no topic %s at %s; %s", advice.Escape(name), s.Address, next)
}
