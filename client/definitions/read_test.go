package definitions

import (
	"encoding/json"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"chronik.dev/chronik/broker/metadata/acl"
)

func readText(text string) (*Set, error) {
	var r Reader
	return r.Read(nil, strings.NewReader(text), []string{"-"})
}

func formatJSON(s *Set) string {
	text, _ := json.Marshal(s.Document())
	return string(text)
}

func TestReadFilesAsPeopleSaveThem(t *testing.T) {
	const plain = `{"topics":{"a":{"partitions":2}}}`
	for text, want := range map[string]string{
		"\uFEFFtopics:\r\n  a:\r\n    partitions: 2\r\n":                     plain,
		"topics:\r  a:\r    partitions: '2'":                                 plain,
		"---\n# none\n---\ntopics: {a: {partitions: 2}}\nacls:\n":            plain,
		`{"kind":"chronik/cluster-export","version":1,"data":` + plain + "}": plain,

		"\xff\xfea\x00c\x00l\x00s\x00:\x00 \x00[\x00]\x00": `{"acls":[]}`,
		"topics: {no: , 010: , 1e3: , null: }":             `{"topics":{"010":{},"1e3":{},"no":{},"null":{}}}`,
		"cluster-settings: {log.retention.ms: 010, log.cleanup.policy: [compact, delete]}": `{"cluster-settings":` +
			`{"log.cleanup.policy":"compact,delete","log.retention.ms":"10"}}`,
		"acls: [{principal: off, allow: 'write, read', resources: txn:a}]": "",
		"acls: [{principal: off, allow: 'write, read', resources: topic:a}]": `{"acls":[{"principal":"off",` +
			`"allow":["read","write"],"resources":["topic:a"]}]}`,
	} {
		set, err := readText(text)
		if (err != nil) != (want == "") || (err == nil && formatJSON(set) != want) {
			t.Errorf("reading %q gave %+v, %v; want %s", text, set, err, want)
		}
	}
}

func TestMistakesNameTheirLine(t *testing.T) {
	const anACL = "acls:\n- principal: a\n  "
	for text, want := range map[string]string{
		"":                                  "no definitions in -",
		"topics:\n":                         "no definitions in -",
		"topics:\n\ta: {}\n":                "stdin:2: the line is indented with a tab",
		"topics:\n  a:\n  a:\n":             "stdin:3: a is already in line 2",
		"topics: {a: }\n---\ntopics: {a: }": "stdin:3: topic a is already defined at stdin:1",
		"topics:\n  a:\n    partition: 2":   `stdin:3: "partition" is not a key of a topic`,
		"topic:\n  a:":                      "did you mean topics?",
		"topics:\n- a":                      "stdin:2: topics must be a mapping",
		"topics:\n  a*:":                    "stdin:2: \"a*\" is not a topic name",
		"topics:\n  a: {partitions: 010}":   `stdin:2: partitions is "010"`,
		"topics:\n  a: {partitions: 0}":     `stdin:2: partitions is "0"`,
		"topics:\n  a: &x {}\n  b: *x":      "stdin:3: *x is an alias",
		"topics:\n  a: !env {}":             "stdin:2: the tag !env",
		"topics:\n  caf\xe9:":               "stdin:2: ",

		"topics:\n  a:\n    settings:\n      retention.ms:": "stdin:4: retention.ms has no value",
		"cluster-settings:\n  ssl.key.password: hunter2":    "stdin:2: ssl.key.password is a secret",
		"acls:\n- principal: *\n":                           "stdin:2: ",
		anACL + "allow: read":                               "stdin:2: an ACL needs",
		anACL + "allow: raed\n  resources: topic:a":         `stdin:3: "raed" is not an operation`,
		anACL + "allow: read\n  resources: orders":          `stdin:4: "orders" is not a resource`,
		anACL + "deny: read\n  resources: topic:*.pii":      "stdin:2: ",
		anACL + "allow: consumer\n  resources: topic:a":     "stdin:2: consumer also needs a group",

		anACL + "deny: read\n  resources:\n  - group:a\n    topic:b":       `stdin:2: "a topic:b" is a list`,
		"acls:\n- principal: >\n    a\n  deny: read\n  resources: topic:a": "ends with a line break",

		"keep: [shop.tmp]":    `stdin:1: "shop.tmp" cannot be kept`,
		"keep: [topic:*-dlt]": "would match no topic",
		"keep: [user:team-*]": "has no wildcards",

		"apiVersion: kafka.strimzi.io/v1beta2\nkind: KafkaTopic": "stdin:1: this is a file of Strimzi",
		"meta: {name: a}\nspec: {partitions: 1}":                 "stdin:1: this is a file of topicctl",
		"topics: {a: {replication: 3, configs: {}}}":             "stdin:1: this is a file of kafka-gitops",

		"quotas:\n- entity: alice\n  produce: 1":           "stdin:2: entity must be",
		"quotas:\n- entity: user:a client:b\n  produce: 1": "write a user and a client as a list",
		"quotas:\n- entity: user:a,client:b\n  produce: 1": "write a user and a client as a list",
		"quotas:\n- entity: user:shop.*\n  produce: 1":     "a quota has no wildcards",
		"quotas:\n- entity: client:a, b\n  produce: 1":     `stdin:2: "a, b" is a list`,
		"quotas:\n- entity: users\n  produce: fast":        `stdin:3: "fast" is not a rate`,

		"quotas:\n- {entity: users, fetch: 1}\n- {entity: users, produce: 1}": "stdin:3: the quotas of every user",
	} {
		if _, err := readText(text); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("reading %q gave the error %v, want %q", text, err, want)
		}
	}
}

func TestTopicsOfApplications(t *testing.T) {
	for name, want := range map[string]bool{
		"shop.app-totals-changelog": true, "shop.app-KSTREAM-AGGREGATE-STATE-STORE-0000000003-repartition": true,
		"shop.app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic": true, "shop.connect-offsets": true,
		"shop.checkpoints.internal": true, "_schemas": true,

		"shop.changelog": false, "shop.orders": false, "shop.order-status": false, "shop.a-changelog-old": false,
	} {
		if got := applicationTopic.MatchString(name); got != want {
			t.Errorf("--prune spares %s: %v, want %v", name, got, want)
		}
	}
}

func TestWrittenNamesAreReadBack(t *testing.T) {
	surprising := rapid.SampledFrom([]string{"no", "null", "~", "010", "a: b", "a #b", "*", "a:", "\x1b[2J", "read"})
	names := rapid.OneOf(surprising, rapid.StringN(1, 8, -1))
	rapid.Check(t, func(t *rapid.T) {
		name := names.Draw(t, "name")
		b, err := canonicalACL(acl.Binding{
			Resource: acl.Group, Pattern: acl.Literal, Name: name, Principal: "User:" + name, Host: "*",
			Operation: acl.Read, Permission: acl.Allow,
		})
		entity, entityErr := parseEntity([]string{"client:" + name})
		if err != nil || entityErr != nil {
			t.Skip("a file cannot have this name")
		}
		set := &Set{
			acls:   map[acl.Binding]place{b: {}},
			quotas: map[string]*quota{"": {entity: entity, rates: map[string]float64{"producer_byte_rate": 1500}}},
		}
		var text strings.Builder
		set.Document().WriteYAML(&text)
		if read, err := readText(text.String()); err != nil || formatJSON(read) != formatJSON(set) {
			t.Fatalf("reading back\n%s\ngave %+v, %v; want %s", &text, read, err, formatJSON(set))
		}
	})
}
