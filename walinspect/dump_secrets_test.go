package walinspect

import (
	"encoding/hex"
	"encoding/json"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/walinspect/records"
)

// A dump of Kafka's metadata log shows no secret, neither decoded nor among the bytes of the record.
func TestDumpWithholdsSecrets(t *testing.T) {
	const value = "example-value"
	setting := func(name string) []byte { return records.EncodeConfig(4, "1", name, value) }
	newerVersion := append(setting("ssl.key.password"), "more"...)
	credential := "\x01\x0b\x00\x04app\x01\x02s\x0e" + value + "\x02k\x00\x00\x10\x00\x00"
	for name, c := range map[string]struct {
		topic     string
		record    []byte
		isVisible bool
	}{
		"password":         {records.MetadataTopic, setting("ssl.keystore.password"), false},
		"of a listener":    {records.MetadataTopic, setting("listener.name.a.plain.sasl.jaas.config"), false},
		"certificates":     {records.MetadataTopic, setting("listener.name.a.ssl.truststore.certificates"), false},
		"of a plug-in":     {records.MetadataTopic, setting("rsm.config.aws.Secret.Access.Key"), false},
		"newer version":    {records.MetadataTopic, newerVersion, false},
		"SCRAM keys":       {records.MetadataTopic, []byte(credential), false},
		"copied file":      {"", setting("ssl.keystore.password"), false},
		"ordinary setting": {records.MetadataTopic, setting("log.retention.ms"), true},
		"key store":        {records.MetadataTopic, setting("listener.name.a.ssl.keystore.location"), true},
		"token lifetime":   {records.MetadataTopic, setting("delegation.token.max.lifetime.ms"), true},
		"a user's record":  {"orders", setting("ssl.keystore.password"), true},
	} {
		text, err := json.Marshal(recordItem(&Item{Topic: c.topic}, &batch.Record{Value: c.record}))
		if err != nil {
			t.Fatal(err)
		}
		isVisible := strings.Contains(string(text), value) ||
			strings.Contains(string(text), hex.EncodeToString([]byte(value)))
		if isVisible != c.isVisible {
			t.Errorf("%s: the value is visible: %t\n%s", name, isVisible, text)
		}
	}
}
