//go:build linux

package main

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/walinspect/doctor"
	"chronik.dev/chronik/walinspect/kafka/forecast"
	"chronik.dev/chronik/walinspect/kafka/serverlog"
)

// This file follows the next: lines of doctor, as an operator does who reads nothing else. It needs no Java.

const maxSteps = 10

var (
	// stepParts splits a step into what the operator does, and the command of chronik that follows.
	stepParts = regexp.MustCompile(`^(?:(.*)(?:: | && ))?(?:sudo )?chronik (.*)$`)
	// handover matches the steps that need another node or another log. They end the advice for this one.
	handover = regexp.MustCompile(`recover collect[^']|OTHER_LOG_DIR|--cluster-id CLUSTER_ID|--log FILE`)
	// shellStep matches the remedies that the test can run.
	shellStep = regexp.MustCompile(`^(chown|mv|sed) `)
)

// follower follows the advice for one node.
type follower struct {
	t *testing.T
	*node
	healthy    func() *node // returns the node as it is after a remedy that only an operator can apply
	transcript string
}

func (f *follower) fail(what string) {
	f.t.Helper()
	f.t.Fatalf("%s; the transcript is\n%s", what, f.transcript)
}

// run runs a command of chronik, and returns the step that it suggests last.
func (f *follower) run(command string) string {
	f.t.Helper()
	placeholders := strings.NewReplacer("USER", "65534", "SETTINGS", f.path(serverConfig))
	out, _ := runOffline(strings.Fields(placeholders.Replace(command))...)
	f.transcript += "$ chronik " + command + "\n" + out
	steps := suggestion.FindAllStringSubmatch(out, -1)
	if len(steps) == 0 {
		f.fail("there is no next step")
	}
	return steps[len(steps)-1][1]
}

// follow runs a command and the steps after it, and returns the last step: a start or a handover.
func (f *follower) follow(command string) string {
	f.t.Helper()
	var remedies []string
	for range maxSteps {
		step := f.run(command)
		if strings.Contains(step, startScript) || handover.MatchString(step) {
			return step
		}
		parts := stepParts.FindStringSubmatch(step)
		if parts == nil {
			f.fail("the step does not lead back to chronik")
		}
		remedy := parts[1]
		command = parts[2]
		if strings.Contains(command, "--apply") {
			remedy = command // it names its plan by a digest
		}
		if remedy != "" && slices.Contains(remedies, remedy) {
			f.fail("a remedy is repeated")
		}
		remedies = append(remedies, remedy)
		command = f.apply(parts[1], command)
	}
	f.fail("the steps do not end")
	return ""
}

// apply carries out the remedy that precedes a command, and returns that command. The remedy for a cause that only the
// log shows changes no file, and none changes the log.
func (f *follower) apply(remedy, command string) string {
	f.t.Helper()
	if shellStep.MatchString(remedy) {
		if out, err := exec.Command("sh", "-c", remedy).CombinedOutput(); err != nil {
			f.fail(string(out))
		}
		return command
	}
	if remedy == "" {
		return command
	}
	if files, _ := runDoctor(f.node); !strings.Contains(files, remedy) && !strings.Contains(files, "already running") {
		return command
	}
	damaged := f.dir
	f.node = f.healthy()
	return strings.ReplaceAll(command, damaged, f.dir)
}

func newFollower(t *testing.T, n *node) *follower {
	serve := func(n *node) *node {
		if n.usesZooKeeper() {
			serveZooKeeper(t, n, describeCluster(n, "1"))
		}
		return n
	}
	return &follower{t: t, node: serve(n), healthy: func() *node { return serve(stageHealthy(t, n.fixture.String())) }}
}

// saveLog writes a log to a file outside the node.
func saveLog(t *testing.T, dir string, text []byte) string {
	t.Helper()
	name := dir + "/server.log"
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// logOf returns a log with the error of a row of the table.
func logOf(r result) []byte {
	return []byte("ERROR Exiting Kafka: " + strings.Replace(r.message, " <- ", "\nkafka.", 1))
}

// TestStepsEndForEveryLog gives doctor a node whose cause has been removed, and the log that still has the error. With
// -short, it takes the logs that Kafka has written, and one in 8 of the others.
func TestStepsEndForEveryLog(t *testing.T) {
	t.Parallel()
	f := newFollower(t, stageHealthy(t, "kraft"))
	dir := t.TempDir()
	for i, l := range readKnownLogs(t) {
		if testing.Short() && i%8 != 0 && !strings.HasSuffix(l.name, ".gz") {
			continue
		}
		f.transcript = l.name + "\n"
		last := f.follow("doctor --config " + f.path(serverConfig) + " --log " + saveLog(t, dir, l.text))
		if !strings.Contains(last, startScript) && !strings.Contains(last, "omit --log") {
			f.fail("an intact node is not started")
		}
	}
}

// TestStepsEndForEveryRow gives doctor each row of the table, with the error that Kafka logs for it and with an
// unrelated log. With -short, it takes the rows of TestDoctorAgreesWithKafka.
func TestStepsEndForEveryRow(t *testing.T) {
	logs := readKnownLogs(t)
	recorded := mustReadTable(t)
	for i, r := range allRows() {
		version := referenceVersion(r.fixture)
		actual, ok := recorded[r.String()][version]
		if !ok || (testing.Short() && !isShortRow(i, r)) {
			continue
		}
		texts := map[string][]byte{"unrelated": logs[i%len(logs)].text}
		if actual.outcome == forecast.Exits {
			texts["own"] = logOf(actual)
		}
		for name, text := range texts {
			t.Run(r.String()+" "+name, func(t *testing.T) {
				t.Parallel()
				f := newFollower(t, stageOrSkip(t, version, r))
				f.follow("doctor --config " + f.path(serverConfig) + " --log " + saveLog(t, t.TempDir(), text))
			})
		}
	}
}

// TestOwnErrorIsExplained checks that the error which Kafka logs for a row is no second cause beside that in the files.
func TestOwnErrorIsExplained(t *testing.T) {
	recorded := mustReadTable(t)
	for i, r := range allRows() {
		version := referenceVersion(r.fixture)
		actual := recorded[r.String()][version]
		isSelected := !testing.Short() || isShortRow(i, r) || r.situation.name == "metadata-snapshot/zeroed"
		if actual.outcome != forecast.Exits || !isSelected {
			continue
		}
		t.Run(r.String(), func(t *testing.T) {
			t.Parallel()
			n := newFollower(t, stageOrSkip(t, version, r)).node
			log, err := serverlog.Read(bytes.NewReader(logOf(actual)), "server.log")
			if err != nil {
				t.Fatal(err)
			}
			e := examine(t, n)
			files, both := e.Diagnosis(), e.with(knownLog{Log: log})
			for _, p := range both.Problems {
				isInFiles := slices.ContainsFunc(files.Problems, func(other doctor.Problem) bool {
					return other.Code == p.Code
				})
				if !isInFiles && p.Code != "unknown-error" && files.Kafka.Outcome == forecast.Exits {
					t.Errorf("%s is listed beside %s: %s", p.Code, files.Problems[0].Code, actual.message)
				}
			}
		})
	}
}

func TestControllersAreNotStartedBeforeVotersAreCompared(t *testing.T) {
	r, err := findRow("kraft voters/unreachable")
	if err != nil {
		t.Fatal(err)
	}
	f := newFollower(t, stageOrSkip(t, versions[0], r))
	f.rename(serverConfig, "settings") // doctor does not find the file under this name
	dirs := f.path(firstDir) + " " + f.path(secondDir)
	noQuorum := saveLog(t, t.TempDir(), []byte("ERROR Exiting Kafka: unable to register with the controller quorum"))
	for _, log := range []string{knownLogsDir + "noquorum.log.gz", noQuorum} {
		for _, args := range []string{log, dirs + " --log " + log, t.TempDir() + " --log " + log} {
			step := f.run("doctor " + args)
			if !strings.HasPrefix(step, "do not start any") || !strings.HasSuffix(step, log+" --config SETTINGS") {
				f.fail("doctor does not ask for the settings")
			}
		}
		step := f.run("doctor " + dirs + " --log " + log + " --config " + f.path("settings"))
		if !strings.HasPrefix(step, "set controller.quorum.voters back") || strings.Contains(step, "--log") {
			f.fail("doctor does not restore the voters")
		}
	}
	// A start with the new voters writes them to the quorum state.
	f.rewrite(metadataDir+"/quorum-state", func(state []byte) []byte {
		return bytes.Replace(state, []byte(`{"voterId":1}`), []byte(`{"voterId":1},{"voterId":2},{"voterId":3}`), 1)
	})
	if step := f.run("doctor " + dirs); !strings.HasSuffix(step, dirs+" --config SETTINGS") {
		f.fail("doctor does not ask for the settings without a log")
	}
}

func TestUnreadableFileLeadsToChown(t *testing.T) {
	if !isRoot() {
		t.Skip("the situation needs root")
	}
	f := newFollower(t, stageHealthy(t, "kraft"))
	snapshot := metadataSnapshot(f.node)
	f.giveToRoot(".")
	f.makeUnreadable(snapshot)
	log := saveLog(t, t.TempDir(), logOf(result{message: "x <- IOException: Could not read file " + snapshot}))
	f.follow("doctor --config " + f.path(serverConfig) + " --log " + log)
	if !strings.Contains(f.transcript, "next: chown -R 65534:") {
		f.fail("Kafka is started with a file that it cannot read")
	}
}

func TestStepHasAllRemediesOfTheLog(t *testing.T) {
	n := stageHealthy(t, "kraft")
	const (
		started = "INFO Kafka Server started (kafka.server.KafkaRaftServer)\n"
		dns     = "WARN java.net.UnknownHostException: b\n"
		memory  = "ERROR java.lang.OutOfMemoryError: Java heap space\n"
		isr     = "ERROR NotEnoughReplicasException\n"
		denied  = "ERROR Permission denied\n"
	)
	f := newFollower(t, n)
	doctor := "doctor --config " + n.path(serverConfig)
	step := f.run(doctor + " --log " + saveLog(t, t.TempDir(), []byte(started+dns+isr)))
	hasBoth := strings.Contains(step, "resolve it") && strings.Contains(step, "min.insync")
	if !hasBoth || !strings.HasSuffix(step, doctor) {
		f.fail("a remedy is dropped together with the log")
	}
	step = f.run(doctor + " --log " + saveLog(t, t.TempDir(), []byte(started+memory+denied)))
	if !strings.HasSuffix(step, "--owner USER") {
		f.fail("the log is dropped before the owner is known")
	}
}

func TestOnlyNewDirectoryIsFormatted(t *testing.T) {
	const mount = "next: mount the volume"
	missing := logOf(result{message: "No `meta.properties` found in added"})
	for _, fixture := range []string{"kraft", "dynamic", "zookeeper"} {
		n := newFollower(t, stageHealthy(t, fixture)).node
		n.makeDir("added")
		n.set("log.dirs", n.path(firstDir)+","+n.path(secondDir)+","+n.path("added"))
		if n.usesZooKeeper() {
			expect(t, n, "doctor", 0, "next: bin/"+startScript)
		} else {
			out := expect(t, n, "doctor --log "+saveLog(t, t.TempDir(), missing), 3,
				"next: bin/kafka-storage.sh format", "&& chronik doctor --config "+n.path(serverConfig)+"\n")
			if strings.Contains(out, "\n2. ") {
				t.Errorf("the cause is listed twice:\n%s", out)
			}
			// The broker has had another directory, which may have partitions that this copy of the metadata lacks.
			meta := n.read(secondDir + "/meta.properties")
			n.setProperty(secondDir+"/meta.properties", "directory.id", otherID)
			expect(t, n, "doctor", 3, mount)
			n.write(secondDir+"/meta.properties", meta)
		}
		n.remove(plainPartition(n))
		expect(t, n, "doctor", 3, "empty-log-dir", "A directory is missing or empty")
	}
}

func TestUnknownClusterIDIsNotFormatted(t *testing.T) {
	n := stageHealthy(t, "kraft")
	n.empty(firstDir)
	n.empty(secondDir)
	n.writeFile("bin/kafka-storage.sh", file{data: []byte("#!/bin/sh\necho \"$@\"\nexit 1\n"), mode: 0o755})
	out := expect(t, n, "doctor", 3, "First set the shell variable CLUSTER_ID")
	format := regexp.MustCompile(`'([^']* format [^']* && chronik doctor [^']*)'`).FindStringSubmatch(out)
	if format == nil {
		t.Fatalf("no command formats the node and returns to doctor:\n%s", out)
	}
	for _, id := range []string{"", otherID} {
		shell := exec.Command("sh", "-c", "CLUSTER_ID="+id+"; "+format[1])
		shell.Dir = n.dir
		printed, _ := shell.Output() // the script fails, so that the shell does not look for chronik
		if hasRun := strings.Contains(string(printed), "--cluster-id "+id); hasRun != (id != "") {
			t.Errorf("with the ID %q, the script prints %q", id, printed)
		}
	}
}
