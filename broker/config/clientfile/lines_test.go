package clientfile

import (
	"crypto/tls"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/config"
)

const kcatFile = `metadata.broker.list=SASL_SSL://a:1, b,
security.protocol=sasl_ssl
sasl.mechanisms=PLAIN
sasl.username=CORP\user
sasl.password=p#=\t\
ssl.ca.location=C:\users\ca.pem
ssl.certificate.location=c.pem
ssl.key.location=k.pem
ssl.key.password=a\b
ssl.endpoint.identification.algorithm=none
schema.registry.url=https://me@example.org:a/b:c@d%2B@Registry:8081/api/
`

func mustReadClient(t *testing.T, text string) *Settings {
	t.Helper()
	c, err := Read("f", []byte(text))
	if err != nil {
		t.Fatalf("reading the client file %q: %v", text, err)
	}
	return c
}

func TestClientFileOfKcat(t *testing.T) {
	c := mustReadClient(t, kcatFile)
	got := []any{
		c.Bootstrap, c.User, c.Password, c.TLS.Trust.Location, c.TLS.Key, c.TLS.KeyPassword, c.SkipHostnameCheck,
		c.Registry.URLs, c.Registry.User, c.Registry.Password, len(c.Warnings),
	}
	want := []any{
		"a:1,b:9092", `CORP\user`, `p#=\t\`, `C:\users\ca.pem`,
		config.Store{KeyFile: "k.pem", CertificateFile: "c.pem"},
		`a\b`, true, []string{"https://registry:8081/api"}, "me@example.org", "a/b:c@d+", 0,
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for name, text := range map[string]string{
		"BOM and CRLF":     "\ufeff" + strings.ReplaceAll(kcatFile, "\n", "\r\n"),
		"CR":               strings.ReplaceAll(kcatFile, "\n", "\r"),
		"white space":      strings.ReplaceAll(kcatFile, "\n", " \t\n  "),
		"UTF-16":           "\xff\xfe" + strings.Join(strings.Split(kcatFile, ""), "\x00") + "\x00",
		"no final newline": strings.TrimSpace(kcatFile),
	} {
		if saved := mustReadClient(t, text); !reflect.DeepEqual(saved, c) {
			t.Errorf("%s: the file is read as %+v, want %+v", name, saved, c)
		}
	}
}

func TestClientFileWithProviders(t *testing.T) {
	const providerPackage = "org.apache.kafka.common.config.provider."
	t.Chdir(t.TempDir())
	t.Setenv("BROKER", "SASL_SSL://a:1")
	for name, text := range map[string]string{"secrets": "user=alice", "password": "hunter2\n"} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c := mustReadClient(t, strings.ReplaceAll(`config.providers=env,file,dir
config.providers.env.class=@EnvVarConfigProvider
config.providers.file.class=@FileConfigProvider
config.providers.dir.class=@DirectoryConfigProvider
bootstrap.servers=${env:BROKER}
sasl.mechanism=PLAIN
sasl.jaas.config=x.PlainLoginModule required username="${file:secrets:user}";
sasl.password=${dir:.:password}
group.id=${env:UNSET}
basic.auth.user.info=${env:UNSET}`, "@", providerPackage))
	if c.Bootstrap != "a:1" || c.TLS == nil || c.User != "alice" || c.Password != "hunter2" || c.RegistryErr == nil ||
		!strings.Contains(c.RegistryErr.Error(), "f:10: basic.auth.user.info cannot be resolved") {
		t.Errorf("the resolved settings are %+v, "+
			"want a:1, TLS, alice with hunter2, and a registry error about basic.auth.user.info in line 10", c)
	}
}

func TestClientFileWarnsOnlyAboutHarmlessKeys(t *testing.T) {
	const tls = "security.protocol=SSL\n"
	for _, text := range []string{
		tls + "ssl.client.auth=required",
		tls + "sasl.enabled.mechanisms=PLAIN",
		tls + "security.inter.broker.protocol=SSL",
		tls + "sasl.server.callback.handler.class=a.B",
		tls + "ssl.vendor.hardware.acceleration=true",
		tls + "security.protocl=SSL",
		tls + "rest.ssl.keystore.location=a",
		"bootstrap.servers=a:1\nconfluent.monitoring.interceptor.security.protocol=SSL",
	} {
		if c := mustReadClient(t, text); len(c.Warnings) != 1 || !strings.HasPrefix(c.Warnings[0], "f:2: ") {
			t.Errorf("reading %q gives the warnings %q, want one about line 2", text, c.Warnings)
		}
	}
	for _, text := range []string{
		"security.protocl=SSL", "spring.kafka.security.protocol=SSL", tls + "ssl.keystore.locaton=a",
		tls + "SSL_KEYSTORE_LOCATION=a", tls + "ssl.truststore.path=a",
	} {
		if _, err := Read("f", []byte(text)); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}

// The expected suites are those that `openssl ciphers LIST` prints, as far as Go supports them.
func TestCipherListsOfOpenSSL(t *testing.T) {
	const rsa128, rsa256 = "ECDHE-RSA-AES128-GCM-SHA256", "ECDHE-RSA-AES256-GCM-SHA384"
	for list, want := range map[string]string{
		rsa256 + ":" + rsa128:                    rsa256 + " " + rsa128,
		rsa128 + ", DHE-RSA-AES128-GCM-SHA256":   rsa128,
		"ECDHE+AESGCM:!ECDSA:!aNULL":             rsa256 + " " + rsa128,
		"!AES256:HIGH:-ALL:aRSA+AESGCM:+AES":     rsa128,
		"DEFAULT@SECLEVEL=2:!AES:!aECDSA":        "ECDHE-RSA-CHACHA20-POLY1305",
		"TLS_AES_128_GCM_SHA256:" + rsa128 + ":": rsa128,
		"AES256-SHA":                             "",
	} {
		h, err := mustReadClient(t, "security.protocol=SSL\nssl.cipher.suites="+list).TLS.Handshake()
		var got []string
		for _, suite := range openSSLSuites {
			if slices.Contains(h.CipherSuites, suite.id) {
				got = append(got, strings.Fields(suite.words)[0])
			}
		}
		allowsTLS12 := h.MinVersion == tls.VersionTLS12
		if err != nil || strings.Join(got, " ") != want || h.MaxVersion != tls.VersionTLS13 ||
			allowsTLS12 != (want != "") {
			t.Errorf("the cipher list %s gives the suites %q in %+v, %v; "+
				"want %q, TLS 1.3, and TLS 1.2 only if there is a suite", list, got, h, err, want)
		}
	}
	const forJava = "security.protocol=SSL\nssl.cipher.suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
	if h, err := mustReadClient(t, forJava).TLS.Handshake(); err != nil || h.MaxVersion != tls.VersionTLS12 {
		t.Errorf("a list for Java: got %+v, %v", h, err)
	}
}

// TestClientFileIgnoresNoDecisiveKey checks that each key is named with its line, in an error or in a warning.
func TestClientFileIgnoresNoDecisiveKey(t *testing.T) {
	const sasl = "security.protocol=SASL_SSL\nsasl.mechanism="
	for _, c := range [][2]string{
		{"bootstrap.servers=a:1\nmetadata.broker.list=b:1", "f:2: metadata.broker.list contradicts bootstrap.servers"},
		{"bootstrap.server=a:1", `f:1: "bootstrap.server" would have no effect`},
		{"export KAFKA_BOOTSTRAP_SERVERS=a:1", `f:1: "KAFKA_BOOTSTRAP_SERVERS"`},
		{"spring.kafka.bootstrap-servers=a:1", "f:1: "},
		{"a=b\n\ufeffbootstrap.servers=a:1", "f:2: "},
		{"bootstrap.servers\u00a0a:1", "f:1: "},
		{`{"bootstrap.servers": "a:1"}`, "f:1: "},
		{"zookeeper.connect=a:1", "f:1: "},
		{"consumer.sasl.password=hunter2", "f:1: "},
		{`bootstrap.servers="a:1"`, "f:1: bootstrap.servers is not a list"},
		{"bootstrap.servers=a:1 # prod", "f:1: bootstrap.servers is not a list"},
		{"bootstrap.servers=${env:A}", "f:1: bootstrap.servers cannot be resolved"},
		{"bootstrap.servers=SSL://a:1\nsecurity.protocol=PLAINTEXT", "f:1: bootstrap.servers has an address with SSL"},
		{"sasl.username=a", "f:1: sasl.username has no effect without SASL"},
		{"ssl.keystore.location=a", "f:1: ssl.keystore.location has no effect without TLS"},
		{"security.protocol=SSL\nssl.key.location=a", "f:2: ssl.key.location has no certificate"},
		{"security.protocol=SSL\nenable.ssl.certificate.verification=false", "f:2: "},
		{"ssl.crl.location=a", "f:1: ssl.crl.location is not supported"},
		{`ssl.key.password=\uhunter2`, "line 1: "},
		{sasl + "PLAIN\nsasl.password=hunter2\nsasl.jaas.config=x.PlainLoginModule required password=b;", "f:3: "},
		{sasl + "PLAIN\nsasl.password=hunter2", "f:3: sasl.password has no user"},
		{sasl + "AWS_MSK_IAM\nsasl.jaas.config=x.IAMLoginModule required awsRoleAccessKeyId=a;", "f:3: "},
		{sasl + "AWS_MSK_IAM\nsasl.jaas.config=x.IAMLoginModule required awsRoleArn=a awsProfileName=b;", "f:3: "},
		{sasl + "OAUTHBEARER\nsasl.oauthbearer.extensions=a\nsasl.oauthbearer.token.endpoint.url=file:///t", "f:3: "},
	} {
		var got string
		switch client, err := Read("f", []byte(c[0])); {
		case err != nil:
			got = err.Error()
		case client.BootstrapErr != nil:
			got = client.BootstrapErr.Error()
		default:
			got = strings.Join(client.Warnings, "\n")
		}
		if !strings.Contains(got, c[1]) || strings.Contains(got, "hunter2") {
			t.Errorf("%q: got %q, want %q", c[0], got, c[1])
		}
	}
	// The file of a Connect worker also has the settings of its other clients.
	worker := "bootstrap.servers=a:1\nproducer.bootstrap.servers=b:1\nlisteners.https.ssl.keystore.location=k"
	if c := mustReadClient(t, worker); c.Bootstrap != "a:1" {
		t.Errorf("the bootstrap address in a worker's file is %q, want a:1", c.Bootstrap)
	}
}
