package definitions

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// phase orders the changes so that a run may end after any of them:
//
//   - Denials are added first and removed last, so no client has access that neither the old nor the new ACLs allow.
//   - The first ACL of a resource may close it, so the ACLs that keep it open to the caller come before those.
//   - A new permission is added before the one that it replaces is removed.
//   - A topic gets its override before the cluster's default changes, and loses it afterwards.
//   - Topics are deleted only after everything has been created, and while their ACLs still allow it.
type phase int

const (
	createOwnAllows phase = iota
	createDenies
	setOverrides
	alterCluster
	removeOverrides
	createTopics
	addPartitions
	alterQuotas
	createAllows
	deleteTopics
	deleteAllows
	deleteDenies
)

// Limits of one request. Apache Kafka rejects a request that writes more than 10,000 metadata records.
const (
	maxChanges = 200
	maxRecords = 4000
)

// countRecords estimates the metadata records that a change writes, beyond the one that each change has.
func (p *Plan) countRecords(c *Change) int {
	records := len(c.alter.Set) + len(c.alter.Unset)
	if c.topic != nil {
		// While the default is unknown, a topic that relies on it gets a request of its own.
		records += cmp.Or(c.topic.partitions, p.defaultPartitions, maxRecords)
	}
	return records
}

// eachBatch calls send with the changes for each request, until it returns false.
func (p *Plan) eachBatch(send func([]*Change) bool) {
	for rest := p.Changes; len(rest) > 0; {
		n, records := 0, 0
		for ; n < min(len(rest), maxChanges) && rest[n].phase == rest[0].phase; n++ {
			records += p.countRecords(rest[n])
			if n > 0 && records > maxRecords {
				break
			}
		}
		p.s.RenewTimeout()
		if !send(rest[:n]) {
			return
		}
		rest = rest[n:]
	}
}

// validate asks the cluster whether it would accept the changes. The protocol cannot ask that for ACLs and deletions.
func (p *Plan) validate() error {
	var errs []error
	unchecked := 0
	p.eachBatch(func(batch []*Change) bool {
		results, err := p.send(batch, true)
		if err != nil {
			errs = append(errs, p.explain(batch[0], err))
		}
		hidden := p.findHiddenTopics(batch, results)
		for i, failure := range results {
			if c := batch[i]; hidden[c.Name] != nil {
				errs = append(errs, fmt.Errorf("%s: %w", c.Source, hidden[c.Name]))
				continue
			}
			isDenied := errors.Is(failure, kerr.TopicAuthorizationFailed) ||
				errors.Is(failure, kerr.ClusterAuthorizationFailed)
			if isDenied && !p.WillApply {
				unchecked++
			} else if failure != nil {
				errs = append(errs, p.explain(batch[i], failure))
			}
		}
		return err == nil
	})
	if unchecked > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("the cluster has not validated %s, which this user may not make",
			humanize.Count(unchecked, "change")))
	}
	return joinFirst(errs)
}

// findHiddenTopics returns an error for each topic that seems to be new only because the user may not describe it. A
// topic whose creation the cluster has validated is known to be new.
func (p *Plan) findHiddenTopics(batch []*Change, results []error) map[string]error {
	var names []string
	for i, failure := range results {
		isInDoubt := errors.Is(failure, kerr.TopicAlreadyExists) ||
			(errors.Is(failure, kerr.TopicAuthorizationFailed) && !p.WillApply)
		if batch[i].phase == createTopics && isInDoubt {
			names = append(names, batch[i].Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	req := kmsg.NewPtrMetadataRequest()
	for _, name := range names {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	resp, err := req.RequestWith(p.s.Ctx, p.s.Client)
	hidden := map[string]error{}
	for _, name := range names {
		failure := err
		if err == nil && slices.ContainsFunc(resp.Topics, func(t kmsg.MetadataResponseTopic) bool {
			return t.Topic != nil && *t.Topic == name && t.ErrorCode == kerr.TopicAuthorizationFailed.Code
		}) {
			failure = kerr.TopicAuthorizationFailed
		}
		if failure != nil {
			hidden[name] = p.s.RequestError("compare topic "+name, failure,
				session.Needs(acl.Topic, acl.Describe, name)...)
		}
	}
	return hidden
}

// Apply makes the changes, and records the result in each. It stops after the first request in which one fails, because
// the later ones may depend on it. The caller must have checked that the plan has no conflicts.
func (p *Plan) Apply() error {
	var errs []error
	p.eachBatch(func(batch []*Change) bool {
		results, err := p.send(batch, false)
		if err != nil {
			errs = append(errs, p.explain(batch[0], err))
		}
		for i, c := range batch {
			c.Result = Failed
			if err == nil && results[i] == nil {
				c.Result = Done
			} else if err == nil {
				errs = append(errs, p.explain(c, results[i]))
			}
		}
		return len(errs) == 0
	})
	return joinFirst(errs)
}

// explain adds the line of the file and the missing permission to the error of a change.
func (p *Plan) explain(c *Change, err error) error {
	source := c.Source
	for _, key := range sortedKeys(c.places) {
		if strings.Contains(err.Error(), key) && (source == c.Source || strings.Contains(err.Error(), " "+key)) {
			source = c.places[key].at.String()
		}
	}
	err = settings.SuggestKeys(err, c.alter.Target.Kind, c.alter.Set)
	needs := func(o acl.Operation) []session.Permission { return session.Needs(acl.Topic, o, c.Name) }
	switch c.phase {
	case createOwnAllows, createDenies, createAllows, deleteAllows, deleteDenies:
		if _, isExplained := errors.AsType[*exit.Error](err); !isExplained {
			err = session.ACLRequestError(p.s, c.Action+" the ACL ("+describeACL(c.binding)+")", err, acl.Alter)
		}
	case setOverrides, removeOverrides:
		err = p.s.RequestError("change the settings of topic "+c.Name, err, needs(acl.AlterConfigs)...)
	case alterCluster:
		err = p.s.RequestError("change the settings of the cluster", err, session.NeedsCluster(acl.AlterConfigs))
	case createTopics:
		err = p.s.RequestError("create topic "+c.Name, err, needs(acl.Create)...)
	case addPartitions:
		err = p.s.RequestError("add partitions to topic "+c.Name, err, needs(acl.Alter)...)
	case alterQuotas:
		err = p.s.RequestError("change the quotas of "+advice.Escape(c.Name), err,
			session.NeedsCluster(acl.AlterConfigs))
	case deleteTopics:
		err = p.s.RequestError("delete topic "+c.Name, err, needs(acl.Delete)...)
	}
	if source == "" {
		return err
	}
	return fmt.Errorf("%s: %w", source, err)
}

// send makes or validates changes of one phase. Unless the request fails, it returns a result for each change.
func (p *Plan) send(batch []*Change, validateOnly bool) ([]error, error) {
	switch batch[0].phase {
	case setOverrides, alterCluster, removeOverrides:
		return p.sendSettings(batch, validateOnly)
	case createTopics:
		return p.sendTopics(batch, validateOnly)
	case addPartitions:
		return p.sendPartitions(batch, validateOnly)
	case alterQuotas:
		return p.sendQuotas(batch, validateOnly)
	}
	if validateOnly {
		return make([]error, len(batch)), nil
	}
	var names []string
	var added, removed []acl.Binding
	for _, c := range batch {
		names = append(names, c.Name)
		added = append(added, c.binding)
		removed = append(removed, p.current.spellings[c.binding]...)
	}
	switch batch[0].phase {
	case createOwnAllows, createDenies, createAllows:
		return session.CreateACLs(p.s, added)
	case deleteAllows, deleteDenies:
		return make([]error, len(batch)), session.DeleteACLs(p.s, removed)
	}
	deleted, err := p.s.Admin.DeleteTopics(p.s.Ctx, names...)
	if err != nil {
		return nil, err
	}
	results := map[string]error{}
	for name, r := range deleted {
		results[name] = session.BrokerError(r.Err, r.ErrMessage)
	}
	return matchResults(batch, results), nil
}

// matchResults orders results, which are keyed by the name of a change, as the batch.
func matchResults(batch []*Change, results map[string]error) (ordered []error) {
	for _, c := range batch {
		key := c.Name
		if c.phase == alterQuotas {
			key = entityKey(c.quota.Entity)
		}
		err, isAnswered := results[key]
		if !isAnswered {
			err = errors.New("the response does not include it")
		}
		ordered = append(ordered, err)
	}
	return ordered
}

func (p *Plan) sendSettings(batch []*Change, validateOnly bool) ([]error, error) {
	req := &kmsg.IncrementalAlterConfigsRequest{ValidateOnly: validateOnly}
	for _, c := range batch {
		req.Resources = append(req.Resources, c.alter.Target.Alteration(c.alter.Set, c.alter.Unset))
	}
	resp, err := req.RequestWith(p.s.Ctx, p.s.Client)
	if err != nil {
		return nil, err
	}
	results := map[string]error{}
	for _, r := range resp.Resources {
		results[r.ResourceName] = session.ResponseError(r.ErrorCode, r.ErrorMessage)
	}
	return matchResults(batch, results), nil
}

func (p *Plan) sendTopics(batch []*Change, validateOnly bool) ([]error, error) {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.ValidateOnly = validateOnly
	for _, c := range batch {
		t := kmsg.CreateTopicsRequestTopic{Topic: c.Name}
		t.NumPartitions = int32(cmp.Or(c.topic.partitions, -1))
		t.ReplicationFactor = int16(cmp.Or(c.topic.replicas, -1))
		for _, pair := range c.alter.Set {
			t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: pair.Key, Value: &pair.Value})
		}
		req.Topics = append(req.Topics, t)
	}
	resp, err := req.RequestWith(p.s.Ctx, p.s.Client)
	if err != nil {
		return nil, err
	}
	results := map[string]error{}
	for _, r := range resp.Topics {
		results[r.Topic] = session.ResponseError(r.ErrorCode, r.ErrorMessage)
		if t := p.wanted.topics[r.Topic]; t != nil && t.partitions == 0 && r.NumPartitions > 0 {
			p.defaultPartitions = int(r.NumPartitions)
		}
	}
	return matchResults(batch, results), nil
}

func (p *Plan) sendPartitions(batch []*Change, validateOnly bool) ([]error, error) {
	req := kmsg.NewPtrCreatePartitionsRequest()
	req.ValidateOnly = validateOnly
	for _, c := range batch {
		t := kmsg.CreatePartitionsRequestTopic{Topic: c.Name, Count: int32(c.topic.partitions)}
		req.Topics = append(req.Topics, t)
	}
	resp, err := req.RequestWith(p.s.Ctx, p.s.Client)
	if err != nil {
		return nil, err
	}
	results := map[string]error{}
	for _, r := range resp.Topics {
		results[r.Topic] = session.ResponseError(r.ErrorCode, r.ErrorMessage)
	}
	return matchResults(batch, results), nil
}

func (p *Plan) sendQuotas(batch []*Change, validateOnly bool) ([]error, error) {
	var entries []kadm.AlterClientQuotaEntry
	for _, c := range batch {
		entries = append(entries, c.quota)
	}
	alter := p.s.Admin.AlterClientQuotas
	if validateOnly {
		alter = p.s.Admin.ValidateAlterClientQuotas
	}
	altered, err := alter(p.s.Ctx, entries)
	if err != nil {
		return nil, err
	}
	results := map[string]error{}
	for _, r := range altered {
		quotatext.SortEntity(r.Entity)
		results[entityKey(r.Entity)] = session.BrokerError(r.Err, r.ErrMessage)
	}
	return matchResults(batch, results), nil
}
