//go:build linux

package main

import (
	"fmt"
	"go/scanner"
	"go/token"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect/kafka/kraft"
)

// scriptClasses has the main class of each script of Kafka. The test installation has only the jars.
var scriptClasses = map[string]string{
	"kafka-server-start.sh": "kafka.Kafka",
	"kafka-storage.sh":      "kafka.tools.StorageTool",
	"kafka-features.sh":     "org.apache.kafka.tools.FeatureCommand",
	"kafka-configs.sh":      "kafka.admin.ConfigCommand",
	"kafka-topics.sh":       "org.apache.kafka.tools.TopicCommand",
	"zookeeper-shell.sh":    "org.apache.zookeeper.ZooKeeperMain -server",
}

// scriptMentions lists each string in walinspect that names a script of Kafka, with the row of commandRows that runs
// its command.
var scriptMentions = map[string][]string{
	"kafka/doctor/commands.go kafka-server-start.sh":      {"added-dir", noCommand},
	"kafka/doctor/empty_dirs.go kafka-storage.sh":         {"added-dir"},
	"kafka/doctor/dynamic_settings.go zookeeper-shell.sh": {"invalid-settings"},
	"kafka/doctor/unknown_topics.go kafka-topics.sh":      {"lost-topics"},
	"kafka/serverlog/rules_cluster.go zookeeper-shell.sh": {"invalid-settings"},
	"kafka/serverlog/rules_settings.go kafka-features.sh": {"log-remedies"},
	"kafka/serverlog/rules_settings.go kafka-configs.sh":  {"log-remedies"},
	"kafka/serverlog/rules_settings.go kafka-storage.sh":  {noCommand, "new-cluster", noCommand},
	"kafka/kraft/rebuild.go kafka-features.sh":            {"rebuilt-metadata"},
	"kafka/kraft/recovery.go kafka-metadata-quorum.sh":    {inKRaftTests},
}

const (
	noCommand    = "the string only names the script"
	inKRaftTests = "TestControllerWithNewDiskVotesAgain in test/kraft"
)

type commandRow struct {
	name     string
	fixtures []string
	run      func(*console)
}

var bothQuorums = []string{"kraft", "dynamic"}

var commandRows = []commandRow{
	{"added-dir", bothQuorums, (*console).addLogDir},
	{"new-cluster", bothQuorums, (*console).formatNewCluster},
	{"new-controller", bothQuorums, (*console).formatAsMember},
	{"new-broker", bothQuorums, (*console).formatNewBroker},
	{"rebuilt-metadata", bothQuorums, (*console).raiseFeatures},
	{"log-remedies", bothQuorums, (*console).followLogRemedies},
	{"invalid-settings", []string{"zookeeper"}, (*console).correctZooKeeper},
	{"lost-topics", []string{"zookeeper"}, (*console).createLostTopic},
}

var scriptName = regexp.MustCompile(`\b(?:kafka|zookeeper)-[a-z-]+\.sh\b`)

// TestKafkaCommandsAreListed fails for a command of Kafka that doctor can print, but that no test runs.
func TestKafkaCommandsAreListed(t *testing.T) {
	const root = "../../walinspect/"
	top, _ := filepath.Glob(root + "*.go")
	nested, _ := filepath.Glob(root + "*/*.go")
	deep, _ := filepath.Glob(root + "*/*/*.go")
	found := map[string]int{}
	for _, file := range slices.Concat(top, nested, deep) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(file, -1, len(source)), source, nil, 0)
		for _, kind, text := s.Scan(); kind != token.EOF; _, kind, text = s.Scan() {
			for _, script := range scriptName.FindAllString(text, -1) {
				found[strings.TrimPrefix(file, root)+" "+script]++
			}
		}
	}
	listed := map[string]int{}
	for mention, rows := range scriptMentions {
		listed[mention] = len(rows)
		for _, name := range rows {
			isRow := slices.ContainsFunc(commandRows, func(r commandRow) bool { return r.name == name })
			if !isRow && name != noCommand && name != inKRaftTests {
				t.Errorf("%s: there is no row %s", mention, name)
			}
		}
	}
	if !maps.Equal(found, listed) {
		t.Errorf("the code has\n%v\nbut scriptMentions has\n%v", found, listed)
	}
}

// TestKafkaCommandsRunAsPrinted gives the commands that doctor prints to a shell. Only placeholders are replaced.
func TestKafkaCommandsRunAsPrinted(t *testing.T) {
	l := newLab(t)
	for _, row := range commandRows {
		for _, fixture := range row.fixtures {
			if name := fixture + " commands/" + row.name; l.wanted.MatchString(name) {
				t.Run(name, func(t *testing.T) {
					c := newConsole(t, l, fixture)
					row.run(c)
					for mention, rows := range scriptMentions {
						_, script, _ := strings.Cut(mention, " ")
						if slices.Contains(rows, row.name) && !c.hasRun[script] {
							t.Errorf("the row has not run %s", script)
						}
					}
				})
			}
		}
	}
}

// console is a shell in the directory of a node, with Kafka's scripts in bin/ and in the search path.
type console struct {
	*node
	t      *testing.T
	host   *host
	binDir string
	hasRun map[string]bool // by script
}

func newConsole(t *testing.T, l *lab, fixture string) *console {
	n := stageHealthy(t, fixture)
	c := &console{n, t, l.host(t, referenceVersion(n.fixture)), l.binaryDir(t), map[string]bool{}}
	var java []string
	for _, word := range c.host.java().Args {
		word = strings.Replace(word, "log4j2.properties", filepath.Join(c.host.dir, "log4j2.properties"), 1)
		java = append(java, advice.Quote(strings.Replace(word, "*", filepath.Join(c.host.dir, "*"), 1)))
	}
	for script, class := range scriptClasses {
		text := fmt.Sprintf("#!/bin/sh\nexec %s %s \"$@\"\n", strings.Join(java, " "), class)
		n.writeFile("bin/"+script, file{data: []byte(text), mode: 0o755})
	}
	if n.usesZooKeeper() {
		c.must(c.host.prepare(n))
		t.Cleanup(c.host.abandon)
	}
	return c
}

func (c *console) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *console) command(line string) *exec.Cmd {
	for _, script := range scriptName.FindAllString(line, -1) {
		c.hasRun[script] = true
	}
	c.t.Log("$", line)
	cmd := exec.Command("bash", "-c", line)
	cmd.Dir = c.dir
	cmd.SysProcAttr = asKafkaUser()
	cmd.Env = append(os.Environ(), "PATH="+c.path("bin")+":"+c.binDir+":"+os.Getenv("PATH"))
	return cmd
}

// run runs a line that must succeed, and returns its standard output. placeholders has pairs of a name and its value.
func (c *console) run(line string, placeholders ...string) string {
	c.t.Helper()
	cmd := c.command(strings.NewReplacer(placeholders...).Replace(line))
	var errorOutput strings.Builder
	cmd.Stderr = &errorOutput
	out, err := cmd.Output()
	if err != nil {
		c.t.Fatalf("running %s: %v\n%s%.3000s", line, err, out, &errorOutput)
	}
	return string(out)
}

func (c *console) doctor(flags ...string) string {
	out, _ := runDoctor(c.node, flags...)
	return out
}

// diagnoseLog returns what doctor prints for a log with one fatal error.
func (c *console) diagnoseLog(message string) string {
	c.write("server.log", []byte("ERROR Exiting Kafka due to fatal exception\n"+message))
	return c.doctor("--log", c.path("server.log"))
}

// find returns the first command in an output that begins with the given words, either quoted or as the next step.
func (c *console) find(out, words string) string {
	c.t.Helper()
	start := `((?:bin/)?` + words
	match := regexp.MustCompile(`(?m)'` + start + `[^']*)'|^next: ` + start + `.*)`).FindStringSubmatch(out)
	if match == nil {
		c.t.Fatalf("the output has no %s:\n%s", words, out)
	}
	return match[1] + match[2]
}

// start runs the command with which doctor starts Kafka, and waits until the broker serves.
func (c *console) start() *reader {
	c.t.Helper()
	cmd := c.command("exec " + c.find(c.doctor(), "kafka-server-start.sh") + " >kafka.log 2>&1")
	c.must(cmd.Start())
	ended := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(ended)
	}()
	c.t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGKILL) // it may have exited
		<-ended
	})
	r, err := newReader(c.host, c.node)
	c.must(err)
	c.t.Cleanup(r.client.Close)
	c.await("the broker serves", func() bool {
		select {
		case <-ended:
			c.t.Fatalf("Kafka has exited:\n%s", c.read("kafka.log"))
		default:
		}
		return isServing(r.client)
	})
	return r
}

// await allows more time than testenv.Eventually, because a JVM starts slowly.
func (c *console) await(what string, holds func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(4 * time.Minute); !holds(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("it is still not true that %s:\n%s", what, c.read("kafka.log"))
		}
	}
}

// expectRecords waits until a consumer gets all records of the fixture's plain topic.
func (c *console) expectRecords() {
	c.t.Helper()
	wanted := maps.Clone(c.archive.served)
	maps.DeleteFunc(wanted, func(label string, _ bool) bool { return !strings.HasPrefix(label, "<"+plainTopic) })
	c.await("all records are served", func() bool {
		out, _ := c.command("chronik consume " + plainTopic + " --until-end --timeout 30s -b " + c.address()).Output()
		return len(wanted) > 0 && len(wanted.without(findLabels(out))) == 0
	})
}

// format runs the command that formats the node. The doctor that follows it may find other causes, so it is left out.
func (c *console) format(clusterID string) {
	c.t.Helper()
	format, _, _ := strings.Cut(c.find(c.doctor(), "kafka-storage.sh format"), " && ")
	c.run("CLUSTER_ID=" + clusterID + "; " + format)
}

func (c *console) addLogDir() {
	c.makeDir("added")
	c.set("log.dirs", c.path(firstDir)+","+c.path(secondDir)+","+c.path("added"))
	c.format("")
	c.start()
	c.expectRecords()
}

func (c *console) wipe() {
	c.empty(firstDir)
	c.empty(secondDir)
}

func (c *console) formatNewCluster() {
	id := c.run(c.find(c.diagnoseLog("CLUSTER_ID is required"), "kafka-storage.sh random-uuid"))
	c.wipe()
	c.format(strings.TrimSpace(id))
	c.start()
}

// formatAsMember formats a node whose quorum has other controllers. It must not become a quorum of its own.
func (c *console) formatAsMember() {
	c.wipe()
	others := []any{c.port + 2, c.port + 3}
	switch isBroker := strings.Contains(string(c.read(serverConfig)), "process.roles=broker\n"); {
	case c.fixture.mode == dynamicMode:
		c.set("controller.quorum.bootstrap.servers", fmt.Sprintf("127.0.0.1:%d,127.0.0.1:%d", others...))
	case isBroker:
		c.set("controller.quorum.voters", fmt.Sprintf("2@127.0.0.1:%d,3@127.0.0.1:%d", others...))
	default:
		const voters = "2@127.0.0.1:%d,3@127.0.0.1:%d,1@127.0.0.1:%d"
		c.set("controller.quorum.voters", fmt.Sprintf(voters, append(others, c.port+1)...))
	}
	c.format(otherID)
	voters := kraft.Load(vfs.OS, c.path(metadataDir)).Image.Voters
	if len(voters) > 0 || len(c.glob("data?/meta.properties")) != 2 {
		c.t.Errorf("the node has the voters %v, and %v", voters, c.glob("data?/*"))
	}
}

func (c *console) formatNewBroker() {
	c.set("process.roles", "broker")
	c.set("listeners", "PLAINTEXT://"+c.address())
	c.formatAsMember()
}

// applyPlan follows doctor's advice to plan a repair, and returns the output of the plan.
func (c *console) applyPlan() string {
	c.t.Helper()
	plan := c.run(c.find(c.doctor(), "chronik repair plan"))
	c.run(suggestion.FindStringSubmatch(plan)[1])
	return plan
}

func (c *console) raiseFeatures() {
	c.remove(metadataDir)
	c.remove(firstDir + "/bootstrap.checkpoint")
	c.remove(secondDir + "/bootstrap.checkpoint")
	upgrade := c.find(c.applyPlan(), "kafka-features.sh")
	c.start()
	before := kraft.Load(vfs.OS, c.path(metadataDir)).Image.Features["metadata.version"]
	c.run(upgrade, "HOST:PORT", c.address(), "NAME=LEVEL", "metadata.version=30")
	after := kraft.Load(vfs.OS, c.path(metadataDir)).Image
	if after.Features["metadata.version"] <= before || after.Dynamic != (c.fixture.mode == dynamicMode) {
		c.t.Errorf("metadata.version was %d; the features are now %v, and the quorum is dynamic: %t", before,
			after.Features, after.Dynamic)
	}
	c.expectRecords()
}

func (c *console) followLogRemedies() {
	upgrade := c.find(c.diagnoseLog("No MetadataVersion with feature level 99"), "kafka-features.sh")
	alter := c.find(c.diagnoseLog("config contains invalid values"), "kafka-configs.sh")
	c.start()
	c.run(upgrade, "HOST:PORT", c.address(), "RELEASE", "4.3")
	c.run(alter, "HOST:PORT", c.address(), "TYPE", "topics", "NAME", plainTopic, "KEY=VALUE", "flush.ms=1234")
	after := kraft.Load(vfs.OS, c.path(metadataDir)).Image
	got := after.TopicConfig(plainTopic, "flush.ms")
	if got != "1234" || after.Dynamic != (c.fixture.mode == dynamicMode) {
		c.t.Errorf("flush.ms is %q, and the quorum is dynamic: %t", got, after.Dynamic)
	}
}

func (c *console) zooKeeperAddress() string { return fmt.Sprint("127.0.0.1:", c.port+1) }

func (c *console) correctZooKeeper() {
	const (
		invalid = `'{"version":1,"config":{"producer_byte_rate":"x","flush.ms":"x"}}'`
		valid   = `'{"version":1,"config":{}}'`
	)
	missing := c.diagnoseLog("org.apache.zookeeper.KeeperException$NoNodeException: KeeperErrorCode = NoNode")
	fromLog := c.find(missing, "zookeeper-shell.sh")
	shell := "zookeeper-shell.sh " + c.zooKeeperAddress()
	c.run(shell + " set /config/topics/" + plainTopic + " " + invalid)
	c.run(c.find(c.doctor(), "zookeeper-shell.sh"))

	c.run(shell + " create /config/users/app " + invalid)
	out := c.doctor()
	for _, get := range []string{c.find(out, `zookeeper-shell.sh \S+ get`), fromLog} {
		stored := c.run(get, "HOST:PORT", c.zooKeeperAddress(), "PATH", "/config/users/app")
		if !strings.Contains(stored, "producer_byte_rate") {
			c.t.Errorf("the command prints %s", stored)
		}
	}
	c.run(c.find(out, `zookeeper-shell.sh \S+ set`), "JSON", valid)
	c.start()
	c.expectRecords()
}

func (c *console) createLostTopic() {
	c.run("zookeeper-shell.sh " + c.zooKeeperAddress() + " deleteall /brokers/topics/" + plainTopic)
	c.set("offsets.topic.replication.factor", "3") // evidence of other brokers
	c.applyPlan()
	c.start()
	c.run(c.find(c.doctor("--live"), "kafka-topics.sh"), "TOPIC", plainTopic, "BROKERS", "1,1")
	c.expectRecords()
}
