//go:build linux

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"chronik.dev/chronik/walinspect/kafka/forecast"
)

// lab has what the tests with Apache Kafka share.
type lab struct {
	test   testing.TB
	wanted *regexp.Regexp
	table  table
	hosts  map[string]*host
	binDir string
}

// newLab skips the test unless CHRONIK_TEST_RESCUE selects rows.
func newLab(t testing.TB) *lab {
	pattern := os.Getenv("CHRONIK_TEST_RESCUE")
	if pattern == "" {
		t.Skip("set CHRONIK_TEST_RESCUE to a regular expression for the rows to run on Apache Kafka")
	}
	wanted, err := regexp.Compile(pattern)
	if err != nil {
		t.Fatalf("CHRONIK_TEST_RESCUE: %v", err)
	}
	return &lab{test: t, wanted: wanted, table: mustReadTable(t), hosts: map[string]*host{}}
}

func (l *lab) host(t testing.TB, version string) *host {
	if l.hosts[version] == nil {
		h, err := newHost(version)
		if err != nil {
			t.Fatal(err)
		}
		h.fresh = *freshFlag
		l.test.Cleanup(h.close)
		l.hosts[version] = h
	}
	return l.hosts[version]
}

// eachRow runs a subtest for each selected row of the table.
func (l *lab) eachRow(t *testing.T, test func(t *testing.T, version string, r row)) {
	count := 0
	for _, r := range allRows() {
		version := *versionFlag
		if !r.fixture.existsIn(version) {
			version = referenceVersion(r.fixture)
		}
		if _, ok := l.table[r.String()][version]; ok && l.wanted.MatchString(r.String()) {
			t.Run(r.String(), func(t *testing.T) { test(t, version, r) })
			count++
		}
	}
	if count == 0 {
		t.Fatalf("no row of the table matches %s", l.wanted)
	}
}

func (l *lab) observe(t *testing.T, version string, n *node) observation {
	t.Helper()
	o, err := observe(l.host(t, version), n)
	if err != nil {
		t.Fatal(err)
	}
	return o
}

// TestKafkaAgreesWithTable starts Kafka on the selected rows.
func TestKafkaAgreesWithTable(t *testing.T) {
	l := newLab(t)
	l.eachRow(t, func(t *testing.T, version string, r row) {
		o := l.observe(t, version, stageOrSkip(t, version, r))
		if want := l.table[r.String()][version]; o.outcome != want.outcome || o.effect != want.effect {
			t.Errorf("Kafka %s\nthe table has: %s\n%s", o.result, want, o.log)
		}
	})
}

// binaryDir returns a directory with the chronik binary that Kafka's user can run.
func (l *lab) binaryDir(t *testing.T) string {
	if l.binDir != "" {
		return l.binDir
	}
	dir, err := makeTempDir()
	if err != nil {
		t.Fatal(err)
	}
	l.test.Cleanup(func() { _ = os.RemoveAll(dir) })
	build := exec.Command("go", "build", "-o", dir, "chronik.dev/chronik/cmd/chronik")
	if built := os.Getenv("CHRONIK_TEST_BIN_DIR"); built != "" {
		build = exec.Command("cp", filepath.Join(built, "chronik"), dir)
	}
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("installing chronik with %v: %v\n%s", build.Args, err, out)
	}
	l.binDir = dir
	return dir
}

var (
	suggestion = regexp.MustCompile(`(?m)(?:^next: |To do it: )(.+)$`)
	// runnable matches the commands that change nothing but the files that they name.
	runnable = regexp.MustCompile(`^(chronik|kafka-storage.sh|chown|chmod|mkdir|rmdir|mv|sed) `)
)

// Parts of the steps that the operator recognizes.
const (
	startScript = "kafka-server-start"
	doctorAgain = "run 'chronik doctor' on each node again" // after a recovery
)

// operator follows the advice for one node, whose ZooKeeper is running.
type operator struct {
	host       *host
	node       *node
	binDir     string
	transcript string

	hasInsisted bool // it has taken the last resort for partitions that are gone
}

func (o *operator) doctor() string { return "chronik doctor --config " + o.node.path(serverConfig) }

// run returns the command that a command suggests last, or "".
func (o *operator) run(command string, user *syscall.SysProcAttr) (next string, err error) {
	cmd := exec.Command("bash", "-c", command)
	cmd.SysProcAttr = user
	cmd.Dir = o.node.dir
	if args, ok := strings.CutPrefix(command, "kafka-storage.sh "); ok {
		cmd = o.host.java(append([]string{"kafka.tools.StorageTool"}, strings.Fields(args)...)...)
	}
	cmd.Env = append(os.Environ(), "PATH="+o.binDir+":"+os.Getenv("PATH"), "CHRONIKD_BOOTSTRAP="+o.node.address())
	out, err := cmd.CombinedOutput()
	o.transcript += fmt.Sprintf("$ %s\n%s", command, out)
	if suggestions := suggestion.FindAllSubmatch(out, -1); len(suggestions) > 0 {
		// The rows that need sudo run as root.
		next = strings.ReplaceAll(string(suggestions[len(suggestions)-1][1]), "sudo ", "")
	}
	return next, err
}

// follow runs a command, and then each command that doctor or a plan suggests, up to one that contains last. It reports
// whether it has reached that one.
func (o *operator) follow(command, last string, firstUser *syscall.SysProcAttr) bool {
	user := firstUser
	for range 20 {
		next, err := o.run(command, user)
		user = nil
		switch {
		case strings.Contains(next, last):
			return true
		case (next == "" && err == nil && command != o.doctor()) || strings.Contains(next, doctorAgain):
			command = o.doctor()
		case runnable.MatchString(next) && next != command:
			command = next
		default:
			return false
		}
	}
	return false
}

// obey follows the advice, and reports whether it ends with starting Kafka. If doctor asks for it, the advice is also
// followed after the start.
func (o *operator) obey(t *testing.T, s situation) (endsWithStart bool) {
	if err := o.host.prepare(o.node); err != nil {
		t.Fatal(err)
	}
	var firstUser *syscall.SysProcAttr
	if s.name == "log-dir/all-foreign" {
		firstUser = asKafkaUser() // nothing else shows as which user Kafka runs
	}
	if !o.follow(o.doctor(), startScript, firstUser) {
		o.hasInsisted = slices.Contains(destroysPartitions, s.name) && o.takeLastResort(t)
		return o.hasInsisted
	}
	if !strings.Contains(strings.Join(strings.Fields(o.transcript), " "), "Run doctor again after its start") {
		return true
	}
	if o.start(t) {
		o.follow(o.doctor(), "cluster status", nil)
	}
	return true
}

// start starts Kafka, and reports whether it serves.
func (o *operator) start(t *testing.T) bool {
	r, err := newReader(o.host, o.node)
	if err := errors.Join(err, o.host.start(o.node)); err != nil {
		t.Fatal(err)
	}
	defer r.client.Close()
	return o.host.await(startPatience, func() bool { return isServing(r.client) })
}

func (l labels) within(other labels) labels { return l.without(l.without(other)) }

// survivors returns the records and group offsets of the healthy node that are still in an intact batch.
func survivors(n *node) labels {
	found := labels{}
	n.eachFile(".", func(name string) {
		if strings.Contains(name, ".log") {
			maps.Copy(found, findLabels(bytes.Join(intactBatches(n.read(name)), nil)))
		}
	})
	return found.within(n.archive.served)
}

// beyondRepair lists the situations that no change of the log directories can end, with a regular expression for
// the reason that doctor must give.
var beyondRepair = map[string]string{
	"disk/full":              `(?i)free space|no space|disk is full`,
	"disk/read-only":         `(?i)read-only`,
	"lock/held":              `(?i)running|holds the lock`,
	"voters/unreachable":     `back to the voters \[1\]`,
	"node/wiped":             `mount the volume`,
	"log-dir/missing":        `mount the volume`,
	"log-dir/empty":          `mount the volume`,
	"second-log-dir/missing": `mount the volume`,
	"second-log-dir/empty":   `mount the volume`,
	"config/one-log-dir":     `(?i)log\.dirs`,
	"config/other-node-id":   `set (node|broker)\.id=1`,
}

// The ways in which following doctor ends.
const (
	rescued   = "Kafka serves every record that still exists"
	explained = "doctor says why it cannot help"
	setAside  = "the plan states its doubt about some records and keeps them in its backup; Kafka serves all others"
	aborted   = "the plan states that it aborts the transactions whose outcome is lost; Kafka serves all other records"
	insisted  = "the advice asks for partitions that are gone; after its last resort, Kafka serves all other records"
	failed    = "none of these"
)

// rewound is the situation with intact records of which no file shows that they belong to the log.
const rewound = "active-log/offsets-go-back"

// isSetAside reports whether a plan has stated its doubt about as many records as are missing, and has all of them in
// its backup.
func isSetAside(n *node, missing labels, output string) bool {
	doubt := fmt.Sprintf(" %d records with a valid CRC whose offsets go back; it is unknown whether", len(missing))
	saved := labels{}
	n.eachFile(".", func(name string) {
		if strings.Contains(name, "repairs") {
			maps.Copy(saved, findLabels(n.read(name)))
		}
	})
	return strings.Contains(output, doubt) && len(missing.without(saved)) == 0
}

// rescue follows doctor on a row and starts Kafka.
func (l *lab) rescue(t *testing.T, version string, r row) (ending string) {
	n := stageOrSkip(t, version, r)
	existing := survivors(n)
	damaged := readLogs(n)
	o := &operator{host: l.host(t, version), node: n, binDir: l.binaryDir(t)}
	endsWithStart := o.obey(t, r.situation)
	transcript := o.transcript
	after := l.observe(t, version, n)
	missing := existing.without(after.served)
	isComplete := len(n.archive.served.without(after.served)) == 0
	untouched := l.table[r.String()][version].outcome
	if !isComplete && (untouched == forecast.Starts || untouched == forecast.Loses) {
		alone := l.observe(t, version, stageOrSkip(t, version, r))
		if lost := alone.served.within(n.archive.served).without(after.served); len(lost) > 0 {
			t.Errorf("the advice loses %s, which Kafka alone serves; Kafka %s\n%s", lost, after.result, transcript)
			return failed
		}
	}
	serves := after.served != nil && !containsAny(after.effect, offlineDir, rejectsWrite, showsAborted)
	if endsWithStart && serves && len(missing) == 0 {
		if o.hasInsisted {
			return insisted
		}
		return rescued
	}
	if endsWithStart && serves && r.situation.name == rewound && isSetAside(n, missing, transcript) {
		return setAside
	}
	if endsWithStart && serves && isAbortedAsStated(damaged, readLogs(n), missing, transcript) {
		return aborted
	}
	if reason, ok := beyondRepair[r.situation.name]; ok && regexp.MustCompile(reason).MatchString(transcript) {
		return explained
	}
	t.Errorf("the advice ends with starting Kafka: %t; existing but not served: %s; Kafka %s\n%s",
		endsWithStart, cmp.Or(missing.String(), "nothing"), after.result, transcript)
	return failed
}

// TestAdviceRescues follows only the commands that doctor suggests. Kafka must then serve every record that still
// exists, and everything that it would have served without them.
func TestAdviceRescues(t *testing.T) {
	l := newLab(t)
	l.eachRow(t, func(t *testing.T, version string, r row) { t.Log(l.rescue(t, version, r)) })
}

// reportedRows returns the name of the row for each public report, or "none".
func reportedRows(t *testing.T) (names []string) {
	text, err := os.ReadFile("testdata/reports.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if name, _, ok := strings.Cut(line, " | "); ok && line[0] != '#' {
			names = append(names, strings.TrimSpace(name))
		}
	}
	return names
}

func TestReportsAreInTable(t *testing.T) {
	recorded := mustReadTable(t)
	for _, name := range reportedRows(t) {
		if name != "none" && len(recorded[name]) == 0 {
			t.Errorf("testdata/reports.txt names %q, which is not in the table", name)
		}
	}
}

// TestReports counts how the advice ends in the situations of the public reports.
func TestReports(t *testing.T) {
	l := newLab(t)
	endings := map[string]string{}
	counts := map[string]int{}
	for _, name := range reportedRows(t) {
		if r, err := findRow(name); err == nil && endings[name] == "" && l.wanted.MatchString(name) {
			t.Run(name, func(t *testing.T) {
				endings[name] = l.rescue(t, referenceVersion(r.fixture), r)
				t.Log(endings[name])
			})
		}
		counts[cmp.Or(endings[name], "not run")]++
	}
	for _, ending := range slices.Sorted(maps.Keys(counts)) {
		t.Logf("%2d reports: %s", counts[ending], ending)
	}
}
