package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs"
)

// configFor returns the settings of a node in dir, from a file that is not beside it and from flags.
func configFor(t *testing.T, dir, file, lines string, flags ...string) *Config {
	t.Helper()
	c := New()
	if file != "" {
		text := []byte(strings.ReplaceAll(lines, " ", "\n"))
		if err := errors.Join(os.WriteFile(file, text, 0o600), c.LoadProperties(file, text)); err != nil {
			t.Fatal(err)
		}
	}
	for _, pair := range append(flags, "log.dirs="+dir) {
		if err := c.SetPair(pair, Flag, "--set "+pair); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

func mustRecord(t *testing.T, c *Config) {
	t.Helper()
	if err := c.RecordStart(vfs.OS); err != nil {
		t.Fatal(err)
	}
}

// refuseDrops returns the refusal that any drop would cause, or nil.
func refuseDrops(c *Config, dataDir string) error {
	if w := c.CompareWithLastStart(vfs.OS, dataDir); len(w.Drops) > 0 {
		return w.Refuse()
	}
	return nil
}

func TestDroppedSafeguards(t *testing.T) {
	const (
		sasl    = "listeners=SASL_PLAINTEXT://:1"
		mapped  = "listeners=A://:1,B://:2 listener.security.protocol.map=A:SASL_PLAINTEXT,B:"
		archive = "chronik.archive.url=/backup"
	)
	for _, test := range []struct{ before, after, dropped string }{
		{sasl, "", Authentication},
		{sasl, sasl + ",PLAINTEXT://127.0.0.1:2", ""},
		{sasl, "listeners=SASL_SSL://:1", ""},
		{sasl + ",SASL_SSL://:2", sasl + ",SSL://:2", Authentication},
		{sasl + ",PLAINTEXT://:2", "listeners=PLAINTEXT://:2", Authentication},
		{mapped + "SASL_PLAINTEXT", mapped + "PLAINTEXT", Authentication},
		{"listeners=SSL://:1 ssl.client.auth=required", "listeners=SSL://:1", Authentication},
		{"chronik.admin.token.file=/token", "", Authentication},
		{"chronik.admin.token.file=/token", "chronik.admin.listener=", ""},
		{"chronik.peer.tls.cert=/cert", "", Authentication},
		{"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "", Authorizer},
		{archive, "", Backup},
		{archive, archive + " chronik.archive.enable=false", Backup},
		{archive, archive + "2", ""},
		{archive + " chronik.archive.retention.ms=999999999999", archive, Retention},
		{"log.retention.ms=-1", "", Retention},
		{"", "log.retention.hours=167", Retention},
		{"log.retention.hours=1", "log.retention.ms=3600000", ""},
		{"", "log.retention.bytes=1000", Retention},
		{"log.cleanup.policy=compact", "", Retention},
		{"", "log.cleanup.policy=compact", Retention},
		{"offsets.retention.minutes=99999", "", Retention},
		{"", sasl + " " + archive + " log.retention.ms=-1", ""},
	} {
		dir, file := t.TempDir(), filepath.Join(t.TempDir(), "server.properties")
		mustRecord(t, configFor(t, dir, file, test.before))
		err := refuseDrops(configFor(t, dir, file, test.after), dir)
		isRefused := errors.Is(err, ErrDropsSafeguard) && strings.Contains(err.Error(), ConsentKey+"="+test.dropped+",")
		if (test.dropped == "" && err != nil) || (test.dropped != "" && !isRefused) {
			t.Errorf("%q after %q: got the error %v, want a drop of %q", test.after, test.before, err, test.dropped)
		}
		for _, kind := range safeguardKinds {
			err := refuseDrops(configFor(t, dir, file, test.after, ConsentKey+"="+kind), dir)
			if want := test.dropped == "" || kind == test.dropped; (err == nil) != want {
				t.Errorf("%q after %q with a consent to %s: got the error %v", test.after, test.before, kind, err)
			}
		}
	}
}

func TestConsentCountsOnce(t *testing.T) {
	dir := t.TempDir()
	mustRecord(t, configFor(t, dir, "", "", "log.retention.hours=24", ConsentKey+"=retention"))
	err := refuseDrops(configFor(t, dir, "", "", "log.retention.hours=2", ConsentKey+"=retention"), dir)
	if !errors.Is(err, ErrDropsSafeguard) || !strings.Contains(err.Error(), ConsentKey+"=retention:2") {
		t.Errorf("a consent of the previous start gave the error %v, want a refusal that names a new label", err)
	}
	relabeled := configFor(t, dir, "", "", "log.retention.hours=2", ConsentKey+"=retention:2")
	if err := refuseDrops(relabeled, dir); err != nil {
		t.Errorf("a consent with a new label is refused: %v", err)
	}
}

func TestPrintedStartRepeatsSettings(t *testing.T) {
	dir, file := t.TempDir(), filepath.Join(t.TempDir(), "server.properties")
	mustRecord(t, configFor(t, dir, file, "log.retention.ms=-1 ssl.key.password=secret-1", "num.partitions=6",
		"ssl.keystore.password=secret-2", "sasl.oauthbearer.jwks.endpoint.url=https://user:secret-3@localhost/keys",
		ConsentKey+"=backup"))
	text, err := os.ReadFile(filepath.Join(dir, LastStartFile))
	if err != nil || strings.Contains(string(text), "secret-") {
		t.Fatalf("the record is %s with the error %v, want one without secrets", text, err)
	}
	last, err := ReadLastStart(vfs.OS, dir)
	if err != nil {
		t.Fatal(err)
	}
	step, lacksFile := last.ServeCommand(vfs.OS, dir, nil)
	want := "chronik serve --config " + file + " --data-dir " + dir + " --set num.partitions=6"
	if step.Line() != want || lacksFile || !strings.Contains(step.Reason(), "ssl.keystore.password") {
		t.Errorf("the start is %q, want %q and the keys of the secrets", step, want)
	}
	if found := LocateNodeFiles(vfs.OS, dir); found != nil {
		t.Errorf("the tools use the settings in %v, although they lack the secrets", found.Files)
	}
	mustRecord(t, configFor(t, dir, file, "log.retention.ms=-1", "num.partitions=6"))
	if found := LocateNodeFiles(vfs.OS, dir); found == nil || found.NumPartitions() != 6 {
		t.Errorf("the tools find the settings %v, want those of the last start", found)
	}

	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	step, lacksFile = last.ServeCommand(vfs.OS, dir, nil)
	if !lacksFile || !strings.Contains(step.Line(), "--config FILE") || !strings.Contains(step.Reason(), file) {
		t.Errorf("after the file has moved, the start is %q, want a placeholder and the former path", step)
	}
}

func TestCorruptLastStartIsNotUsed(t *testing.T) {
	dir := t.TempDir()
	mustRecord(t, configFor(t, dir, "", ""))
	path := filepath.Join(dir, LastStartFile)
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(text), "604800000", "204800000", 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if last, err := ReadLastStart(vfs.OS, dir); err == nil {
		t.Errorf("a record with a changed limit was read as %+v, want an error", last)
	}
}

func TestStoredLastStartOpens(t *testing.T) {
	err := refuseDrops(New(), "../../test/testdata/upgrade/settings")
	for _, want := range []string{
		"listener PLAINTEXT", "admin endpoint", "peer port", "ACLs", "log.cleanup.policy", "from unlimited",
		"=authentication,authorizer,backup:2,retention", "/opt/config/server.properties", "--set num.partitions=6",
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("a start without settings gave the error %v, want one with %q", err, want)
		}
	}
}
