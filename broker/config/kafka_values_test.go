package config

import (
	"strings"
	"testing"
)

func TestValuesOfKafkaDoNotPreventStartup(t *testing.T) {
	for key, want := range substitutes {
		c := New()
		if err := c.Set(key, "-2", Flag, "--set"); err == nil {
			t.Errorf("%s: a flag may have a value that is too low", key)
		}
		if err := c.Set(key, "many", File, "file:1"); err == nil {
			t.Errorf("%s: a file may have a value that is no number", key)
		}
		if err := c.Set(key, "-2", File, "file:1"); err != nil {
			t.Errorf("setting %s=-2 in a file returned %v, want no error", key, err)
		}
		if want == "" {
			want = brokerKeys[key].Default
		}
		if got := c.text(key); got != want || c.Validate() != nil {
			t.Errorf("%s is %q, want %q; validation: %v", key, got, want, c.Validate())
		}
		if warnings := strings.Join(c.Warnings(), "\n"); !strings.Contains(warnings, key+"=-2") {
			t.Errorf("%s: the warnings are %q", key, warnings)
		}
	}
}

func TestSpellingsOfKafkaDoNotPreventStartup(t *testing.T) {
	const rangeClass = "org.apache.kafka.coordinator.group.assignor.RangeAssignor"
	for pair, want := range map[string]string{
		"log.retention.ms=-9999999999":                 "-1",
		"log.cleanup.policy=compact,compact":           "compact",
		"log.cleaner.min.cleanable.ratio=0.1d":         "0.1",
		"log.cleaner.io.max.bytes.per.second=Infinity": "1.7976931348623157E308",
		"compression.gzip.level=+5":                    "5",
		"group.consumer.assignors=" + rangeClass:       "range",
		"group.consumer.assignors=com.example.Own":     "uniform,range",
		"ssl.enabled.protocols=":                       "TLSv1.2,TLSv1.3",
		"sasl.oauthbearer.jwks.endpoint.url=":          "",
		"ssl.trustmanager.algorithm=pkix":              "",
		"config.providers=env":                         "",
	} {
		c := New()
		must(t, c.SetPair(pair, File, "file:1"))
		must(t, c.Validate())
		key, _, _ := strings.Cut(pair, "=")
		if got, _, _, _ := c.Origin(key); got != want {
			t.Errorf("%s: the value is %q, want %q", pair, got, want)
		}
	}
}
