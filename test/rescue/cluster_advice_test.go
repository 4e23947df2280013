//go:build linux

package main

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect/kafka/kraft"
)

var recordClusters = flag.Bool("record", false, "TestClustersOnKafka writes missing fixtures, and its rows of the table")

const clusterTable = "testdata/clusters.txt"

// clusterSituation is a fault of a stopped cluster.
type clusterSituation struct {
	name     string
	state    string
	minNodes int
	damage   func(*cluster)
}

var clusterSituations = []clusterSituation{
	{"healthy", stoppedState, 1, func(*cluster) {}},
	{"all-logs-lost", stoppedState, 1, func(c *cluster) { c.removeMetadata(c.ids()...) }},
	{"started-without-logs", restartedState, 1, func(*cluster) {}},
	{"setting-destroyed", stoppedState, 1, (*cluster).destroyLastSetting},
	{"only-outdated-log-left", stoppedState, 3, func(c *cluster) { c.removeMetadata(1, 2) }},
	{"third-log-lost", stoppedState, 3, func(c *cluster) { c.removeMetadata(3) }},
	{"two-disks-lost", stoppedState, 3, func(c *cluster) {
		for _, id := range []int{1, 3} {
			c.remove(dirOf(id))
			c.makeDir(dirOf(id))
		}
	}},
	{"recovered-without-third", stoppedState, 3, func(c *cluster) {
		c.removeMetadata(1, 2)
		operator := &clusterOperator{cluster: c, insists: true}
		operator.recoverNodes(1, 2)
		operator.recoverNodes(1, 2, 3)
	}},
	{"third-joined-after-recovery", forgottenState, 3, func(*cluster) {}},
	{"first-has-bad-batches", stoppedState, 3, func(c *cluster) { c.destroyLastRecords(1) }},
	{"second-has-bad-batches", stoppedState, 3, func(c *cluster) { c.destroyLastRecords(2) }},
	{"first-lacks-partition", stoppedState, 3, func(c *cluster) { c.remove("n1/extended-0") }},
	{"second-lacks-partition", stoppedState, 3, func(c *cluster) { c.remove("n2/extended-0") }},
}

func (c *cluster) removeMetadata(ids ...int) {
	for _, id := range ids {
		c.remove(dirOf(id) + "/__cluster_metadata-0")
	}
}

func zeroLast(text string) func([]byte) []byte {
	return func(data []byte) []byte {
		clear(data[bytes.LastIndex(data, []byte(text)):][:len(text)])
		return data
	}
}

// destroyLastSetting damages the record that has extended a retention, in every log that has it.
func (c *cluster) destroyLastSetting() {
	for _, id := range c.ids()[:min(c.nodes, 2)] {
		c.rewrite(c.pick(dirOf(id)+"/__cluster_metadata-0/*.log", -1), zeroLast("retention.ms"))
	}
}

// destroyLastRecords damages a partition that has an eligible leader replica, and one that has none.
func (c *cluster) destroyLastRecords(id int) {
	for _, topic := range []string{keptTopic, extendedTopic} {
		c.rewrite(c.pick(dirOf(id)+"/"+topic+"-0/*.log", -1), zeroLast("<"+topic+"#"))
	}
}

// clusterOperator follows the advice on all nodes.
type clusterOperator struct {
	*cluster
	insists    bool // it applies a recovery that lacks a node
	applied    []string
	transcript string
}

// run runs a line in the cluster's directory, and returns its output and the commands that it suggests.
func (o *clusterOperator) run(line string) (out string, next []string) {
	line, then, _ := strings.Cut(line, " && ")
	words := strings.Fields(line)
	if words[0] == "cp" {
		o.must(exec.Command(words[0], words[1:]...).Run())
		o.applied = append(o.applied, words[0])
		return "", []string{then}
	}
	out, _ = runOffline(words[1:]...)
	o.transcript += fmt.Sprintf("$ %s\n%s", line, out)
	if slices.Contains(words, "--apply") {
		o.applied = append(o.applied, words[1]+regexp.MustCompile(` --from`).FindString(line))
	}
	for _, match := range suggestion.FindAllStringSubmatch(out, -1) {
		next = append(next, match[1])
	}
	return out, next
}

var applyCommand = regexp.MustCompile(`chronik recover apply .*`)

func (o *clusterOperator) recoverNodes(ids ...int) {
	dir := o.t.TempDir()
	plan := "chronik recover plan --out " + filepath.Join(dir, "plan.json")
	for _, id := range ids {
		file := filepath.Join(dir, kraft.SurvivorFile(int32(id)))
		o.run("chronik recover collect --config " + o.path(settingsOf(id)) + " --out " + file)
		plan += " " + file
	}
	out, lines := o.run(plan)
	if len(ids) < o.nodes && slices.ContainsFunc(lines, applyCommand.MatchString) {
		o.t.Errorf("the next step applies a recovery that lacks a node:\n%s", out)
	}
	if o.insists {
		lines = applyCommand.FindAllString(out, -1)
	}
	if !slices.ContainsFunc(lines, applyCommand.MatchString) {
		o.t.Fatalf("there is no recovery to apply:\n%s", o.transcript)
	}
	for _, line := range lines {
		if _, next := o.run(line); len(next) > 0 {
			if out, _ := o.run(next[len(next)-1]); strings.Contains(out, "applied:") &&
				!strings.Contains(out, doctorAgain) {
				o.t.Errorf("the step after a recovery is not doctor:\n%s", out)
			}
		}
	}
}

// obey follows doctor on each node, until it advises the start.
func (o *clusterOperator) obey() {
	for _, id := range o.ids() {
		doctor := "chronik doctor --config " + o.path(settingsOf(id))
		line := doctor
		for steps := 0; !strings.Contains(line, "kafka-server-start"); steps++ {
			if steps == 10 || !(strings.HasPrefix(line, "chronik ") || strings.HasPrefix(line, "cp ")) {
				o.t.Fatalf("the advice for node %d ends with %q:\n%s", id, line, o.transcript)
			}
			var next []string
			if strings.HasPrefix(line, "chronik recover collect") {
				o.recoverNodes(o.ids()...)
			} else {
				_, next = o.run(strings.ReplaceAll(line, "OTHER_LOG_DIR", o.path(dirOf(id%2+1))))
			}
			line = slices.Concat([]string{doctor}, next)[len(next)]
		}
	}
}

// describe names what was applied, and what the metadata then lets Kafka do to the topics.
func (o *clusterOperator) describe() string {
	image := kraft.Load(vfs.OS, o.path("n1/__cluster_metadata-0")).Image
	parts := []string{cmp.Or(strings.Join(slices.Compact(o.applied), ", "), "nothing")}
	for _, topic := range clusterTopics {
		switch {
		case image.TopicConfig(topic, "cleanup.policy") == "compact":
			parts = append(parts, "compacts "+topic)
		case image.TopicConfig(topic, "retention.ms") != "-1":
			parts = append(parts, "expires "+topic)
		case image.TopicConfig(topic, "remote.storage.enable") == "true":
			parts = append(parts, "uploads "+topic)
		}
	}
	return strings.Join(parts, "; ")
}

// clusterResult is a row of the table. Its numbers count records.
type clusterResult struct {
	existing, untouched, advised int
	advice                       string
}

const clusterCounts = "%d exist, %d without advice, %d with it"

func readClusterTable(t *testing.T) map[string]clusterResult {
	text, err := os.ReadFile(clusterTable)
	if err != nil {
		t.Fatal(err)
	}
	table := map[string]clusterResult{}
	for line := range strings.Lines(string(text)) {
		fields := strings.Split(strings.TrimSpace(line), " | ")
		r := clusterResult{advice: fields[2]}
		if _, err := fmt.Sscanf(fields[1], clusterCounts, &r.existing, &r.untouched, &r.advised); err != nil {
			t.Fatalf("parsing the counts in the line %q: %v", line, err)
		}
		table[strings.TrimSpace(fields[0])] = r
	}
	return table
}

func writeClusterTable(table map[string]clusterResult) error {
	var text []byte
	for _, name := range slices.Sorted(maps.Keys(table)) {
		r := table[name]
		text = fmt.Appendf(text, "%-40s | "+clusterCounts+" | %s\n", name, r.existing, r.untouched, r.advised, r.advice)
	}
	return os.WriteFile(clusterTable, text, 0o644)
}

func eachClusterRow(visit func(name string, s shape, situation clusterSituation)) {
	for _, s := range shapes {
		for _, situation := range clusterSituations {
			if s.nodes >= situation.minNodes {
				visit(s.name+" "+situation.name, s, situation)
			}
		}
	}
}

func stageCluster(t *testing.T, s shape, situation clusterSituation) *cluster {
	c := newCluster(t, s)
	c.load(situation.state)
	situation.damage(c)
	c.must(nil)
	return c
}

// existing returns the records that are in an intact batch on any node or in remote storage.
func (c *cluster) existing() labels {
	found := survivors(c.node)
	c.eachFile("remote", func(name string) { maps.Copy(found, findLabels(c.read(name))) })
	return found
}

// TestClusterTable checks that the advice is still that with which Kafka has served every record. It leaves half of
// the rows with one voter to the next test, and with -short also the rows with more voters.
func TestClusterTable(t *testing.T) {
	checkClusterRows(t, func(i int, s shape) bool {
		if s.voters > 1 {
			return !testing.Short()
		}
		return i%2 == 0
	})
}

func TestClusterTableOnMoreRows(t *testing.T) {
	skipLongTest(t)
	checkClusterRows(t, func(i int, s shape) bool { return s.voters <= 1 && i%2 == 1 })
}

func checkClusterRows(t *testing.T, isSelected func(i int, s shape) bool) {
	table := readClusterTable(t)
	i := -1
	eachClusterRow(func(name string, s shape, situation clusterSituation) {
		i++
		if !isSelected(i, s) {
			return
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := &clusterOperator{cluster: stageCluster(t, s, situation)}
			existing := len(o.existing())
			o.obey()
			if r := table[name]; o.describe() != r.advice || r.advised != existing || r.advised < r.untouched {
				t.Errorf("%d records exist, and the advice is %q; the table has %+v\n%s", existing, o.describe(), r,
					o.transcript)
			}
		})
	})
}

// TestClustersOnKafka follows the advice in the selected rows. Kafka must then serve every record that still exists.
func TestClustersOnKafka(t *testing.T) {
	l := newLab(t)
	h := l.clusterHost(t)
	table := readClusterTable(t)
	eachClusterRow(func(name string, s shape, situation clusterSituation) {
		if !l.wanted.MatchString(name) {
			return
		}
		if _, err := os.Stat(archivePath(versions[0], s.name)); err != nil && *recordClusters {
			generateCluster(t, h, s)
		}
		t.Run(name, func(t *testing.T) {
			o := &clusterOperator{cluster: stageCluster(t, s, situation)}
			existing := o.existing()
			o.obey()
			r := clusterResult{existing: len(existing), advice: o.describe()}
			served, isSound := o.count(h)
			if missing := existing.without(served); len(missing) > 0 || !isSound {
				t.Fatalf("the cluster is sound: %t; it lacks %q\n%s%.6000s", isSound, missing, o.transcript, h.logged())
			}
			if !*recordClusters {
				return
			}
			r.advised = len(served)
			if len(o.applied) > 0 {
				served, _ = stageCluster(t, s, situation).count(h)
			}
			r.untouched = len(served)
			table[name] = r
			o.must(writeClusterTable(table))
		})
	})
}
