package config

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
)

// load returns the configuration of a node on host that has a properties file.
func load(host, file string) (*Config, error) {
	c := New()
	c.hostname = func() (string, error) { return host, nil }
	if err := c.LoadProperties("f", []byte(file)); err != nil {
		return c, err
	}
	return c, c.Validate()
}

func TestPlaceholders(t *testing.T) {
	c, err := load("chronik-2.example.org", "node.id={ordinal+1}\nbroker.rack=r{ordinal}\nssl.key.password={hostname}"+
		"\nadvertised.listeners=PLAINTEXT://{hostname}.svc:{ordinal+30092}")
	must(t, err)
	got := fmt.Sprint(c.NodeID(), c.Advertised(c.Listeners(), "other"), c.Rack(), c.text("ssl.key.password"))
	if want := "3 [PLAINTEXT://chronik-2.svc:30094]r2{hostname}"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	for _, test := range [][3]string{
		{"chronik", "node.id={ordinal}", "f:1: node.id={ordinal}: {ordinal} needs a host name that ends in"},
		{"0123456789a7", "node.id={ordinal}", "but the host name is 0123456789a7"},
		{"a-1", "broker.rack=${hostname}", "${hostname} is not a placeholder"},
		{"a-1", "node.id={ordinal-1}", "is not a placeholder"},
	} {
		if _, err := load(test[0], test[1]); err == nil || !strings.Contains(err.Error(), test[2]) {
			t.Errorf("loading %q on the host %s returned %v, want an error with %q", test[1], test[0], err, test[2])
		}
	}
}

func TestAdvertisedWithoutHost(t *testing.T) {
	c, err := load("", "listeners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://:19092")
	must(t, err)
	if got := c.Advertised(c.Listeners(), "box")[0].String(); got != "PLAINTEXT://box:19092" {
		t.Errorf("the advertised listener is %s, want PLAINTEXT://box:19092", got)
	}
}

func TestVendorKeys(t *testing.T) {
	for key, ignored := range map[string]bool{
		"cruise.control.metrics.topic.auto.create": true, "kafka.rest.enable": true, "max.request.size": true,
		"advertised.host.name": true, "port": true,
		"log.retention.days": false, "retention.ms": false, "super.user": false, "chronik.anything.else": false,
		"user_alice": false,
	} {
		c, err := load("", key+"=1")
		if (err == nil) != ignored || (ignored && !slices.Equal(c.Warnings(),
			[]string{"f: ignored settings that chronik does not use: " + key})) {
			t.Errorf("loading %s returned %v and the warnings %q; want it ignored with a warning, not rejected: %t",
				key, err, c.Warnings(), ignored)
		}
	}
}

const plainListener = "listeners=SASL_PLAINTEXT://:1\nsasl.enabled.mechanisms=PLAIN\n" +
	"plain.sasl.jaas.config=a.PlainLoginModule required "

func TestJAASSpacing(t *testing.T) {
	for _, options := range []string{
		`user_a = "x=" user_b= y ;`, `user_a ="x="user_b="y";`, `/* user_c="z"; */ user_a=x= user_b\t=\t'y'; // two`,
	} {
		c, err := load("", plainListener+options)
		must(t, err)
		users := c.Security("SASL_PLAINTEXT").Mechanisms[0].Users
		if !maps.Equal(users, map[string]string{"a": "x=", "b": "y"}) {
			t.Errorf("the JAAS options %s give the users %q, want a with \"x=\" and b with \"y\"", options, users)
		}
	}
	c, err := load("", plainListener+`user_a="" user_b="//y";`)
	must(t, err)
	users := c.Security("SASL_PLAINTEXT").Mechanisms[0].Users
	if !maps.Equal(users, map[string]string{"a": "", "b": "//y"}) {
		t.Errorf("the users are %q, want a with an empty password and b with \"//y\"", users)
	}
}

func TestAccessWarnings(t *testing.T) {
	for text, want := range map[string]string{
		"super.users=User:a,User:b":                  "separate principals with semicolons",
		"super.users=User:a User:b":                  "separate principals with semicolons",
		"super.users=user:a":                         "capital U",
		"super.users=User: a":                        "space that is part of the name",
		"super.users=User:CN=a, OU=b":                "space after a comma",
		`super.users=User:CN=a,O=b\\, Inc; User:b`:   "",
		plainListener + `user_a="hunter2 ";`:         "the password of user_a in sasl.jaas.config ends with a space",
		plainListener + `user_a="hunter2 x";`:        "",
		"listener.name.out.ssl.client.auht=required": "did you mean listener.name.out.ssl.client.auth?",
	} {
		c, err := load("", text)
		must(t, err)
		got := strings.Join(c.accessWarnings(), "\n")
		if (want == "") != (got == "") || !strings.Contains(got, want) || strings.Contains(got, "hunter2") {
			t.Errorf("%s: %q, want %q", text, got, want)
		}
	}
}

// TestKafkasKeys checks that no key of Apache Kafka is taken for a misspelling, and that each of its dynamic keys is
// accepted unless it would change something that chronik cannot change while it runs.
func TestKafkasKeys(t *testing.T) {
	text, err := os.ReadFile("testdata/kafka-4.3.1-broker.tsv")
	must(t, err)
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(strings.TrimSpace(line), "\t")
		name, isDynamic := fields[0], fields[3] == "ro=false"
		if !isKafkaOnlyKey(name) {
			continue
		}
		if c, _ := load("", name+"=1"); len(c.accessWarnings()) > 0 {
			t.Errorf("setting %s causes the access warnings %q, want none", name, c.accessWarnings())
		}
		k := IneffectiveKey(name)
		if (k != nil) != (isDynamic && name != "config.providers") ||
			(k != nil && !strings.EqualFold(k.Type.String(), fields[1])) {
			t.Errorf("IneffectiveKey(%q) = %+v, "+
				"want a key of type %s if it is dynamic in Kafka (%t) and not config.providers, otherwise nil",
				name, k, fields[1], isDynamic)
		}
	}
}

func TestAlterKafkaOnlyKeys(t *testing.T) {
	c, err := load("", "listeners=SSL://:1\nssl.keystore.location=/k\nlistener.name.ssl.ssl.keystore.password=p")
	must(t, err)
	for pair, want := range map[string]string{
		"num.io.threads=12":                          "map[num.io.threads:12]",
		"listener.name.ssl.num.network.threads=2":    "map[listener.name.ssl.num.network.threads:2]",
		"num.io.threads=many":                        "integer",
		"ssl.engine.factory.class=com.example.Ssl":   "plug-ins",
		"max.connections.per.ip.overrides=a:0":       "could still connect",
		"listener.name.ssl.ssl.keystore.location=/k": "map[] <nil>",
		"listener.name.SSL.ssl.key.password=p":       "map[] <nil>",
		"listener.name.ssl.ssl.keystore.type=PEM":    "map[] <nil>",
		"ssl.keystore.type=PEM":                      "restart",
		"listener.name.ssl.ssl.keystore.location=/n": "replace the content of that file",
		"listener.name.out.ssl.keystore.location=/k": "replace the content of that file",
		"listener.name.ssl.ssl.client.auth=required": "restart",
	} {
		key, value, _ := strings.Cut(pair, "=")
		sets, _, err := c.AlterBroker(nil, c.WithoutUnchanged([]Op{{key, SetValue, &value}}))
		if got := fmt.Sprint(sets, err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", pair, got, want)
		}
	}
	entries := c.WithDynamic(map[string]string{"num.io.threads": "1"}, map[string]string{"num.io.threads": "2"}).
		BrokerEntries()
	e := entries[slices.IndexFunc(entries, func(e Entry) bool { return e.Name == "num.io.threads" })]
	if *e.Value != "2" || e.Source != DynamicBroker || len(e.Synonyms) != 2 || !strings.HasPrefix(e.Doc, NoEffect) {
		t.Errorf("the entry of num.io.threads is %+v with the value %q, "+
			"want \"2\" from the dynamic broker settings, 2 synonyms and a description that begins with %q",
			e, *e.Value, NoEffect)
	}
}
