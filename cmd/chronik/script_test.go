package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/cmd/chronik/cli"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/test/sim/world"
	harness "chronik.dev/chronik/test/support/harness/node"
	"chronik.dev/chronik/test/support/testenv"
)

// fixedDisk replaces the figures of the host's disk, which may be slow or nearly full. Half of the disk is free, or 2 %
// if the data directory is named low-disk.
func fixedDisk(measured host.Disk) host.Disk {
	disk := host.Disk{Path: measured.Path, Free: 50, Total: 100}
	if filepath.Base(disk.Path) == "low-disk" {
		disk.Free = 2
	}
	return disk
}

func TestMain(m *testing.M) {
	if world.IsChild() {
		os.Exit(m.Run()) // the parent has prepared the environment
	}
	machine := host.OS()
	machine.ReviseDisk = fixedDisk
	testscript.Main(isolatedTests{m}, map[string]func(){
		"chronik": func() {
			output.OwnsProcess = true
			os.Exit(cli.Run(context.Background(), machine, os.Args[1:], os.Stdin, os.Stdout,
				os.Stderr))
		},
	})
}

// isolatedTests runs the tests with their own contexts file, so that they neither read nor change the user's.
type isolatedTests struct{ *testing.M }

func (m isolatedTests) Run() int {
	dir, err := os.MkdirTemp("", "chronik-contexts")
	if err == nil {
		defer os.RemoveAll(dir)
		err = errors.Join(os.Setenv(usage.EnvContextsFile, filepath.Join(dir, "contexts.yaml")),
			os.Unsetenv(usage.EnvContext))
	}
	// The release build is tested with the same scripts: its chronik then comes first in PATH.
	if bin := os.Getenv("CHRONIK_TEST_BIN_DIR"); bin != "" && err == nil {
		_, err = os.Stat(filepath.Join(bin, "chronik"))
		err = errors.Join(err, os.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH")))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return m.M.Run()
}

// skipLongTest skips a test in short mode, and under the race detector, which makes each process ten times slower.
func skipLongTest(t *testing.T) {
	t.Helper()
	if testing.Short() || testenv.Race {
		t.Skip("starts many processes or waits for timers")
	}
}

// TestScripts runs the command line as a user would, in virtual time and on real files. Every file in testdata/script
// is a test, except those of the lists below. Its nodes have clitest.Settings, or with --config only clitest.SmallWAL,
// and --set overrides them. Besides testscript's own commands and those of memberCmds and txnCmds, scripts can use:
//
//	exits CODE ARGS...   runs chronik ARGS..., which must exit with CODE; with !, it must exit with another
//	start DIR [ARGS...]  starts a node on DIR, waits until it is ready, and sets $KAFKA, $ADMIN and $PEER
//	logged REGEXP        matches what that node logged until it was ready
//	shutdown, crash      stop that node with SIGTERM (it must exit with 0) or SIGKILL
//	produce TOPIC N      produces "value-1" to "value-N" to TOPIC and waits for the acknowledgements
//	consume TOPIC N      reads N records of TOPIC and checks their values
//	flip GLOB BYTE       flips one bit of a file; BYTE -N counts from the end, and @TEXT is the position of TEXT
//	put GLOB BYTE TEXT   overwrites bytes of a file
//	resize GLOB SIZE     truncates a file; SIZE -N removes N bytes
//	touch GLOB           sets the modification time of files to the current time
//	tear DIR             simulates a torn write of the last write group of the WAL
//	rot DIR              flips a bit in the last write group of the WAL, and erases the proof that it was durable
//	newest DIR           sets $SEGMENT to the newest live WAL segment
//	newer DIR            gives the identity file a future format version
//	allow-bulk DIR       marks the checkpoint as one after which bulk writes may follow
//	snap-tree DIR        records a hash of all files under DIR
//	same-tree DIR        fails if that hash has changed
//	heal DIR CODE        expects the diagnosis CODE, follows doctor's advice, and sets $LOST to the announced loss
//	balance N            checks that orders-0 has N records, minus those in $LOST
//	healed N             checks that heal has succeeded at least N times
//	plan FILE            sets $ID and $LOSS from a repair plan
//	capture VAR REGEXP   sets $VAR to the first group of the match in the last command's standard output
//	now VAR              sets $VAR to the current time
//	half DIR ID          marks a repair as interrupted
//	waitfor GROUP        waits until GROUP is stable
//	overlap DIR OFFSET   copies a partition's records from OFFSET onward into a second segment
//	hollow DIR           appends nine records to __consumer_offsets-0 and compacts away all but the first
//	appears PATTERN      waits for a file
//	disk DIR MIB         mounts a tmpfs of that size on DIR until the script ends; requires [tmpfs]
//	fill DIR             writes DIR/filler until the disk is full
//	unpack FILE          extracts a ZIP file of the repository's testdata
//	acknowledge ARGS...  acquires and acknowledges records in a share group; see cmdAcknowledge
//	get PATH CODE TEXT   expects status CODE and a body that contains TEXT from the admin endpoint
//
// A script in virtual time must not run chronik with exec. It has these commands instead:
//
//	input FILE           gives FILE to the next command as its standard input
//	background ARGS...   starts chronik ARGS... and does not wait for it
//	interrupt            stops that command as SIGINT does; it must exit with 0
func TestScripts(t *testing.T) {
	if testenv.Race {
		// The race detector is slow, so it gets only the scripts in which a node does concurrent work.
		runWithProcesses(t, []string{"coordinator", "operate", "partition", "peer"})
		return
	}
	t.Parallel()
	files, err := filepath.Glob("testdata/script/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	others := scriptFiles(slices.Concat(costlyScripts, processScripts, longScripts))
	files = slices.DeleteFunc(files, func(file string) bool { return slices.Contains(others, file) })
	clitest.RunTranscripts(t, files, simulatedScriptParams)
}

// costlyScripts run in virtual time too, but take the most processor time.
var costlyScripts = []string{"doctor", "doctor_shutdown", "secure", "txn_offline"}

// TestCostlyScripts runs costlyScripts in virtual time.
func TestCostlyScripts(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	clitest.RunTranscripts(t, scriptFiles(costlyScripts), simulatedScriptParams)
}

// processScripts check the real binary: its startup, signals, exit codes and the dashboard.
var processScripts = []string{"node", "top"}

// longScripts need real processes for a shell, a mount or another user.
var longScripts = []string{
	"full", "hostile_dir", "permissions", "pipes", "restore_no_space", "separate_clusters",
}

// TestProcessScripts runs processScripts with real processes.
func TestProcessScripts(t *testing.T) { runWithProcesses(t, processScripts) }

// TestLongScripts runs longScripts with real processes.
func TestLongScripts(t *testing.T) {
	skipLongTest(t)
	runWithProcesses(t, longScripts)
}

func runWithProcesses(t *testing.T, names []string) {
	p := scriptParams("")
	p.Files = scriptFiles(names)
	runConcurrently(t, p)
}

func scriptFiles(names []string) (files []string) {
	for _, name := range names {
		files = append(files, filepath.Join("testdata", "script", name+".txt"))
	}
	return files
}

func scriptParams(dir string) testscript.Params {
	p := testscript.Params{
		Dir:       dir,
		Condition: scriptCondition,
		Setup: func(env *testscript.Env) error {
			env.Values["node"] = &testNode{}
			env.Values["members"] = map[string]*harness.Process{}
			env.Setenv(usage.EnvContextsFile, filepath.Join(env.WorkDir, "contexts.yaml"))
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"exits": cmdExits, "start": cmdStart, "logged": cmdLogged, "shutdown": cmdShutdown, "crash": cmdCrash,
			"produce": cmdProduce, "consume": cmdConsume,
			"flip": cmdFlip, "put": cmdPut, "tear": cmdTear, "rot": cmdRot, "newer": cmdNewer, "resize": cmdResize,
			"get": cmdGet, "waitfor": cmdWaitFor, "allow-bulk": cmdAllowBulk,
			"snap-tree": cmdSnapTree, "same-tree": cmdSameTree,
			"plan": cmdPlan, "newest": cmdNewest, "overlap": cmdOverlap, "appears": cmdAppears, "hollow": cmdHollow,
			"disk": cmdDisk, "fill": cmdFill, "heal": cmdHeal, "healed": cmdHealed, "balance": cmdBalance,
			"half": cmdHalf, "capture": cmdCapture, "kafka-cluster": cmdKafkaCluster, "unpack": cmdUnpack,
			"acknowledge": cmdAcknowledge, "now": cmdNow, "touch": cmdTouch,
		},
	}
	maps.Copy(p.Cmds, memberCmds())
	maps.Copy(p.Cmds, txnCmds())
	return p
}

// runConcurrently runs more scripts at once than t.Parallel would on a small machine: they mostly wait for timers.
func runConcurrently(t *testing.T, p testscript.Params) {
	runner := &concurrentT{T: t, slots: make(chan struct{}, 6), running: &sync.WaitGroup{}}
	testscript.RunT(runner, p)
	runner.running.Wait()
}

// concurrentT is the testscript.T of runConcurrently.
type concurrentT struct {
	*testing.T
	slots   chan struct{}
	running *sync.WaitGroup
}

func (c *concurrentT) Parallel()     {}
func (c *concurrentT) Verbose() bool { return false }

func (c *concurrentT) Run(name string, script func(testscript.T)) {
	c.slots <- struct{}{} // taken here so that the scripts start in the order of their names
	c.running.Go(func() {
		defer func() { <-c.slots }()
		c.T.Run(name, func(t *testing.T) { script(&concurrentT{T: t}) })
	})
}

// runInScript runs a command in the directory and the environment of a script.
func runInScript(ts *testscript.TestScript, args ...string) world.Result {
	if simulation != nil {
		return simulation.Exec(simulatedCommand(ts, args))
	}
	code := 0
	var exit *exec.ExitError
	if err := ts.Exec("chronik", args...); errors.As(err, &exit) {
		code = exit.ExitCode()
	} else if err != nil {
		ts.Fatalf("chronik: %v", err)
	}
	return world.Result{Code: code, Stdout: ts.ReadFile("stdout"), Stderr: ts.ReadFile("stderr")}
}

// keepOutput makes a result of runInScript available to the commands stdout and stderr.
func keepOutput(ts *testscript.TestScript, r world.Result) {
	if simulation != nil { // testscript has already kept the output of a real process
		clitest.KeepOutput(ts, r)
	}
}

func cmdExits(ts *testscript.TestScript, neg bool, args []string) {
	if len(args) < 1 {
		ts.Fatalf("usage: exits CODE ARGS...")
	}
	r := runInScript(ts, args[1:]...)
	keepOutput(ts, r)
	if matches := args[0] == strconv.Itoa(r.Code); matches == neg {
		ts.Fatalf("chronik %s: unexpected exit code %d\n%s", strings.Join(args[1:], " "), r.Code, r.Output())
	}
}

func cmdNow(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: now VAR")
	}
	ts.Setenv(args[0], time.Now().UTC().Format(time.RFC3339Nano))
}

func cmdCapture(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: capture VAR REGEXP")
	}
	match := regexp.MustCompile("(?m)" + args[1]).FindStringSubmatch(ts.ReadFile("stdout"))
	if len(match) < 2 {
		ts.Fatalf("the output has no match of %q", args[1])
	}
	ts.Setenv(args[0], match[1])
}

// testNode is the node that the start command runs.
type testNode struct {
	process nodeProcess // nil while no node is running
	log     string
}

func nodeOf(ts *testscript.TestScript) *testNode {
	n, ok := ts.Value("node").(*testNode)
	if !ok {
		ts.Fatalf("no node in the environment")
	}
	return n
}

// cmdLogged matches a regular expression against what the node logged until it was ready.
func cmdLogged(ts *testscript.TestScript, neg bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: logged REGEXP")
	}
	if log := nodeOf(ts).log; regexp.MustCompile(args[0]).MatchString(log) == neg {
		ts.Fatalf("match of %q in the startup log is %v:\n%s", args[0], neg, log)
	}
}

func cmdStart(ts *testscript.TestScript, _ bool, args []string) {
	n := nodeOf(ts)
	if n.process != nil || len(args) < 1 {
		ts.Fatalf("usage: start DIR [ARGS...], once")
	}
	if simulation != nil {
		enterScript(ts)
		simulatedScriptOf(ts).nodeWorkDir = ""
		if !filepath.IsAbs(args[0]) {
			simulatedScriptOf(ts).nodeWorkDir = ts.MkAbs(".")
		}
		settings := clitest.Settings
		if slices.Contains(args, "--config") { // --set would override the numbers of partitions in the file
			settings = []string{clitest.SmallWAL}
		}
		n.process = launchSimulated(append(serveArgs(args[0], settings...), args[1:]...))
	} else {
		n.process = launchInScript(ts, append(serveArgs(args[0]), args[1:]...))
	}
	ready, err := awaitReady(n.process)
	ts.Check(err)
	n.log = n.process.StartupLog()
	ts.Setenv("KAFKA", ready.Kafka)
	ts.Setenv("ADMIN", ready.Admin)
	ts.Setenv("PEER", ready.Peer)
}

func cmdShutdown(ts *testscript.TestScript, _ bool, _ []string) {
	n := nodeOf(ts)
	if err := n.process.Stop(nodeTimeout); err != nil {
		ts.Fatalf("SIGTERM: %v", err)
	}
	n.process = nil
}

func cmdCrash(ts *testscript.TestScript, _ bool, _ []string) {
	n := nodeOf(ts)
	killInScript(ts, n.process)
	n.process = nil
}

func topicAndCount(ts *testscript.TestScript, args []string) (string, int) {
	if len(args) != 2 {
		ts.Fatalf("usage: produce|consume TOPIC N")
	}
	n, err := strconv.Atoi(args[1])
	ts.Check(err)
	return args[0], n
}

// clientTimeout is generous because the machine may be busy. No test measures time with it.
const clientTimeout = 2 * time.Minute

func cmdProduce(ts *testscript.TestScript, _ bool, args []string) {
	topic, count := topicAndCount(ts, args)
	client, err := newClient(ts.Getenv("KAFKA"), kgo.DefaultProduceTopic(topic),
		kgo.AllowAutoTopicCreation(),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
	ts.Check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	for i := 1; i <= count; i++ {
		r := &kgo.Record{Key: []byte(fmt.Sprintf("key-%d", i)), Value: []byte(fmt.Sprintf("value-%d", i))}
		ts.Check(client.ProduceSync(ctx, r).FirstErr())
	}
}

func cmdConsume(ts *testscript.TestScript, _ bool, args []string) {
	topic, count := topicAndCount(ts, args)
	client, err := newClient(ts.Getenv("KAFKA"), kgo.ConsumeTopics(topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ts.Check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	for got := 0; got < count; {
		fetches := client.PollFetches(ctx)
		ts.Check(fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			got++
			if want := fmt.Sprintf("value-%d", r.Offset+1); string(r.Value) != want {
				ts.Fatalf("offset %d of %s: %q, want %q", r.Offset, topic, r.Value, want)
			}
		})
	}
}

func cmdWaitFor(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: waitfor GROUP")
	}
	client, err := newAdminClient(ts.Getenv("KAFKA"))
	ts.Check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
	defer cancel()
	for {
		groups, err := client.DescribeGroups(ctx, args[0])
		ts.Check(err)
		if groups[args[0]].State == "Stable" {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// singleFile returns the only file that matches a pattern.
func singleFile(ts *testscript.TestScript, pattern string) string {
	names, err := filepath.Glob(ts.MkAbs(pattern))
	ts.Check(err)
	if len(names) != 1 {
		ts.Fatalf("%s matches %d files: %v", pattern, len(names), names)
	}
	return names[0]
}

// parsePosition returns a byte position in a file. A negative number counts from the end, and @TEXT is the first
// occurrence of TEXT.
func parsePosition(ts *testscript.TestScript, name, text string) int64 {
	if what, ok := strings.CutPrefix(text, "@"); ok {
		content, err := os.ReadFile(name)
		ts.Check(err)
		if strings.HasSuffix(name, ".wal") {
			// A sector's checksum is random, and can complete a text that it interrupts. Changing it loses no record.
			for end := wal.SectorSize; end <= len(content); end += wal.SectorSize {
				clear(content[end-wal.SectorSize+wal.SectorPayload : end])
			}
		}
		at := bytes.Index(content, []byte(what))
		if at < 0 {
			ts.Fatalf("%s does not contain %q", name, what)
		}
		return int64(at)
	}
	n, err := strconv.ParseInt(text, 10, 64)
	ts.Check(err)
	if strings.HasPrefix(text, "-") {
		info, err := os.Stat(name)
		ts.Check(err)
		n += info.Size()
	}
	return n
}

func cmdFlip(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: flip GLOB BYTE")
	}
	name := singleFile(ts, args[0])
	at := parsePosition(ts, name, args[1])
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	ts.Check(err)
	b := make([]byte, 1)
	_, err = f.ReadAt(b, at)
	ts.Check(err)
	b[0] ^= 0x80
	_, err = f.WriteAt(b, at)
	ts.Check(errors.Join(err, f.Close()))
}

func cmdPut(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 3 {
		ts.Fatalf("usage: put GLOB BYTE TEXT")
	}
	name := singleFile(ts, args[0])
	text, err := strconv.Unquote(`"` + args[2] + `"`)
	ts.Check(err)
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	ts.Check(err)
	_, err = f.WriteAt([]byte(text), parsePosition(ts, name, args[1]))
	ts.Check(errors.Join(err, f.Close()))
}

func cmdResize(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: resize GLOB SIZE")
	}
	name := singleFile(ts, args[0])
	ts.Check(os.Truncate(name, parsePosition(ts, name, args[1])))
}

func cmdTouch(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 1 {
		ts.Fatalf("usage: touch GLOB")
	}
	names, err := filepath.Glob(ts.MkAbs(args[0]))
	ts.Check(err)
	if len(names) == 0 {
		ts.Fatalf("no file matches %s", args[0])
	}
	for _, name := range names {
		ts.Check(os.Chtimes(name, time.Time{}, time.Now()))
	}
}

func cmdGet(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 3 {
		ts.Fatalf("usage: get PATH CODE TEXT")
	}
	resp, err := adminClient().Get("http://" + ts.Getenv("ADMIN") + args[0])
	ts.Check(err)
	body, err := io.ReadAll(resp.Body)
	ts.Check(errors.Join(err, resp.Body.Close()))
	if strconv.Itoa(resp.StatusCode) != args[1] || !strings.Contains(string(body), args[2]) {
		ts.Fatalf("%s responded with %s: %s", args[0], resp.Status, body)
	}
}
