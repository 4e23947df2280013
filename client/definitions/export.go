package definitions

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/settings"
	"chronik.dev/chronik/internal/exit"
)

// Export returns the definitions of a cluster, and a line for each thing that a file cannot hold. Without prefixes it
// returns everything. Without sections it returns all that the cluster has and that the prefixes can cover.
func Export(s *session.Session, prefixes Prefixes, sections []string) (set *Set, omitted []string, err error) {
	wants := func(section string) bool { return len(sections) == 0 || slices.Contains(sections, section) }
	isWhole := len(prefixes) == 0
	c := &cluster{s: s}
	if wants(ClusterSettings) && isWhole {
		if err := c.loadSettings(); err != nil {
			return nil, nil, err
		}
		c.dropAutomaticMinISR()
	}
	if wants(Topics) {
		if err := c.loadTopics(func(name string) bool { return isWhole || prefixes.coverName(name) }); err != nil {
			return nil, nil, err
		}
	}
	if wants(ACLs) {
		err := c.loadACLs(func(b acl.Binding) bool { return isWhole || prefixes.coverACL(b) })
		if err != nil && (len(sections) > 0 || !lacksAuthorizer(err)) {
			return nil, nil, err
		}
	}
	if wants(Quotas) {
		err := c.loadQuotas(func(e kadm.ClientQuotaEntity) bool { return isWhole || prefixes.coverQuota(e) })
		if err != nil {
			return nil, nil, err
		}
	}
	return &c.Set, c.omitted, nil
}

func lacksAuthorizer(err error) bool { return exit.Code(err) == exit.Refused }

// cluster is what has been read from a cluster.
type cluster struct {
	Set
	s       *session.Session
	omitted []string
	details kadm.TopicDetails // of all topics that the user may describe
	// inherited has, for each loaded topic, the values of the keys without an override that are of interest.
	inherited map[string]map[string]string
	wanted    map[string]*topic             // whose keys are of interest
	bindings  []acl.Binding                 // all ACLs as they are stored
	spellings map[acl.Binding][]acl.Binding // the stored forms of each loaded ACL
	broker    []settings.Entry              // see brokerSettings
}

// brokerSettings returns the settings of one broker, or nil if they cannot be read.
func (c *cluster) brokerSettings() []settings.Entry {
	if c.broker == nil {
		c.s.RenewTimeout()
		if _, brokers, err := c.s.ListBrokers(); err == nil && len(brokers) > 0 {
			target := settings.Target{Kind: settings.Broker, Name: strconv.Itoa(int(brokers[0].NodeID))}
			c.broker, _ = settings.Describe(c.s, target)
		}
	}
	return c.broker
}

// selectOverrides returns the settings from one source that a file can hold.
func (c *cluster) selectOverrides(target settings.Target, entries []settings.Entry) map[string]setting {
	all := map[string]setting{}
	for _, e := range settings.FromSource(entries, target.Entity()) {
		switch value := e.ValueText(); {
		case slices.Contains(throttleKeys, e.Key):
			continue
		case e.Sensitive || e.Value == nil || config.IsSensitive(e.Key) || config.RedactURLs(value) != value:
			c.omitted = append(c.omitted, fmt.Sprintf("%s: %s is left out, because it may be a secret", target, e.Key))
		default:
			all[e.Key] = setting{value: canonicalValue(e.Key, value)}
		}
	}
	return all
}

func (c *cluster) loadSettings() error {
	target := settings.Target{Kind: settings.Broker}
	entries, err := settings.Describe(c.s, target)
	c.cluster = c.selectOverrides(target, entries)
	return err
}

// dropAutomaticMinISR drops the cluster's min.insync.replicas if it equals the brokers' own value. Apache Kafka stores
// that one by itself when it enables eligible leader replicas.
func (c *cluster) dropAutomaticMinISR() {
	const key = "min.insync.replicas"
	stored, isStored := c.cluster[key]
	if !isStored {
		return
	}
	for _, e := range c.brokerSettings() {
		if e.Key == key && e.Source == "cluster" && len(e.Synonyms) > 0 {
			if own := e.Synonyms[0].Value; own != nil && *own == stored.value {
				delete(c.cluster, key)
			}
		}
	}
}

func (c *cluster) listTopics() (err error) {
	if c.details == nil {
		c.s.RenewTimeout()
		if c.details, err = c.s.Admin.ListTopicsWithInternal(c.s.Ctx); err != nil {
			return c.s.RequestError("list the topics", err)
		}
	}
	return nil
}

// loadTopics reads the selected topics, except for the internal ones.
func (c *cluster) loadTopics(selects func(name string) bool) error {
	if err := c.listTopics(); err != nil {
		return err
	}
	names := slices.DeleteFunc(c.details.Names(), func(name string) bool {
		return c.details[name].IsInternal || !selects(name)
	})
	// Without the permission to list reassignments, a partition that is being moved counts its old and new replicas.
	var moves kadm.ListPartitionReassignmentsResponses
	if len(names) > 0 {
		var first kadm.TopicsSet
		for _, name := range names {
			first.Add(name, 0)
		}
		moves, _ = c.s.Admin.ListPartitionReassignments(c.s.Ctx, first)
	}
	c.topics = map[string]*topic{}
	c.inherited = map[string]map[string]string{}
	describe := settings.NewTopicDescriber(c.s, names)
	for _, name := range names {
		d := c.details[name]
		if d.Err != nil {
			return c.s.RequestError("look up topic "+name, d.Err, session.Needs(acl.Topic, acl.Describe, name)...)
		}
		entries, err := describe(name)
		if err != nil {
			return err
		}
		t := &topic{partitions: len(d.Partitions), replicas: len(d.Partitions[0].Replicas)}
		if move, isMoving := moves[name][0]; isMoving {
			t.replicas = len(move.Replicas) - len(move.RemovingReplicas)
		}
		t.settings = c.selectOverrides(settings.Target{Kind: settings.Topic, Name: name}, entries)
		c.topics[name] = t
		if wanted := c.wanted[name]; wanted != nil {
			c.inherited[name] = selectValues(entries, wanted.settings)
		}
	}
	return nil
}

// selectValues returns the effective values of some keys.
func selectValues(entries []settings.Entry, keys map[string]setting) map[string]string {
	values := map[string]string{}
	for _, e := range entries {
		if _, isSelected := keys[e.Key]; isSelected && e.Value != nil {
			values[e.Key] = canonicalValue(e.Key, *e.Value)
		}
	}
	return values
}

func (c *cluster) loadACLs(selects func(acl.Binding) bool) (err error) {
	c.s.RenewTimeout()
	if c.bindings, err = session.DescribeACLs(c.s); err != nil {
		return err
	}
	c.acls = map[acl.Binding]place{}
	c.spellings = map[acl.Binding][]acl.Binding{}
	for _, stored := range c.bindings {
		if !selects(stored) {
			continue
		}
		b, err := canonicalACL(stored)
		if err != nil {
			c.omitted = append(c.omitted, fmt.Sprintf("the ACL \"%s\" is left out: %v", describeACL(stored), err))
			continue
		}
		c.acls[b] = place{}
		c.spellings[b] = append(c.spellings[b], stored)
	}
	return nil
}

// isWritable reports whether a rate is read back from a file as it is.
func isWritable(e kadm.ClientQuotaEntity, key string, rate float64) bool {
	_, unit, err := quotatext.LookupKey(key, e)
	if err != nil {
		return false
	}
	parsed, err := kafkatext.ParseRate(quotatext.FormatRate(key, rate), unit)
	return err == nil && parsed == rate
}

func (c *cluster) loadQuotas(selects func(kadm.ClientQuotaEntity) bool) error {
	c.s.RenewTimeout()
	described, err := session.DescribeQuotas(c.s)
	if err != nil {
		return err
	}
	c.quotas = map[string]*quota{}
	for _, d := range described {
		if len(d.Entity) == 0 || !selects(d.Entity) {
			continue
		}
		q := &quota{entity: d.Entity, rates: map[string]float64{}}
		for _, v := range d.Values {
			q.rates[v.Key] = v.Value
		}
		parsed, err := parseEntity(quotatext.EntityWords(d.Entity))
		isNamed := err == nil && quotatext.SameEntity(parsed, d.Entity)
		maps.DeleteFunc(q.rates, func(key string, rate float64) bool {
			if isNamed && isWritable(d.Entity, key, rate) {
				return false
			}
			c.omitted = append(c.omitted, fmt.Sprintf("the quota %s of %s is left out, because a file cannot have it",
				key, quotatext.FormatEntity(d.Entity)))
			return true
		})
		if len(q.rates) > 0 {
			c.quotas[entityKey(d.Entity)] = q
		}
	}
	return nil
}
