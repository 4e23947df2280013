package config

import "testing"

func TestBitnamiListenerVariables(t *testing.T) {
	c := New()
	if err := c.LoadEnv([]string{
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
		if got := c.listenerValue(want[0], "", want[1]); got != want[2] {
			t.Errorf("%s of %s is %q, want %q", want[1], want[0], got, want[2])
		}
	}
}
