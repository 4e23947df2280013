package serverlog

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"unicode/utf16"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect/diagcode"
	"chronik.dev/chronik/walinspect/kafka/forecast"
)

func readFile(t testing.TB, name string) string {
	t.Helper()
	data, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// recorded returns a log that Apache Kafka has written: 3.9.1 for zkdown and downgrade, and 4.3.1 for the others. The
// paths were replaced, and the lines about the JVM's environment were removed.
func recorded(t testing.TB, name string) string {
	t.Helper()
	r, err := gzip.NewReader(strings.NewReader(readFile(t, "testdata/"+name+".log.gz")))
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func read(t testing.TB, text string) *Log {
	t.Helper()
	l, err := Read(strings.NewReader(text), "server.log")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// before returns the lines before the first one with a phrase.
func before(text, phrase string) string {
	text, _, _ = strings.Cut(text, phrase)
	return text[:strings.LastIndex(text, "\n")+1]
}

func mapLines(text string, change func(string) string) string {
	var b strings.Builder
	for l := range strings.Lines(text) {
		b.WriteString(change(strings.TrimSuffix(l, "\n")) + "\n")
	}
	return b.String()
}

func prefixed(prefix, text string) string {
	return mapLines(text, func(l string) string { return prefix + l })
}

// logged returns a message of a time after all recorded logs.
func logged(minute int, message string) string {
	return fmt.Sprintf("[2030-01-01 00:%02d:00,000] %s\n", minute, message)
}

const (
	exiting = "ERROR Exiting Kafka due to fatal exception (kafka.Kafka$)\n"
	noSpace = "ERROR Error while appending records to a-0 in dir /data (kafka.server.LogDirFailureChannel)\n" +
		"java.io.IOException: No space left on device"
)

func TestCauses(t *testing.T) {
	good, port := recorded(t, "good"), recorded(t, "port")
	running, starting := before(good, "SIGTERM"), before(good, "Waiting for the broker to be unfenced")
	waiting := before(recorded(t, "noquorum"), " ERROR ")
	dns := logged(0, "WARN Error connecting to node b\njava.net.UnknownHostException: b")
	signal := logged(0, "INFO Terminating process due to signal SIGTERM")
	for name, c := range map[string]struct{ log, want string }{
		"port":       {port, "port-in-use exits"},
		"checkpoint": {recorded(t, "checkpoint"), "damaged exits"},
		"downgrade":  {recorded(t, "downgrade"), "kafka-version exits"},
		"JAAS":       {recorded(t, "jaas"), "jaas exits"},
		"key store":  {recorded(t, "keystore"), "tls-store exits"},
		"lost+found": {recorded(t, "lostfound"), "foreign-directory exits"},
		"voters":     {recorded(t, "voters"), "quorum-settings exits"},
		"ZooKeeper":  {recorded(t, "zkdown"), "zookeeper-unreachable exits"},
		"quorum":     {recorded(t, "noquorum"), "quorum-unreachable exits"},

		"hanging":            {waiting, "quorum-unreachable hangs"},
		"joined late":        {waiting + "INFO Successfully registered broker 1", "log-ends unknown"},
		"good after failure": {port + good, "stopped unknown"},
		"failure after good": {good + port, "port-in-use exits"},
		"two failures":       {port + recorded(t, "jaas"), "jaas exits"},
		"crash loop":         {port + starting, "port-in-use unknown"},
		"old failure":        {port + good + starting, "log-ends unknown"},
		"JVM after failure":  {port + "Unrecognized VM option 'x'\n", "jvm-option exits"},
		"JVM after good":     {good + "Error: Could not find or load main class x\n", "installation exits"},
		"killed at start":    {starting, "log-ends unknown"},
		"killed later":       {running, "log-ends unknown"},
		"killed by Docker":   {prefixed("k | ", running) + "k exited with code 137", "killed exits"},
		"probe":              {starting + signal, "start-interrupted exits"},
		"probe and DNS":      {starting + dns + signal, "dns exits"},
		"directory offline":  {running + logged(0, noSpace) + logged(59, "INFO x"), "disk-full loses"},
		"directory fatal":    {running + logged(0, noSpace) + "ERROR Shutdown broker because x", "disk-full exits"},
		"recent warning":     {running + dns + logged(1, "INFO x"), "dns unknown"},
		"old warning":        {running + dns + logged(59, "INFO x"), "log-ends unknown"},
		"one retry":          {running + "WARN Connection to node 2 could not be established", "log-ends unknown"},
		"shutdown noise":     {running + signal + dns, "stopped unknown"},
		"name of a group":    {running + "INFO group Exiting Kafka: Map failed", "log-ends unknown"},
		"environment":        {"KAFKA_OPTS=-Dx=java.lang.OutOfMemoryError\n+ echo Map failed kafka\nkafka", "log-ends unknown"},
		"unknown":            {starting + dns + exiting + "a.b.OddException: x", "unknown-error exits"},
		"unknown, not fatal": {running + "ERROR odd", "unknown-error unknown"},
		"script":             {"===> User\ncp: cannot stat 'a'\ndone", "unknown-error unknown"},
		"silent restart":     {port + logged(0, "WARN odd"), "port-in-use unknown"},
		"wrapped":            {"> " + exiting + "> java.io.IOException: No space\n> left on device", "disk-full exits"},
		"empty":              {"\n", "empty-log unknown"},
		"foreign":            {"GET /index.html 200", "not-kafka-log unknown"},
		"foreign error":      {"nginx: open() failed: Permission denied", "denied unknown"},
		"root cause first":   {starting + noSpace + "\n" + exiting + "a.b.OddException", "disk-full exits"},
		"root cause last": {
			starting + exiting + "a.b.OddException\nWARN x\njava.io.IOException: Too many open files",
			"too-many-files exits",
		},
		"no INFO": {
			logged(0, exiting+"java.io.IOException: Map failed") + logged(1, exiting+"a.b.OddException"),
			"unknown-error exits",
		},
		"other containers": {
			prefixed("k1 | ", port) + prefixed("k2 | ", good) + "db | FATAL Too many open files", "port-in-use exits",
		},
		"truncated gzip": {strings.TrimRight(readFile(t, "testdata/port.log.gz"), "\x00"), "port-in-use unknown"},
	} {
		d := read(t, c.log).Diagnose(vfs.OS)
		p := d.Problems[0]
		isUndecided := strings.Contains(c.want, "unknown")
		got := string(p.Code) + " " + string(p.Outcome)
		if got != c.want || (d.Verdict == finding.Ambiguous) != isUndecided {
			t.Errorf("%s: %s (%s), want %s; evidence: %q", name, got, d.Verdict, c.want, p.Evidence)
		}
	}
}

func TestFormats(t *testing.T) {
	text := recorded(t, "jaas") + recorded(t, "port")
	header := regexp.MustCompile(`(?m)^\[(\S+ \S+),\d+\] (\w+) (.*) \(\S+\.(\S+)\)$`)
	var wide []byte
	for _, unit := range utf16.Encode([]rune("\uFEFF" + strings.ReplaceAll(text, "\n", "\r\n"))) {
		wide = binary.LittleEndian.AppendUint16(wide, unit)
	}
	const root = "java.net.BindException: Address already in use"
	logs := map[string]string{
		"Strimzi":    header.ReplaceAllString(text, "$1 $2 [main] $4:72 - $3"),
		"Confluent":  header.ReplaceAllString(text, "[$2] $1,000 [main] $4 run - $3"),
		"PowerShell": string(wide),
		"gzip":       readFile(t, "testdata/port.log.gz"),
		"long line":  strings.Repeat("x", 3*maxLineBytes+9) + text,
		"Docker": mapLines(text, func(l string) string {
			object, _ := json.Marshal(map[string]string{"log": l + "\n", "stream": "stdout"})
			return string(object)
		}),
		"JsonLayout": `{"level":"ERROR","message":"Exiting Kafka","thrown":{"name":"a.KafkaException","cause":` +
			`{"name":"java.net.BindException","message":"Address already in use"}}}`,
		"ECS":      `{"log.level":"ERROR","message":"Exiting Kafka","error.stack_trace":"` + root + `\n\tat a"}`,
		"Logstash": `{"level":"ERROR","message":"Exiting Kafka","exception":{"stacktrace":"` + root + `"}}`,
	}
	for _, prefix := range []string{
		"\x1b[36mkafka-1  |\x1b[0m ", "2030-01-01T00:00:00.123456789Z stdout F ", "2030-01-01 00:00:00 k  | ",
		"[pod/kafka-0/kafka] 2030-01-01T00:00:00.1+01:00 ", "Jan  1 00:00:00 host kafka-server-start.sh[12]: ",
		"2030-01-01T00:00:00+0000 host java[12]: ", "kafka-server-start.sh[12]: ",
	} {
		logs[prefix] = prefixed(prefix, text)
	}
	for name, log := range logs {
		if p := read(t, log).Diagnose(vfs.OS).Problems[0]; p.KafkaError != root || p.Outcome != forecast.Exits {
			t.Errorf("in the format %q, the first problem is %+v, want Kafka to exit with %q", name, p, root)
		}
	}
	if p := read(t, strings.ReplaceAll(text, "\n", " ")).Diagnose(vfs.OS).Problems[0]; p.Code != "port-in-use" {
		t.Errorf("without line breaks: %+v", p)
	}
}

func TestCatalogue(t *testing.T) {
	found := map[*rule]bool{}
	for l := range strings.Lines(readFile(t, "testdata/errors.txt")) {
		code, log, _ := strings.Cut(strings.ReplaceAll(l, `\n`, "\n"), " ")
		if code == "#" {
			continue
		}
		_, causes := read(t, log).summarize()
		found[causes[0].rule] = true
		if got := causes[0].rule.code; string(got) != code {
			t.Errorf("%s, want %s: %s", got, code, log)
		}
	}
	manual := ""
	for _, page := range []string{"server-log", "doctor", "kraft"} {
		manual += readFile(t, "../../../docs/kafka-rescue/"+page+".md")
	}
	destructive := regexp.MustCompile(`(?i)\b(rm|delete|remove|wipe|empty|unclean|format [a-z-]+)\b`)
	for _, r := range catalogue {
		if !found[r] {
			t.Errorf("%s has no example: %s", r.code, r.diagnosis)
		}
		if !strings.Contains(manual, "`"+string(r.code)+"`") {
			t.Errorf("%s is not in the manual", r.code)
		}
		if destructive.MatchString(r.remedy + " " + r.fallback) {
			t.Errorf("%s: the remedy may discard data: %s", r.code, r.remedy+r.fallback)
		}
	}
}

// The table has the errors without their stack traces, so a NullPointerException says nothing there.
func TestErrorsOfDamagedNodesAreKnown(t *testing.T) {
	table := readFile(t, "../../../test/rescue/testdata/kafka.txt")
	for _, found := range regexp.MustCompile(`(?m)^  \S+ exits \| (.*)`).FindAllStringSubmatch(table, -1) {
		_, causes := read(t, "ERROR "+strings.Replace(found[1], " <- ", "\nkafka.", 1)).summarize()
		if !causes[0].rule.isKnown() && !strings.Contains(found[1], "NullPointerException") {
			t.Errorf("unknown: %s", found[1])
		}
	}
}

func TestNextNamesTheDirectories(t *testing.T) {
	const flag = " --log server.log"
	for log, want := range map[string]string{
		recorded(t, "lostfound"): "/srv/kafka/data",
		noSpace:                  "/data",
		"log.dirs = /a,/b\nmetadata.log.dir = /m\n" + noSpace:                "/a /b /m",
		"ERROR Shutdown broker because all log dirs in /a, /b have failed":   "/a /b",
		"ERROR Invalid cluster.id in: /a/data-0/b/meta.properties. Expected": "/a/data-0/b",
		"ERROR /a/data-0/b/t-1/00000000000000000000.log: Permission denied":  "/a/data-0/b",
		"ERROR No readable meta.properties files found.":                     "DIR",
		"log.dirs = --bundle=x,/a;$(b)\n" + noSpace:                          "-- --bundle=x '/a;$(b)'",
	} {
		if got := read(t, log).Diagnose(vfs.OS).Next.Line(); !strings.Contains(got, flag) ||
			strings.Replace(got, flag, "", 1) != "chronik doctor "+want {
			t.Errorf("%s, want the arguments %s", got, want)
		}
	}
}

func TestSecretsAreMasked(t *testing.T) {
	for _, text := range []string{
		`password="a\" hunter2";`, `user_admin = hunter2`, `{"clientSecret": "hunter2"}`, `https://a:hunter2@b/`,
		`PlainLoginModule required x hunter2`, `Invalid value hunter2 for configuration ssl.key.password: x`,
		`Value not specified for key 'hunter2' in JAAS config`, `Line 3: expected [option key], found [hunter2]`,
		"-----BEGIN PRIVATE KEY-----\nhunter2", `keytool -storepass hunter2`, `SCRAM-SHA-256=[password=hunter2]`,
	} {
		for _, log := range []string{exiting + "a.OddException: " + text, "ERROR Kafka " + text} {
			out, _ := json.Marshal(read(t, log).Diagnose(vfs.OS))
			if bytes.Contains(out, []byte("hunter2")) || !bytes.Contains(out, []byte("[hidden]")) {
				t.Errorf("the diagnosis of a log with %q is %s, want [hidden] in place of the secret", text, out)
			}
		}
	}
}

func TestRemovalsAreStated(t *testing.T) {
	for message, want := range map[string]string{
		"[Log partition=a-0, dir=/d] Deleting segment x due to log retention time 1ms breach":                "retention",
		"[Log partition=a-0, dir=/d] Incremented log start offset to 5 due to client delete records request": "request",
		"Log for partition a-0 is renamed to /d/a-0.1-delete and is scheduled for deletion":                  "reassignment",
	} {
		d := read(t, logged(0, "INFO "+message)+recorded(t, "good")).Diagnose(vfs.OS)
		if !strings.Contains(d.Diagnosis, want+" removed records of a-0") {
			t.Errorf("the diagnosis of %q is %q, want it to say that %s removed records of a-0",
				message, d.Diagnosis, want)
		}
	}
}

func TestCauseIsListedOnce(t *testing.T) {
	log := "INFO Sent auto-creation request for Set(__consumer_offsets)\n" +
		"ERROR org.apache.kafka.common.errors.InvalidReplicationFactorException: x\n"
	if d := read(t, log).Diagnose(vfs.OS); len(d.Problems) != 1 {
		t.Errorf("Diagnose found the problems %+v, want one", d.Problems)
	}
}

// TestCausesAmongFiles ranks the causes of a log together with one in the files.
func TestCausesAmongFiles(t *testing.T) {
	manual := advice.Manual("act")
	damaged := forecast.Cause{Code: "files", Outcome: forecast.Exits, Fix: &forecast.Fix{}}
	losing := forecast.Cause{Code: "files", Outcome: forecast.Loses, Fix: &forecast.Fix{}}
	lost := forecast.Cause{Code: "files", Outcome: forecast.Loses}
	unchecked := forecast.Cause{Code: "files", Outcome: forecast.Unknown, Next: manual}
	same := forecast.Cause{Code: "foreign-directory", Outcome: forecast.Exits, Fix: &forecast.Fix{}}
	voters := forecast.Cause{Code: "files", Outcome: forecast.Hangs, Explains: []diagcode.Code{"quorum-unreachable"}}
	running := before(recorded(t, "good"), "SIGTERM")
	for i, c := range []struct {
		files     forecast.Cause
		isRunning bool
		log, want string
	}{
		{damaged, false, recorded(t, "lostfound"), "files foreign-directory"},
		{damaged, false, recorded(t, "noquorum"), "files quorum-unreachable"},
		{damaged, false, exiting, "files unknown-error"},
		{damaged, false, recorded(t, "port"), "port-in-use files"},
		{losing, false, recorded(t, "port"), "files port-in-use"},
		{lost, false, recorded(t, "port"), "port-in-use files"},
		{unchecked, false, recorded(t, "port"), "port-in-use files"},
		{unchecked, false, exiting, "unknown-error files"},
		{same, false, recorded(t, "lostfound"), "foreign-directory"},
		{voters, false, recorded(t, "noquorum"), "files"},
		{lost, false, "", "files empty-log"},
		{lost, false, running, "files log-ends"},
		{lost, true, running, "files"},
		{lost, true, running + "ERROR odd", "files unknown-error"},
		{lost, false, recorded(t, "good"), "files"},
	} {
		observed := read(t, c.log).Causes(advice.Command("doctor", "data"), c.isRunning)
		var codes []string
		for _, cause := range forecast.Rank(append(observed, c.files)) {
			codes = append(codes, string(cause.Code))
		}
		if got := strings.Join(codes, " "); got != c.want {
			t.Errorf("case %d: %s, want %s", i, got, c.want)
		}
	}
}

// A cause has a step of its own only if intact files do not rule it out.
func TestFilesOverruleOnlyWhatTheyCheck(t *testing.T) {
	const vanished = exiting + "java.nio.file.NoSuchFileException: /tmp/a-0/00000000000000000000.log"
	for log, want := range map[string]string{
		exiting + "java.nio.file.AccessDeniedException: /a/.lock": "--log server.log --owner USER",
		vanished:                 "under /tmp",
		noSpace:                  "inodes",
		"":                       "chronik doctor data --log FILE",
		recorded(t, "lostfound"): "",
	} {
		next := read(t, log).Causes(advice.Command("doctor", "data"), false)[0].Next
		if !strings.Contains(next.String(), want) || next.IsZero() != (want == "") {
			t.Errorf("next: %s, want %q", next, want)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add("k | " + logged(0, noSpace))
	f.Add(`{"log":"log.dirs = /a\rnext: b\n` + `ERROR Shutdown broker because"}`)
	f.Fuzz(func(t *testing.T, text string) {
		l, err := Read(strings.NewReader(text), "-")
		if err != nil {
			return
		}
		d := l.Diagnose(vfs.OS)
		if next := d.Next.String(); d.Verdict.Rank() == 0 || next == "" || next != advice.Escape(next) {
			t.Errorf("%s, next: %q", d.Verdict, next)
		}
	})
}

// BenchmarkRead also reports all memory that the process has obtained from the system so far.
func BenchmarkRead(b *testing.B) {
	starts := recorded(b, "good") + recorded(b, "noquorum") + recorded(b, "port")
	for _, c := range []struct{ name, text string }{
		{"lines", starts}, {"no-newline", strings.ReplaceAll(starts, "\n", " ")},
	} {
		for _, size := range []int{128 << 20, 1 << 30} {
			b.Run(fmt.Sprintf("%s/%dMiB", c.name, size>>20), func(b *testing.B) {
				b.SetBytes(int64(size))
				for b.Loop() {
					parts := make([]io.Reader, size/len(c.text)+1)
					for i := range parts {
						parts[i] = strings.NewReader(c.text)
					}
					if _, err := Read(io.MultiReader(parts...), "-"); err != nil {
						b.Fatal(err)
					}
				}
				var stats runtime.MemStats
				runtime.ReadMemStats(&stats)
				b.ReportMetric(float64(stats.Sys>>20), "MiB")
			})
		}
	}
}
