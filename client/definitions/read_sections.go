package definitions

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v4"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/client/acltext"
	"chronik.dev/chronik/client/kafkatext"
	"chronik.dev/chronik/client/quotatext"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/units"
)

// ensure returns m, or an empty map if it is nil.
func ensure[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return map[K]V{}
	}
	return m
}

// fileKeys are the keys at the top of a file.
var fileKeys = slices.Concat(Sections, []string{keepSection})

// findValue returns the value of a key, or nil if n is no mapping with that key.
func findValue(n *yaml.Node, key string) *yaml.Node {
	if n == nil || n.Kind != yaml.MappingNode {
		return nil
	}
	for pair := range slices.Chunk(n.Content, 2) {
		if pair[0].Value == key {
			return pair[1]
		}
	}
	return nil
}

// findOtherTool returns the name of the tool whose format a document has, or "".
func findOtherTool(document *yaml.Node) string {
	has := func(key string) bool { return findValue(document, key) != nil }
	topics := findValue(document, Topics)
	hasGitOpsTopic := topics != nil && slices.ContainsFunc(topics.Content, func(n *yaml.Node) bool {
		return findValue(n, "replication") != nil && findValue(n, "configs") != nil
	})
	switch {
	case has("apiVersion") && strings.Contains(findValue(document, "apiVersion").Value, "strimzi.io"):
		return "Strimzi"
	case has("meta") && has("spec"):
		return "topicctl"
	case hasGitOpsTopic || (topics != nil && has("services")) || has("customServiceAcls") || has("customUserAcls"):
		return "kafka-gitops"
	}
	return ""
}

func (r *Reader) parseSections(document *yaml.Node) {
	if tool := findOtherTool(document); tool != "" {
		r.failf(document, "this is a file of %s, whose format chronik does not read; 'chronik cluster export' writes "+
			"the definitions of a cluster that it has set up", tool)
		return
	}
	fields := r.readFields(document, "a file", fileKeys...)
	if n := fields[keepSection]; n != nil && !isNull(n) {
		r.parseKeep(n)
	}
	for _, section := range Sections {
		n := fields[section]
		// A heading whose entries are missing, as in a truncated file, must not mean that all of them are to go.
		if n == nil || isNull(n) {
			continue
		}
		switch section {
		case ClusterSettings:
			r.set.cluster = ensure(r.set.cluster)
			r.parseSettings(n, section, r.set.cluster)
		case Topics:
			r.set.topics = ensure(r.set.topics)
			for _, m := range r.readMembers(n, section) {
				r.parseTopic(m)
			}
		case ACLs:
			r.set.acls = ensure(r.set.acls)
			for _, item := range r.readItems(n, section) {
				r.parseACL(item)
			}
		case Quotas:
			r.set.quotas = ensure(r.set.quotas)
			for _, item := range r.readItems(n, section) {
				r.parseQuota(item)
			}
		}
	}
}

func (r *Reader) parseSettings(n *yaml.Node, what string, into map[string]setting) {
	for _, m := range r.readMembers(n, what) {
		key := m.key.Value
		earlier, isRepeated := into[key]
		switch {
		case isRepeated:
			r.failf(m.key, "%s is already set at %s", key, earlier.at)
		case config.IsSensitive(key):
			r.failf(m.key, "%s is a secret, which a cluster does not reveal; set it with 'chronik config set'", key)
		case slices.Contains(throttleKeys, key):
			r.failf(m.key, "%s belongs to 'chronik partition reassign'; remove the line", key)
		case m.value.Kind == yaml.SequenceNode && keyTypes()[key] == config.List:
			if words, ok := r.readWords(m.value, key); ok {
				into[key] = setting{canonicalValue(key, strings.Join(words, ",")), r.placeOf(m.key)}
			}
		default:
			if text, ok := r.readText(m.value, key); ok {
				converted, err := units.ConvertSetting(key, text)
				if err != nil {
					r.failf(m.value, "%s: %v", key, err)
				}
				into[key] = setting{canonicalValue(key, converted), r.placeOf(m.key)}
			}
		}
	}
}

func (r *Reader) parseTopic(m member) {
	name := m.key.Value
	if strings.ContainsFunc(name, func(c rune) bool { return !ident.IsTopicNameChar(c) }) {
		r.failf(m.key, "%.300q is not a topic name, which has only letters, digits, '.', '_' and '-'", name)
		return
	}
	if earlier := r.set.topics[name]; earlier != nil {
		r.failf(m.key, "topic %s is already defined at %s", name, earlier.at)
		return
	}
	fields := r.readFields(m.value, "a topic", "partitions", "replication-factor", "settings")
	t := &topic{settings: map[string]setting{}, at: r.placeOf(m.key)}
	t.partitions = r.readCount(fields["partitions"], "partitions", math.MaxInt32)
	t.replicas = r.readCount(fields["replication-factor"], "replication-factor", math.MaxInt16)
	r.parseSettings(fields["settings"], "settings", t.settings)
	r.set.topics[name] = t
}

// readCount returns a positive number, or 0 if n is nil.
func (r *Reader) readCount(n *yaml.Node, what string, limit int) int {
	if n == nil {
		return 0
	}
	text, ok := r.readText(n, what)
	count, _ := strconv.Atoi(text)
	if ok && (count < 1 || count > limit || strconv.Itoa(count) != text) {
		r.failf(n, "%s is %.100q; write a number from 1 to %d in plain digits, or omit it for the cluster's default",
			what, text, limit)
	}
	return count
}

func (r *Reader) parseACL(n *yaml.Node) {
	before := len(r.errs)
	fields := r.readFields(n, "an ACL", "principal", "allow", "deny", "resources", "host")
	if len(r.errs) > before {
		return
	}
	if fields["principal"] == nil || fields["resources"] == nil || (fields["allow"] == nil) == (fields["deny"] == nil) {
		r.failf(n, "an ACL needs principal, resources, and either allow or deny")
		return
	}
	principal, ok := r.readText(fields["principal"], "principal")
	if ok && principal == "" {
		r.failf(fields["principal"], `principal is empty; name a user, or "*" for all users`)
	}
	host := acl.Wildcard
	if fields["host"] != nil {
		host, _ = r.readText(fields["host"], "host")
	}
	permission := acl.Allow
	if fields["deny"] != nil {
		permission = acl.Deny
	}
	selection := acltext.Selection{Principal: acltext.ParsePrincipal(principal)}
	roles := r.parseOperations(cmp.Or(fields["allow"], fields["deny"]), permission, &selection)
	words, _ := r.readWords(fields["resources"], "resources")
	for _, word := range words {
		parsed, err := acltext.ParseSelection([]string{word}, false)
		if err != nil || len(parsed.Resources) == 0 {
			r.failf(fields["resources"], "%.300q is not a resource; write topic:NAME, topic:PREFIX*, group:NAME, "+
				"txn:NAME or cluster", word)
		}
		selection.Resources = append(selection.Resources, parsed.Resources...)
	}
	if len(r.errs) > before {
		return
	}
	bindings, err := expandACL(selection, roles, permission, host)
	if err != nil {
		r.failf(n, "%s", roleFlags.Replace(err.Error()))
	}
	for _, b := range bindings {
		r.set.acls[b] = r.placeOf(n)
	}
}

// roleFlags adapts the errors of acltext to a file, in which the roles are no flags.
var roleFlags = strings.NewReplacer("--producer", "producer", "--consumer", "consumer", "command", "ACL")

// parseOperations adds the operations of a list to a selection, and returns the roles in it.
func (r *Reader) parseOperations(n *yaml.Node, p acl.Permission, into *acltext.Selection) (roles acltext.Roles) {
	words, _ := r.readWords(n, "the list of operations")
	for _, list := range words {
		for word := range strings.SplitSeq(list, ",") {
			word = strings.TrimSpace(word)
			operation, isOperation := acl.ParseOperation(word)
			switch {
			case word == "producer" && p == acl.Allow:
				roles.Producer = true
			case word == "consumer" && p == acl.Allow:
				roles.Consumer = true
			case isOperation && operation != acl.AnyOperation:
				into.Operations = append(into.Operations, operation)
			default:
				r.failf(n, "%.100q is not an operation such as read, write or describe-configs; allow also takes "+
					"producer and consumer", word)
			}
		}
	}
	return roles
}

func (r *Reader) parseQuota(n *yaml.Node) {
	before := len(r.errs)
	members := r.readMembers(n, "a quota")
	if len(r.errs) > before {
		return
	}
	at := slices.IndexFunc(members, func(m member) bool { return m.key.Value == "entity" })
	if at < 0 || len(members) < 2 {
		r.failf(n, "a quota needs an entity such as user:NAME, and a rate such as produce: 10MiB/s")
		return
	}
	words, ok := r.readWords(members[at].value, "entity")
	if !ok {
		return
	}
	entity, err := parseEntity(words)
	switch {
	case err != nil:
		r.failf(members[at].value, "%v", err)
	case r.set.quotas[entityKey(entity)] != nil:
		r.failf(n, "the quotas of %s are already defined at %s", quotatext.FormatEntity(entity),
			r.set.quotas[entityKey(entity)].at)
	default:
		q := &quota{entity: entity, rates: map[string]float64{}, at: r.placeOf(n)}
		for _, m := range slices.Delete(members, at, at+1) {
			r.parseRate(m, q)
		}
		r.set.quotas[entityKey(entity)] = q
	}
}

func (r *Reader) parseRate(m member, into *quota) {
	key, unit, err := quotatext.LookupKey(m.key.Value, into.entity)
	if err != nil {
		r.failf(m.key, "%v", err)
		return
	}
	if _, isRepeated := into.rates[key]; isRepeated {
		r.failf(m.key, "%s and %s are the same quota; remove one", key, quotatext.ShortName(key))
	}
	if text, ok := r.readText(m.value, m.key.Value); ok {
		if into.rates[key], err = kafkatext.ParseRate(text, unit); err != nil {
			r.failf(m.value, "%v", err)
		}
	}
}
