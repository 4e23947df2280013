package definitions

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"go.yaml.in/yaml/v4"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/internal/humanize"
)

// keepSection lists what --prune leaves alone. No export has it.
const keepSection = "keep"

// applicationTopic matches the names of the topics that applications create for their own state.
var applicationTopic = regexp.MustCompile(strings.Join([]string{
	// Kafka Streams and ksqlDB
	`-(changelog|repartition)$`, `-subscription-(registration|response)-topic$`,
	`-KTABLE-FK-JOIN-SUBSCRIPTION-(REGISTRATION|RESPONSE)-\d+-topic$`,
	// Kafka Connect, with the usual names
	`connect-(cluster-)?(configs?|offsets?|status(es)?)$`,
	// MirrorMaker 2
	`(^|\.)(heartbeats|checkpoints\.internal)$`, `^mm2-.*\.internal$`,
	// schema registries, `topic copy` and other tools
	`^_`,
}, "|"))

// exemptions are the entries of the keep sections.
type exemptions struct {
	resources []acltext.Resource
	entities  []kadm.ClientQuotaEntityComponent // users and client IDs, each with a name
}

// coverResource reports whether an entry includes all names of a resource.
func (e *exemptions) coverResource(r acltext.Resource) bool {
	selection := acltext.Selection{Resources: []acltext.Resource{r}}
	return slices.ContainsFunc(e.resources, func(kept acltext.Resource) bool {
		return selection.Matches(acl.Binding{Resource: kept.Kind, Pattern: kept.Pattern, Name: kept.Name}, false)
	})
}

func (e *exemptions) coverEntity(kind, name string) bool {
	return slices.ContainsFunc(e.entities, func(kept kadm.ClientQuotaEntityComponent) bool {
		return kept.Type == kind && *kept.Name == name
	})
}

func (r *Reader) parseKeep(n *yaml.Node) {
	for _, item := range r.readItems(n, keepSection) {
		if word, ok := r.readText(item, "an entry of keep"); ok {
			if err := r.set.keep.add(word); err != nil {
				r.failf(item, "%v", err)
			}
		}
	}
}

func (e *exemptions) add(word string) error {
	if selection, err := acltext.ParseSelection([]string{word}, false); err == nil && len(selection.Resources) == 1 {
		if r := selection.Resources[0]; isPrunable(r.Kind) {
			e.resources = append(e.resources, r)
			return r.Check()
		}
	}
	entity, _, _ := quotatext.ParseEntity([]string{word})
	if len(entity) == 0 || entity[0].Name == nil || entity[0].Type == "ip" {
		return fmt.Errorf("%.300q cannot be kept; write topic:NAME, topic:PREFIX*, group:NAME, txn:NAME, user:NAME "+
			"or client:ID", word)
	}
	e.entities = append(e.entities, entity[0])
	if strings.HasSuffix(word, "*") {
		return fmt.Errorf("%.300q: keep has no wildcards for users and clients; name each one", word)
	}
	return acltext.CheckName(*entity[0].Name)
}

// prunesTopic reports whether the plan removes a topic, or its settings, if the files do not have them.
func (p *Plan) prunesTopic(name string) bool {
	r := acltext.Resource{Kind: acl.Topic, Pattern: acl.Literal, Name: name}
	return p.Prune.coverName(name) && !p.wanted.keep.coverResource(r)
}

func (p *Plan) prunesACL(b acl.Binding) bool {
	keep := &p.wanted.keep
	return p.Prune.coverACL(b) && !keep.coverResource(resourceOf(b)) &&
		!keep.coverEntity("user", strings.TrimPrefix(b.Principal, "User:"))
}

func (p *Plan) prunesQuota(e kadm.ClientQuotaEntity) bool {
	return p.Prune.coverQuota(e) && !slices.ContainsFunc(e, func(c kadm.ClientQuotaEntityComponent) bool {
		return c.Name != nil && p.wanted.keep.coverEntity(c.Type, *c.Name)
	})
}

// pruneTopics plans the deletion of the topics that the files do not have, except for those of applications.
func (p *Plan) pruneTopics() {
	var spared []string
	for _, name := range p.current.details.Names() {
		switch {
		case p.wanted.topics[name] != nil || p.current.details[name].IsInternal || !p.prunesTopic(name):
			continue
		case applicationTopic.MatchString(name):
			spared = append(spared, name)
		default:
			p.add(&Change{Action: Delete, Kind: "topic", Name: name, phase: deleteTopics}, place{})
		}
	}
	if len(spared) > 0 {
		p.Notes = append(p.Notes, fmt.Sprintf("--prune spares %s that applications create: %s; %s deletes such a topic",
			humanize.Count(len(spared), "topic"), humanize.FirstFew(spared, 5), p.s.Quoted("topic delete")))
	}
}
