package definitions

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/dataloss"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/client/useraccess"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
)

// The values of Change.Action and Change.Result.
const (
	Create = "create"
	Update = "update"
	Delete = "delete"

	Planned = "planned"
	Done    = "done"
	Failed  = "failed"
)

// Change is one step of a plan, which the cluster makes atomically.
type Change struct {
	Action string         `json:"action"`
	Kind   string         `json:"kind"` // topic, cluster, acl or quota
	Name   string         `json:"name,omitempty"`
	Values []Value        `json:"values,omitempty"`
	ACL    *acltext.Entry `json:"acl,omitempty"`
	Source string         `json:"source,omitempty"` // FILE:LINE
	Result string         `json:"result"`

	phase   phase
	topic   *topic
	binding acl.Binding
	alter   settings.Change
	places  map[string]setting // of the keys in alter, or of a new topic
	quota   kadm.AlterClientQuotaEntry
}

// Value is a setting, a rate or a number of a topic that a change sets or removes.
type Value struct {
	Key  string  `json:"key"`
	From *string `json:"from"` // null if it was not set
	To   *string `json:"to"`   // null if it is removed
	// Inherited is the value that has applied in place of From, if that is known.
	Inherited string `json:"inherited,omitempty"`
}

// Plan is the difference between files and a cluster.
type Plan struct {
	Changes []*Change `json:"changes"` // in the order in which they are made
	// Conflicts are differences that a plan cannot remove. A plan that has any is not applied.
	Conflicts    []string      `json:"conflicts"`
	Consequences []Consequence `json:"consequences"`
	Notes        []string      `json:"notes"`
	// Access has every change of what a principal may do.
	Access []*useraccess.Difference `json:"access"`
	// Loss is what the changes of retention delete.
	Loss *dataloss.RetentionReport `json:"loss,omitempty"`

	Options `json:"-"`
	s       *session.Session
	wanted  *Set
	current *cluster

	changesCluster bool // one of the changes concerns the settings of the cluster
	// defaultPartitions is the number that the cluster gives a new topic, or 0 until a response has told it.
	defaultPartitions int
}

// Options modify a plan.
type Options struct {
	// Prune has the prefixes within which the plan removes what the files do not have.
	Prune Prefixes
	// WillApply makes it an error that the user may not make a change. A comparison needs no such permission.
	WillApply bool
}

// HasDrift reports whether the cluster differs from the files.
func (p *Plan) HasDrift() bool { return len(p.Changes) > 0 || len(p.Conflicts) > 0 }

// NewPlan compares definitions with a cluster, has the cluster validate the changes, and finds their consequences.
func NewPlan(s *session.Session, wanted *Set, o Options) (*Plan, error) {
	p := &Plan{
		Changes: []*Change{}, Conflicts: []string{}, Consequences: []Consequence{}, Notes: []string{},
		Access:  []*useraccess.Difference{},
		Options: o, s: s, wanted: wanted, current: &cluster{s: s, wanted: wanted.topics},
	}
	for _, compare := range []func() error{p.compareCluster, p.compareTopics, p.compareACLs, p.compareQuotas} {
		if err := compare(); err != nil {
			return nil, err
		}
	}
	p.sortChanges()
	if err := p.validate(); err != nil {
		return nil, err
	}
	p.assessRetention()
	p.assessPartitions()
	p.assessDeletions()
	p.assessAccess()
	p.noteMisspelledUsers()
	return p, nil
}

func (p *Plan) sortChanges() {
	slices.SortStableFunc(p.Changes, func(a, b *Change) int { return cmp.Compare(a.phase, b.phase) })
}

func (p *Plan) noteMisspelledUsers() {
	var users []string
	for _, c := range p.selectChanges(createOwnAllows, createDenies, createAllows, alterQuotas) {
		if user, isUser := strings.CutPrefix(c.binding.Principal, "User:"); isUser {
			users = append(users, user)
		} else if e := c.quota.Entity; c.Action == Create && len(e) > 0 && e[0].Type == "user" && e[0].Name != nil {
			users = append(users, *e[0].Name)
		}
	}
	p.s.RenewTimeout()
	p.Notes = append(p.Notes, p.s.FindMisspelledUsers(users...)...)
}

func (p *Plan) add(c *Change, at place) {
	c.Source = at.String()
	c.Result = Planned
	p.Changes = append(p.Changes, c)
}

// selectChanges returns the changes of some phases.
func (p *Plan) selectChanges(phases ...phase) (all []*Change) {
	for _, c := range p.Changes {
		if slices.Contains(phases, c.phase) {
			all = append(all, c)
		}
	}
	return all
}

// compareSettings returns the change that gives a target the wanted settings. It has no values if there is none.
func compareSettings(target settings.Target, current, wanted map[string]setting, inherited map[string]string) *Change {
	c := &Change{Action: Update, Kind: target.Entity(), Name: target.Name, places: wanted}
	c.alter.Target = target
	for _, key := range sortedKeys(wanted) {
		v := Value{Key: key, To: new(wanted[key].value)}
		switch old, isSet := current[key]; {
		case isSet && old.value == *v.To:
			continue
		case isSet:
			v.From = &old.value
		default:
			v.Inherited = inherited[key]
		}
		c.Values = append(c.Values, v)
		c.alter.Set = append(c.alter.Set, settings.Pair{Key: key, Value: *v.To})
	}
	return c
}

func (p *Plan) compareCluster() error {
	if len(p.wanted.cluster) == 0 {
		return nil
	}
	if err := p.current.loadSettings(); err != nil {
		return err
	}
	broker := p.current.brokerSettings()
	c := compareSettings(settings.Target{Kind: settings.Broker}, p.current.cluster, p.wanted.cluster,
		selectValues(broker, p.wanted.cluster))
	var errs []error
	for _, v := range c.Values {
		// Apache Kafka stores any key, and hides the value of one that it does not know.
		e := settings.Find(broker, v.Key)
		isUnknown := broker != nil && e == nil && (strings.HasPrefix(v.Key, "chronik.") || !config.IsKnownKey(v.Key))
		at := p.wanted.cluster[v.Key].at
		if isUnknown {
			errs = append(errs, exit.Errorf(exit.Failed, "%s: the brokers have no setting %.100q", at, v.Key))
		} else if (e != nil && e.Sensitive) || config.RedactURLs(*v.To) != *v.To {
			errs = append(errs, exit.Errorf(exit.Failed, "%s: %.100q has a secret; set it with %s", at, v.Key,
				p.s.Quoted("config set")))
		}
	}
	if len(c.Values) > 0 {
		c.phase = alterCluster
		p.changesCluster = true
		p.add(c, p.wanted.cluster[c.Values[0].Key].at)
	}
	return joinFirst(errs)
}

func (p *Plan) compareTopics() error {
	if p.wanted.topics == nil {
		return nil
	}
	if err := p.current.loadTopics(func(name string) bool { return p.wanted.topics[name] != nil }); err != nil {
		return err
	}
	for _, name := range sortedKeys(p.wanted.topics) {
		wanted := p.wanted.topics[name]
		if p.current.details[name].IsInternal {
			return exit.Errorf(exit.Failed, "%s: %s is an internal topic; remove it from the file", wanted.at, name)
		}
		if current := p.current.topics[name]; current != nil {
			p.compareNumbers(name, current, wanted)
			p.compareTopicSettings(name, current, wanted)
			continue
		}
		c := &Change{
			Action: Create, Kind: "topic", Name: name, phase: createTopics, topic: wanted, places: wanted.settings,
		}
		if wanted.partitions > 0 {
			c.Values = append(c.Values, Value{Key: "partitions", To: new(strconv.Itoa(wanted.partitions))})
		}
		if wanted.replicas > 0 {
			c.Values = append(c.Values, Value{Key: "replication-factor", To: new(strconv.Itoa(wanted.replicas))})
		}
		all := compareSettings(settings.Target{Kind: settings.Topic, Name: name}, nil, wanted.settings, nil)
		c.Values = append(c.Values, all.Values...)
		c.alter = all.alter
		p.add(c, wanted.at)
	}
	p.pruneTopics()
	return nil
}

func (p *Plan) compareNumbers(name string, current, wanted *topic) {
	if wanted.replicas > 0 && wanted.replicas != current.replicas {
		step := p.s.Advice.Command("topic alter", name).Flag("--replicas", wanted.replicas)
		p.Conflicts = append(p.Conflicts, fmt.Sprintf("%s: topic %s has %s, not %d; correct the file, or reassign "+
			"the partitions with %s", wanted.at, name, humanize.Count(current.replicas, "replica"), wanted.replicas,
			step.Quoted()))
	}
	switch {
	case wanted.partitions > current.partitions:
		v := Value{Key: "partitions", From: new(strconv.Itoa(current.partitions))}
		v.To = new(strconv.Itoa(wanted.partitions))
		p.add(&Change{
			Action: Update, Kind: "topic", Name: name, Values: []Value{v}, phase: addPartitions, topic: wanted,
		}, wanted.at)
	case wanted.partitions > 0 && wanted.partitions < current.partitions:
		p.Conflicts = append(p.Conflicts, fmt.Sprintf("%s: topic %s has %d partitions, not %d, and partitions cannot "+
			"be removed; correct the file", wanted.at, name, current.partitions, wanted.partitions))
	}
}

func (p *Plan) compareTopicSettings(name string, current, wanted *topic) {
	target := settings.Target{Kind: settings.Topic, Name: name}
	c := compareSettings(target, current.settings, wanted.settings, p.current.inherited[name])
	c.phase = setOverrides
	var kept []string
	for _, key := range sortedKeys(current.settings) {
		value := current.settings[key].value
		switch _, isWanted := wanted.settings[key]; {
		case isWanted:
			continue
		case p.prunesTopic(name):
			c.phase = removeOverrides
			c.Values = append(c.Values, Value{Key: key, From: &value})
			c.alter.Unset = append(c.alter.Unset, key)
		case !p.Prune.coverName(name):
			kept = append(kept, key+"="+withUnit(key, value))
		}
	}
	p.noteKept(target.String(), kept)
	// A new override must precede a change of the cluster's default, and a removal must follow that. The consequences
	// are known only for the final state, so the two cannot be separate steps of one run.
	isNew := func(v Value) bool { return v.From == nil }
	if len(c.alter.Unset) > 0 && slices.ContainsFunc(c.Values, isNew) && p.changesCluster {
		p.Conflicts = append(p.Conflicts, fmt.Sprintf("%s: topic %s gains a setting and loses another while the "+
			"cluster's settings change; apply the files without --prune first", wanted.at, name))
	}
	if len(c.Values) > 0 {
		p.add(c, wanted.at)
	}
}

func (p *Plan) noteKept(owner string, kept []string) {
	if len(kept) > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("%s keeps %s, which the files do not have; only --prune removes that",
			owner, strings.Join(kept, " ")))
	}
}

func (p *Plan) compareACLs() error {
	if p.wanted.acls == nil || (len(p.wanted.acls) == 0 && len(p.Prune) == 0) {
		return nil
	}
	if err := p.current.loadACLs(func(acl.Binding) bool { return true }); err != nil {
		if len(p.wanted.acls) == 0 && lacksAuthorizer(err) {
			return nil
		}
		return err
	}
	add := func(b acl.Binding, action string, ofAllow, ofDeny phase) {
		c := &Change{Action: action, Kind: "acl", ACL: new(acltext.NewEntry(b)), binding: b, phase: ofAllow}
		if b.Permission == acl.Deny {
			c.phase = ofDeny
		}
		p.add(c, p.wanted.acls[b])
	}
	for _, b := range sortedACLs(p.wanted.acls) {
		if _, exists := p.current.acls[b]; !exists {
			add(b, Create, createAllows, createDenies)
		}
	}
	for _, b := range sortedACLs(p.current.acls) {
		if _, isWanted := p.wanted.acls[b]; !isWanted && p.prunesACL(b) {
			add(b, Delete, deleteAllows, deleteDenies)
		}
	}
	return nil
}

func (p *Plan) compareQuotas() error {
	if p.wanted.quotas == nil || (len(p.wanted.quotas) == 0 && len(p.Prune) == 0) {
		return nil
	}
	if err := p.current.loadQuotas(func(kadm.ClientQuotaEntity) bool { return true }); err != nil {
		return err
	}
	for _, id := range sortedKeys(p.wanted.quotas) {
		if current := p.current.quotas[id]; current != nil {
			p.compareRates(Update, current.rates, p.wanted.quotas[id])
		} else {
			p.compareRates(Create, nil, p.wanted.quotas[id])
		}
	}
	for _, id := range sortedKeys(p.current.quotas) {
		if q := p.current.quotas[id]; p.wanted.quotas[id] == nil && p.prunesQuota(q.entity) {
			p.compareRates(Delete, q.rates, &quota{entity: q.entity})
		}
	}
	return nil
}

func (p *Plan) compareRates(action string, current map[string]float64, wanted *quota) {
	c := &Change{Action: action, Kind: "quota", Name: quotatext.FormatEntity(wanted.entity), phase: alterQuotas}
	c.quota.Entity = wanted.entity
	add := func(op kadm.AlterClientQuotaOp) {
		v := Value{Key: quotatext.ShortName(op.Key)}
		if old, isSet := current[op.Key]; isSet {
			v.From = new(quotatext.FormatRate(op.Key, old))
		}
		if !op.Remove {
			v.To = new(quotatext.FormatRate(op.Key, op.Value))
		}
		c.Values = append(c.Values, v)
		c.quota.Ops = append(c.quota.Ops, op)
	}
	for _, key := range sortedKeys(wanted.rates) {
		if wanted.rates[key] != current[key] {
			add(kadm.AlterClientQuotaOp{Key: key, Value: wanted.rates[key]})
		}
	}
	var kept []string
	for _, key := range sortedKeys(current) {
		if _, isWanted := wanted.rates[key]; !isWanted && p.prunesQuota(wanted.entity) {
			add(kadm.AlterClientQuotaOp{Key: key, Remove: true})
		} else if !isWanted && !p.Prune.coverQuota(wanted.entity) {
			kept = append(kept, quotatext.ShortName(key)+"="+quotatext.FormatRate(key, current[key]))
		}
	}
	p.noteKept(c.Name, kept)
	if len(c.Values) > 0 {
		p.add(c, wanted.at)
	}
}
