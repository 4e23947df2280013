package environment

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
)

func TestBitnamiListenerVariables(t *testing.T) {
	c := config.New()
	if err := Load(c, []string{
		"KAFKA_CFG_LISTENER_NAME_SASL_SSL_SSL_CLIENT_AUTH=required",
		"KAFKA_CFG_LISTENER_NAME_SASL__SSL_SASL_ENABLED_MECHANISMS=PLAIN",
		"KAFKA_CFG_LISTENER_NAME_SASL_PLAINTEXT_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512",
		"KAFKA_CFG_LISTENER_NAME_SASL_SSL_CLIENT_AUTH=requested",
	}); err != nil {
		t.Fatal(err)
	}
	for _, want := range [][3]string{
		{"SASL_SSL", "ssl.client.auth", "required"},
		{"SASL_SSL", "sasl.enabled.mechanisms", "PLAIN"},
		{"SASL_PLAINTEXT", "sasl.enabled.mechanisms", "SCRAM-SHA-512"},
		{"SASL", "ssl.client.auth", "requested"},
	} {
		if got := c.Setting("listener.name." + strings.ToLower(want[0]) + "." + want[1]).Text; got != want[2] {
			t.Errorf("%s of %s is %q, want %q", want[1], want[0], got, want[2])
		}
	}
}

func TestImageVariables(t *testing.T) {
	c, err := load("num.partitions=1\nlog.retention.hours=1\nmessage.max.bytes=1",
		"KAFKA_NUM_PARTITIONS=2", "KAFKA_CFG_NUM_PARTITIONS=3", "CHRONIKD_NUM_PARTITIONS=4",
		"KAFKA_LOG_RETENTION_HOURS=2", "KAFKA_CFG_LOG_RETENTION_HOURS=3", "KAFKA_MESSAGE_MAX_BYTES=2",
		"KAFKA_LISTENERS=SASL_PLAINTEXT://:1,CONTROLLER://:2", "KAFKA_CONTROLLER_LISTENER_NAMES=CONTROLLER",
		"CHRONIKD_LISTENER_NAME_SASL__PLAINTEXT_SCRAM___SHA___256_CONNECTIONS_MAX_REAUTH_MS=7000",
		"KAFKA_HEAP_OPTS=-Xmx1g", "KAFKA_DATA_DIR=/opt/kafka/data", "KAFKA_SUPER_USER=User:a",
		"KAFKA_PORT=tcp://10.0.0.1:9092", "KAFKA_0_SERVICE_HOST=10.0.0.1", "CHRONIKD_PORT_9092_TCP_ADDR=10.0.0.1")
	must(t, err)
	got := fmt.Sprintln(c.NumPartitions(), c.Setting("log.retention.hours").Text, c.MessageMaxBytes(), c.Listeners(),
		c.Security("SASL_PLAINTEXT").Mechanisms[0].MaxReauth, c.DataDir(), c.ImageVariables())
	if want := "4 3 2 [SASL_PLAINTEXT://:1] 7s ./chronik-data " +
		"[KAFKA_CFG_LOG_RETENTION_HOURS KAFKA_LISTENERS KAFKA_MESSAGE_MAX_BYTES]\n"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	want := []string{
		"environment: ignored settings that chronik does not use: KAFKA_CONTROLLER_LISTENER_NAMES, KAFKA_DATA_DIR, " +
			"KAFKA_HEAP_OPTS, KAFKA_SUPER_USER",
		"environment variable KAFKA_SUPER_USER: super.user is ignored; did you mean super.users?",
	}
	if got := c.Warnings(); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
	for variable, want := range map[string]string{
		"KAFKA_NUM_PARTITIONS=x":           "environment variable KAFKA_NUM_PARTITIONS: num.partitions=x",
		"KAFKA_SECURITY_PROVIDERS=a.B":     "not supported",
		"CHRONIKD_NUM_IO_THREADS=8":        "does not use",
		"KAFKA_SSL_KEY_CREDENTIALS=absent": "absent",
	} {
		if _, err := load("", variable); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", variable, err, want)
		}
	}

	c = config.New()
	defer func(dir string) { imageSecretsDir = dir }(imageSecretsDir)
	imageSecretsDir = t.TempDir()
	must(t, os.WriteFile(filepath.Join(imageSecretsDir, "creds"), []byte("secret\n"), 0o600))
	must(t, Load(c, []string{
		"KAFKA_SSL_KEYSTORE_FILENAME=k.jks", "KAFKA_SSL_KEYSTORE_CREDENTIALS=creds", "KAFKA_TLS_CLIENT_AUTH=required",
	}))
	if s := c.Security("SSL").TLS; s.ClientAuth != "required" ||
		s.Key != (config.Store{Location: filepath.Join(imageSecretsDir, "k.jks"), Password: "secret"}) {
		t.Errorf("the TLS settings are %+v, "+
			"want required client authentication and the key store k.jks in %s with the password \"secret\"",
			s, imageSecretsDir)
	}
}

func TestImageVariableWithAnotherUnit(t *testing.T) {
	c, err := load("", "KAFKA_LOG_RETENTION_DAYS=30")
	must(t, err)
	const want = "environment variable KAFKA_LOG_RETENTION_DAYS: log.retention.days is ignored; did you mean " +
		"log.retention.hours?"
	if got := c.Warnings(); !slices.Contains(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestOrigins(t *testing.T) {
	c := config.New()
	must(t, c.Set("num.partitions", "9", config.Flag, "--set"))
	must(t, Load(c, []string{"PATH=/", "CHRONIKD_NUM_PARTITIONS=7", "CHRONIKD_LOG_DIR=/env", "CHRONIKD_CONFIG=x"},
		"CHRONIKD_CONFIG"))
	must(t, c.LoadProperties("f", []byte("num.partitions=5\nlog.dirs=/file\nnode.id=2\nbroker.id=3\n")))
	if c.NumPartitions() != 9 || c.DataDir() != "/env" || c.NodeID() != 3 {
		t.Errorf("partitions %d, directory %s, node %d", c.NumPartitions(), c.DataDir(), c.NodeID())
	}
	for key, want := range map[string]string{"num.partitions": "9 flag --set",
		"log.dirs": "/env env environment variable CHRONIKD_LOG_DIR",
		"node.id":  "3 file f:4", "fetch.max.bytes": "57671680 default "} {
		value, origin, where, ok := c.Origin(key)
		if got := value + " " + origin.String() + " " + where; !ok || got != want {
			t.Errorf("%s: %q, want %q", key, got, want)
		}
	}
	if _, _, _, ok := c.Origin("nothing"); ok {
		t.Error("an unknown key has an origin")
	}
}

// load returns the configuration of a node that has a properties file and environment variables.
func load(file string, environ ...string) (*config.Config, error) {
	c := config.New()
	if err := errors.Join(c.LoadProperties("f", []byte(file)), Load(c, environ)); err != nil {
		return c, err
	}
	return c, c.Validate()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPlaceholderInVariable(t *testing.T) {
	host, err := os.Hostname()
	must(t, err)
	c, err := load("", "KAFKA_BROKER_RACK={hostname}")
	if want, _, _ := strings.Cut(host, "."); err != nil || c.Rack() != want {
		t.Errorf("the rack is %q, want %q: %v", c.Rack(), want, err)
	}
}
