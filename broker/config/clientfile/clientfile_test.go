package clientfile

import (
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
)

func TestReadClient(t *testing.T) {
	const scram = "org.apache.kafka.common.security.scram.ScramLoginModule required"
	c, err := Read("f",
		[]byte("bootstrap.servers = a:1,b:2\r\nsecurity.protocol=sasl_ssl\nsasl.mechanism=SCRAM-SHA-512\n"+
			"sasl.jaas.config="+scram+" \\\n  username=\"alice\" \\\n  password=\"it's; \\\\\"one\\\\\"\";\n"+
			"ssl.truststore.location=ca.pem\nacks=all\n"))
	if err != nil || c.Bootstrap != "a:1,b:2" || c.TLS == nil || c.TLS.Trust.Location != "ca.pem" ||
		c.Mechanism != config.ScramSHA512 || c.User != "alice" || c.Password != `it's; "one"` || c.SkipHostnameCheck {
		t.Errorf("Read of a SASL_SSL file = %+v, %v; want a:1,b:2, the trust store ca.pem, the host name check, "+
			"and SCRAM-SHA-512 as alice with the unescaped password", c, err)
	}
	if c, err = Read("f",
		[]byte("security.protocol=SSL\nssl.endpoint.identification.algorithm=\n")); err != nil ||
		!c.SkipHostnameCheck ||
		c.Mechanism != "" {
		t.Errorf("Read with an empty identification algorithm = %+v, %v; want no host name check and no mechanism",
			c, err)
	}
	if c, err = Read("f", nil); err != nil || c.TLS != nil || c.Mechanism != "" {
		t.Errorf("an empty file: %+v, %v", c, err)
	}
	c, err = Read("f", []byte("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"+
		"sasl.oauthbearer.token.endpoint.url=https://h/t\n"+
		"sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required "+
		"clientId=\"me\" clientSecret=\"s\" scope=\"x\";\n"))
	if err != nil || c.Token != (Token{URL: "https://h/t", ID: "me", Secret: "s", Scope: "x"}) {
		t.Errorf("Read of an OAUTHBEARER file = %+v, %v; want the token URL https://h/t, ID me, secret s and scope x",
			c, err)
	}
}

// TestReadClientRefuses checks that each error names the place and the fix, and that none includes the password.
func TestReadClientRefuses(t *testing.T) {
	const plain = "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n" +
		"sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required "
	for text, want := range map[string]string{
		"a=b\nsecurity.protocl=SSL": "f:2: security.protocl is unknown; did " +
			"you mean security.protocol?",
		"security.protocol=TLS": "not one of PLAINTEXT, SSL, " +
			"SASL_PLAINTEXT, SASL_SSL",
		"security.protocol=SASL_SSL": "Kafka's default, Kerberos (GSSAPI), is " +
			"not supported",
		"security.protocol=SASL_SSL\nsasl.mechanism=PLAIN": `is missing; write ` +
			`org.apache.kafka.common.security.plain.PlainLoginModule required username="NAME"`,
		plain + `username="a" password="hunter2"`: "ends without a semicolon",
		plain + `password="hunter2";`:             `has no username="NAME"`,
		strings.Replace(plain, "PLAIN\n", "SCRAM-SHA-256\n", 1) +
			`x=y;`: "whose entry begins with org.apache.kafka.common.security.scram.ScramLoginModule required",
		"security.protocol=SSL\nssl.truststore.location=C:\\certs\\ca.pem": "f:2: ssl.truststore.location has an " +
			"unescaped backslash",
		"security.protocol=SSL\nssl.engine.factory.class=com.x.Y": "plug-ins are not supported",
		"security.protocol=SASL_SSL\nsasl.mechanism=OAUTHBEARER":  "token.endpoint.url is missing",
	} {
		if c, err := Read("f", []byte(text)); err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s\n%+v, %v\nwant %s", text, c, err, want)
		}
	}
}
