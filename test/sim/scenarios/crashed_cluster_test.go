package scenarios

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/test/sim/world"
)

// incident is a cluster with known contents, and an operator who has `chronik recover`.
type incident struct {
	*world.Cluster
	w       *world.World
	written map[string][]string // the acknowledged values of each topic; value N is in partition N modulo 3
	// isOffline makes the operator give the directories of the stopped nodes.
	isOffline  bool
	transcript []string // the lines that `recover` has printed
	commands   int
}

const retentionSetting = "retention.ms=123456789"

// newIncident starts a cluster with the topic orders and the group billing.
func newIncident(w *world.World, size int, settings ...string) *incident {
	in := newEmptyIncident(w, size, settings...)
	in.addOrders()
	return in
}

// newEmptyIncident is newIncident without addOrders.
func newEmptyIncident(w *world.World, size int, settings ...string) *incident {
	in := &incident{w: w, written: map[string][]string{}}
	in.Cluster = w.NewCluster(size, slices.Concat(clitest.Settings, settings)...)
	in.Start()
	in.AwaitHealthy()
	return in
}

func (in *incident) addOrders() {
	in.MustRun("topic create orders --partitions 3 --set " + retentionSetting)
	in.produce("orders", 20)
	in.MustRun("consume orders --group billing --count 5")
}

func (in *incident) produce(topic string, count int) {
	client := in.Client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	for range count {
		n := len(in.written[topic])
		r := &kgo.Record{Topic: topic, Partition: int32(n % 3), Value: fmt.Appendf(nil, "%s-value-%d", topic, n)}
		in.w.Must(client.ProduceSync(in.w.Context(), r).FirstErr())
		in.written[topic] = append(in.written[topic], string(r.Value))
	}
}

func (in *incident) node(id int) *world.Machine { return in.Machines[id-1] }

// crash kills all nodes, once they have told each other how far their logs reach.
func (in *incident) crash() {
	time.Sleep(2 * time.Second)
	in.w.Kill(slices.DeleteFunc(slices.Clone(in.Machines), func(m *world.Machine) bool { return !m.IsRunning() })...)
}

// remove removes the names that match patterns from the data directory of a stopped node.
func (in *incident) remove(m *world.Machine, patterns ...string) {
	m.RemoveFiles(m.DataDir(), patterns...)
}

// snapshot returns copies of all disks, as they are after a crash.
func (in *incident) snapshot() (disks []*vfstest.Mem) {
	for _, m := range in.Machines {
		disks = append(disks, m.Disk().Kill())
	}
	return disks
}

// restart starts the nodes as a service manager does, unless the operator works on their directories.
func (in *incident) restart() {
	if !in.isOffline {
		in.Start()
		time.Sleep(15 * time.Second)
	}
}

// recoverLine returns the first command of the operator.
func (in *incident) recoverLine() string {
	if !in.isOffline {
		return "chronik recover --bootstrap " + in.Bootstrap()
	}
	line := "chronik recover"
	for _, m := range in.Machines {
		line += " " + m.DataDir()
	}
	return line
}

// typeIn runs a command of the recovery.
func (in *incident) typeIn(line string) world.Result {
	r := in.w.Exec(world.Command{Line: line})
	in.commands++
	rows := 0
	for text := range strings.Lines(r.Stdout) {
		rows += max(1, (len(text)+98)/100)
	}
	if strings.HasPrefix(line, "chronik recover") && !strings.Contains(line, "--verbose") && rows > 24 {
		in.w.Errorf("%s takes %d rows of 100 columns:\n%s", line, rows, r.Stdout)
	}
	in.transcript = append(in.transcript, strings.Split(strings.TrimSpace(r.Output()), "\n")...)
	return r
}

var applyLine = regexp.MustCompile(`(?m)To do it: (chronik .*)$`)

// plan runs a command that must print a plan, and returns its output and the line that applies it.
func (in *incident) plan(line string) (text, apply string) {
	in.w.Helper()
	r := in.typeIn(line)
	m := applyLine.FindStringSubmatch(r.Stdout)
	if r.Code != 0 || m == nil {
		in.w.Fatalf("%s makes no plan: %s", line, r.Output())
	}
	return r.Stdout, m[1]
}

// recover makes a plan and applies it. It returns the text of the plan.
func (in *incident) recover(flags string) string {
	in.w.Helper()
	text, apply := in.plan(in.recoverLine() + flags)
	if r := in.typeIn(apply); r.Code != 0 {
		in.w.Fatalf("%s failed: %v\nthe plan was\n%s", apply, r.Err(), text)
	}
	if in.isOffline {
		in.Start()
		in.AwaitHealthy()
	}
	return text
}

// findMissing returns the acknowledged values of a topic that the cluster does not serve.
func (in *incident) findMissing(topic string) []string {
	served := strings.Fields(in.Run("consume " + topic + " --until-end").Stdout)
	return slices.DeleteFunc(slices.Clone(in.written[topic]), func(v string) bool { return slices.Contains(served, v) })
}

// checkRecords checks that all records are served at once, and that the cluster takes a write with acks=all.
func (in *incident) checkRecords() {
	in.w.Helper()
	for topic := range in.written {
		if missing := in.findMissing(topic); len(missing) > 0 {
			in.w.Fatalf("%v are missing after:\n%s", missing, strings.Join(in.transcript, "\n"))
		}
	}
	in.produce("orders", 3)
}

// queryJSON decodes the data of a command's JSON output.
func queryJSON[T any](w *world.World, r world.Result) T {
	w.Helper()
	var document struct{ Data T }
	if err := json.Unmarshal([]byte(r.Stdout), &document); err != nil {
		w.Fatalf("decoding the JSON output: %v: %s", err, r.Output())
	}
	return document.Data
}
