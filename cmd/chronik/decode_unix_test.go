//go:build unix

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/charmbracelet/x/ansi"
	"github.com/creack/pty"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/client/schemas"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/fakes/fakeregistry"
	"chronik.dev/chronik/test/support/testenv"
)

// corpusTopic returns the corpus in one topic, followed by three records that cannot be decoded and one that can.
func corpusTopic(registry *fakeregistry.Registry) (all []*kgo.Record) {
	for _, r := range registry.Records {
		all = append(all, &kgo.Record{Topic: "t", Key: r.Key, Value: r.Value})
	}
	good := all[0].Value
	for _, value := range [][]byte{good[:20], []byte(`{"plain":1}`), {0, 0, 0, 3, 0xe7}, good} {
		all = append(all, &kgo.Record{Topic: "t", Value: value})
	}
	return all
}

// corpusWarnings matches the explanations of the records of corpusTopic that cannot be decoded.
const corpusWarnings = `^warning: .*t-0 offset 11: .*malformed for Avro .*field note: .*it has 20 bytes, while .*\n` +
	`warning: .*t-0 offset 12: .*plain JSON.*values around it.*\nwarning: .*t-0 offset 13: .*unknown schema ID 999.*\n$`

func createWithRecords(t *testing.T, kafka string, records []*kgo.Record) {
	t.Helper()
	mustRunChronik(t, "topic create --partitions 1 -b "+kafka+" "+records[0].Topic)
	ctx, client, done := connect(t, kafka)
	defer done()
	if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

// runExpecting checks the exit code and the standard error of a command, and returns its output.
func runExpecting(t *testing.T, args string, code int, stderr string) string {
	t.Helper()
	var got strings.Builder
	cmd := exec.Command("chronik", strings.Fields(args)...)
	cmd.Stderr = &got
	out, _ := cmd.Output()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(stderr).MatchString(got.String()) {
		t.Errorf("%s: %v, want %d and %s\n%s", args, cmd.ProcessState, code, stderr, &got)
	}
	return string(out)
}

// checkCorpus compares the JSON of `consume` or `wal dump` with the values of confluent-kafka's deserializers.
func checkCorpus(t *testing.T, args, stderr string) {
	t.Helper()
	var document struct {
		Items []struct {
			schemas.Record
			Dumped *schemas.Record `json:"record"`
		}
	}
	if err := json.Unmarshal([]byte(runExpecting(t, args+" --decode -o json", 0, stderr)), &document); err != nil {
		t.Fatal(err)
	}
	var got []schemas.Record
	for _, item := range document.Items {
		if item.Dumped != nil {
			got = append(got, *item.Dumped)
		} else if !item.DecodedValue.IsZero() {
			got = append(got, item.Record)
		}
	}
	want := fakeregistry.New().Records
	if len(got) < len(want)+4 || !got[len(want)].DecodedValue.Is(schemas.Malformed) {
		t.Fatalf("chronik %s printed the records %+v, want at least %d, with a malformed value at index %d",
			args, got, len(want)+4, len(want))
	}
	for i, r := range want {
		if key, value := got[i].DecodedKey.JSON, got[i].DecodedValue.JSON; !fakeregistry.EqualJSON(key, r.KeyJSON) ||
			!fakeregistry.EqualJSON(value, r.ValueJSON) {
			t.Errorf("%s: got %s and %s, want %s and %s", args, key, value, r.KeyJSON, r.ValueJSON)
		}
	}
}

func TestDecodeInConsume(t *testing.T) {
	registry := fakeregistry.New()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "b" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		registry.ServeHTTP(w, r)
	}))
	defer server.Close()
	_, kafka, _, dir, kill := startNode(t)
	createWithRecords(t, kafka, corpusTopic(registry))
	const read = "consume t --from-beginning --until-end"
	consume := read + " --brokers PLAINTEXT://" + kafka
	raw := runExpecting(t, consume, 0, "^$")
	if runExpecting(t, consume+" --decode", exit.NotFound, "no topic _schemas") != raw ||
		runExpecting(t, consume+" --decode --schema-registry "+server.URL, exit.Denied, "HTTP 401") != raw {
		t.Error("without schemas, the bytes are not printed")
	}
	runExpecting(t, consume+" --schema-topic x", exit.Usage, "needs --decode")

	t.Chdir(t.TempDir())
	t.Setenv("CHRONIKD_CONTEXTS_FILE", "contexts.yaml")
	file := "metadata.broker.list=PLAINTEXT://" + kafka + "\nbasic.auth.user.info=a:b\n"
	for name, text := range map[string]string{
		"without-url": file, "with-url": file + "schema.registry.url=" + server.URL, "unused": file + "sasl.username=a",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	runExpecting(t, read+" --command-config unused", 0, "^warning: unused:3: sasl.username has no effect.*\n$")
	mustRunChronik(t, "context set c --command-config without-url --schema-registry "+server.URL)
	checkCorpus(t, read+" --context c", corpusWarnings)
	checkCorpus(t, read+" --command-config with-url", corpusWarnings)
	createWithRecords(t, kafka, registry.TopicRecords())
	checkCorpus(t, consume, corpusWarnings)
	for filter, want := range map[string]string{"--key user-1": "3,", `--value "city":"city-1"`: "3,4,5,"} {
		if got := runExpecting(t, consume+" --decode --format %o, "+filter, 0, corpusWarnings); got != want {
			t.Errorf("consume %s printed the offsets %s, want %s", filter, got, want)
		}
	}
	shown, err := onSilentTerminal(t, strings.Fields(consume+" --decode")...).finish()
	if err != nil || strings.ContainsAny(shown, "\x1b\u009b\u202e\x00") || !strings.Contains(shown, `"state":"PAID"`) {
		t.Errorf("on a terminal: %v, %q", err, shown)
	}

	mustRunChronik(t, "topic create copy --partitions 1 -b "+kafka)
	produce := exec.Command("chronik", "produce", "copy", "--format", "json", "-b", kafka)
	produce.Stdin = strings.NewReader(mustRunChronik(t, consume+" --decode --format json"))
	out, err := produce.CombinedOutput()
	if err != nil || mustRunChronik(t, "consume copy --until-end -b "+kafka) != raw {
		t.Errorf("the copy differs: %v, %s", err, out)
	}
	kill()
	checkCorpus(t, "wal dump --topic t "+dir, "the topic _schemas does not have it")
	checkCorpus(t, "wal dump --topic t --context c "+dir, "the schema registry at .* does not have it")
}

// writeKafkaLog writes records as a partition in a log directory of Apache Kafka, and returns the segment.
func writeKafkaLog(t *testing.T, dir string, records []*kgo.Record) string {
	t.Helper()
	var log []byte
	for offset, r := range records {
		b := batch.NewBuilder(batch.None)
		b.Append(1, r.Key, r.Value, nil)
		raw, err := b.Bytes(int64(offset), 0, -1, -1, -1)
		if err != nil {
			t.Fatal(err)
		}
		log = append(log, raw...)
	}
	segment := filepath.Join(dir, records[0].Topic+"-0", "00000000000000000000.log")
	if err := errors.Join(os.Mkdir(filepath.Dir(segment), 0o700), os.WriteFile(segment, log, 0o600),
		os.WriteFile(filepath.Join(dir, "meta.properties"), []byte("version=0\nbroker.id=1\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	return segment
}

func TestDecodeOnTheDiskOfKafka(t *testing.T) {
	registry := fakeregistry.New()
	dir, other := t.TempDir(), t.TempDir()
	dump := "wal dump --records " + writeKafkaLog(t, dir, corpusTopic(registry))
	runExpecting(t, dump+" --decode --key user-1", exit.NotFound, "^warning: .*pass --schema-log.*\n$")
	writeKafkaLog(t, other, registry.TopicRecords())
	checkCorpus(t, dump+" --schema-log "+other, corpusWarnings)
	segment := writeKafkaLog(t, dir, registry.TopicRecords())
	checkCorpus(t, dump, corpusWarnings)
	if out := mustRunChronik(t, dump+" -o json"); strings.Contains(out, "decoded") {
		t.Errorf("without --decode: %s", out)
	}
	out := runExpecting(t, dump+" --decode --key user-1", 0, "^$")
	if !strings.Contains(out, `key="user-1" value={"order_id":`) || strings.ContainsAny(out, "\x1b\u009b\u202e") {
		t.Errorf("wal dump --decode --key user-1 printed %q, want the decoded key and value, and no control characters",
			out)
	}
	runExpecting(t, dump+" --decode --redact", exit.Usage, "redact")
	log, err := os.ReadFile(segment)
	damaged := bytes.Replace(log, []byte("NOOP"), []byte("OOPS"), 1)
	if err := errors.Join(err, os.WriteFile(segment, damaged, 0o600)); err != nil {
		t.Fatal(err)
	}
	checkCorpus(t, dump, "unknown schema ID 999: the topic _schemas .* is damaged")
}

func TestDecodeInTop(t *testing.T) {
	skipLongTest(t)
	registry := fakeregistry.New()
	released := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-released:
			registry.ServeHTTP(w, r)
		case <-r.Context().Done():
		}
	}))
	defer server.Close()
	_, kafka, _, _, _ := startNode(t)
	createWithRecords(t, kafka, corpusTopic(registry))
	urls := strings.Repeat(server.URL+",", 20) // each has its own timeout, so the lookup outlasts a slow machine
	s := onSilentTerminal(t, "top", "-b", kafka, "--screen", "topics", "--schema-registry", urls)
	t.Cleanup(func() {
		_ = s.cmd.Process.Kill()
		if shown, _ := s.finish(); t.Failed() || strings.ContainsAny(shown, "\u009b\u202e") {
			t.Errorf("the terminal has got:\n%s", ansi.Strip(shown))
		}
	})
	if err := pty.Setsize(s.master, &pty.Winsize{Rows: 100, Cols: 250}); err != nil {
		t.Fatal(err)
	}
	screen := s.watchScreen(t)
	expect := func(want string) (match []string) {
		t.Helper()
		testenv.Eventually(t, want, func() bool {
			match = regexp.MustCompile(want).FindStringSubmatch(screen())
			return match != nil
		})
		return match
	}
	press := func(keys, want string) []string {
		t.Helper()
		fmt.Fprint(s.master, keys)
		return expect(want)
	}
	expect(`▸ t `)
	press("\r", `▸ +0 `)
	press("\r", `(?s)waiting for the schema registry.* 0x0000`)
	press("g", `▸ +0 .*0x0000`)
	close(released)
	expect(`(?s)"user-0".*\(malformed\).*\(not framed\).*\(unknown schema\)`)
	for i, r := range registry.Records {
		// The title of the complete value is followed by a whole object or string.
		value := press("\r", `VALUE[^\n]* schema \d+(?: \(\S+\))?\s*\n( \{\s(?s:.*?)\n \}| ".*")`)[1]
		if !fakeregistry.EqualJSON([]byte(value), r.ValueJSON) {
			t.Errorf("got %s, want %s", value, r.ValueJSON)
		}
		press("x", `00000000  00 00`)
		press("\x7f", "RECORDS")
		press("j", fmt.Sprintf(`▸ +%d `, i+1))
	}
	press("\r", `Not decoded: malformed for Avro .*field note.*values around it`)
	press("y", `--decode --schema-registry\s+http`)
	press("\x7f", "RECORDS")
	press("/", "search")
	press(`"city":"city-1"`+"\r", "done: 3 found")
}

func TestTopSuggestsTheACLThatReadsSchemas(t *testing.T) {
	skipLongTest(t)
	n := serveOn(t, t.TempDir()+"/data", "allow.everyone.if.no.acl.found=true",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer")
	createWithRecords(t, n.kafka, corpusTopic(fakeregistry.New()))
	// With an ACL for another user, the topic is no longer open to everyone.
	mustRunChronik(t, "acl allow registry read topic:_schemas --yes -b "+n.kafka)
	s := onSilentTerminal(t, "top", "-b", n.kafka, "--screen", "topics")
	t.Cleanup(func() {
		_ = s.cmd.Process.Kill()
		_, _ = s.finish()
	})
	screen := s.watchScreen(t)
	testenv.Eventually(t, "the topics", func() bool { return strings.Contains(screen(), "▸ t ") })
	fmt.Fprint(s.master, "r")
	var match []string
	testenv.Eventually(t, "the advice", func() bool {
		match = regexp.MustCompile(`(\w+)\s+topic:_schemas`).FindStringSubmatch(screen())
		return match != nil
	})
	if match[1] != "read" {
		t.Errorf("top suggests an ACL for %s", match[0])
	}
}

// contextRecords returns a registry's topic with one ID in two contexts, and a topic of the second context. Its keys
// are numbers that look like frames, and its last value is malformed.
func contextRecords() (registered, payments []*kgo.Record) {
	for subject, field := range map[string]string{"refunds-key": "refunded", ":.eu:payments-value": "paid"} {
		schema := fmt.Sprintf(`{"type":"record","name":%q,"fields":[{"name":%[1]q,"type":"long"}]}`, field)
		registered = append(registered, &kgo.Record{
			Topic: "_schemas", Key: []byte(`{"keytype":"SCHEMA"}`),
			Value: fmt.Appendf(nil, `{"subject":%q,"version":1,"id":1,"schema":%q}`, subject, schema),
		})
	}
	for _, value := range [][]byte{{0, 0, 0, 0, 1, 14}, {0, 0, 0, 0, 1}} {
		key := []byte{0, 0, 0, 0, 1, 128, 128, 1}
		payments = append(payments, &kgo.Record{Topic: "payments", Key: key, Value: value})
	}
	return registered, payments
}

func TestDecodeInTheContextOfTheTopic(t *testing.T) {
	_, kafka, _, _, _ := startNode(t)
	registered, payments := contextRecords()
	createWithRecords(t, kafka, registered)
	createWithRecords(t, kafka, payments)
	out := runExpecting(t, "consume payments --from-beginning --until-end --decode -o ndjson -b "+kafka, 0,
		`^warning: .*offset 1: the value .*while Avro schema 1 \(paid\) decodes 1 of.*\n$`)
	if !strings.Contains(out, `{"paid":7}`) || strings.Contains(out, "refunded") {
		t.Errorf("consume --decode printed %s, want the field paid and no field refunded", out)
	}
	dir := t.TempDir()
	writeKafkaLog(t, dir, registered)
	out = runExpecting(t, "wal dump --decode "+writeKafkaLog(t, dir, payments[:1]), 0, "^$")
	if !strings.Contains(out, `{"paid":7}`) || strings.Contains(out, "refunded") {
		t.Errorf("wal dump: got %s", out)
	}
}
