package scenarios

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// migration is a source with the topics orders and audit, of 100 records each, and a cluster that can mirror it.
type migration struct {
	*world.World
	there, here migrationSide
}

type migrationSide struct {
	*world.Cluster
	w *world.World
}

// migrate runs a scenario with a target of the given size. Everybody may use what has no ACL.
func migrate(t *testing.T, size int, scenario func(*migration)) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		settings := []string{
			"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"allow.everyone.if.no.acl.found=true",
		}
		m := &migration{World: w, there: migrationSide{startNode(w, settings...), w}}
		settings = slices.Concat(clitest.Settings, settings, []string{"super.users=User:ANONYMOUS"})
		m.here = migrationSide{w.NewCluster(size, settings...), w}
		m.here.Start()
		m.here.AwaitHealthy()
		for _, topic := range []string{"orders", "audit"} {
			m.there.MustRun("topic create --partitions 1 " + topic)
			m.there.put(topic, 100)
		}
		scenario(m)
	})
}

// link starts or changes the link, and waits until it has no problem.
func (m *migration) link(flags string) {
	m.Helper()
	m.here.MustRun("mirror start --from " + m.there.Bootstrap() + " " + flags)
	m.here.await(0, "mirror status --idle 0s --write-back")
}

func (m *migration) promote(flags string) {
	m.Helper()
	m.here.await(0, "mirror promote --idle 0s "+flags)
}

var advisedCommand = regexp.MustCompile(`next: .*?(chronik .*)`)

// follow runs the first command that an output advises, and returns its output.
func (m *migration) follow(output string) string {
	m.Helper()
	match := advisedCommand.FindStringSubmatch(output)
	if match == nil {
		m.Fatalf("no command is advised in:\n%s", output)
	}
	r := m.Exec(world.Command{Line: match[1] + " --yes"})
	m.Must(r.Err())
	return r.Output()
}

// expect runs a command once. It must exit with code and print the texts.
func (s migrationSide) expect(code int, line string, texts ...string) string {
	s.w.Helper()
	return s.retry(0, code, line, texts)
}

// await is expect for a command that is repeated until then.
func (s migrationSide) await(code int, line string, texts ...string) string {
	s.w.Helper()
	return s.retry(waitLimit, code, line, texts)
}

func (s migrationSide) retry(limit time.Duration, code int, line string, texts []string) (output string) {
	s.w.Helper()
	s.w.Must(world.Retry(limit, func() error {
		r := s.Run(line)
		output = r.Output()
		if r.Code != code {
			return fmt.Errorf("%s exits with %d, want %d:\n%s", line, r.Code, code, output)
		}
		return checkContains(output, texts...)
	}))
	return output
}

// put writes one batch.
func (s migrationSide) put(topic string, records int) {
	s.w.Helper()
	s.MustRun("produce " + topic + strings.Repeat(" record", records))
}

// take lets a member of a group read and commit records. group may be followed by flags.
func (s migrationSide) take(group, topic string, records int) {
	s.w.Helper()
	s.MustRun(fmt.Sprintf("consume %s --count %d --timeout 1m --group %s", topic, records, group))
}

// commit commits an offset without joining the group.
func (s migrationSide) commit(group, topic string, offset int64) error {
	admin := kadm.NewClient(s.Client())
	defer admin.Close()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, offset, -1)
	return admin.CommitAllOffsets(world.Within(waitLimit), group, offsets)
}

// keepCommitting commits a higher offset every second, until the result is called.
func (s migrationSide) keepCommitting(group, topic string) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		for offset := int64(1); ctx.Err() == nil && s.commit(group, topic, offset) == nil; offset++ {
			time.Sleep(time.Second)
		}
	}()
	time.Sleep(5 * time.Second)
	return stop
}

// join starts a member that stays until it is closed.
func (s migrationSide) join(group, topic string) *kgo.Client {
	s.w.Helper()
	client := s.Client(kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic))
	s.await(0, "group describe "+group, "Stable")
	return client
}

// awaitOffset waits until a group of any type is at an offset.
func (s migrationSide) awaitOffset(group, topic string, want int64) {
	s.w.Helper()
	admin := kadm.NewClient(s.Client())
	defer admin.Close()
	s.w.Must(world.Retry(waitLimit, func() error {
		committed, _ := admin.FetchOffsets(world.Within(time.Second), group)
		starts, _ := admin.DescribeShareGroupOffsets(world.Within(time.Second), group)
		if got := max(committed[topic][0].At, starts[group].Offsets[topic][0].StartOffset); got != want {
			return fmt.Errorf("group %s is at offset %d in %s, want %d", group, got, topic, want)
		}
		return nil
	}))
}

// awaitRecords waits until a topic has a number of records.
func (s migrationSide) awaitRecords(topic string, want int) {
	s.w.Helper()
	s.w.Must(world.Retry(waitLimit, func() error {
		if got := strings.Count(s.Run("consume --from beginning --until-end "+topic).Stdout, "\n"); got != want {
			return fmt.Errorf("topic %s has %d records, want %d", topic, got, want)
		}
		return nil
	}))
}

// restart cuts the power of all nodes, and starts them again.
func (s migrationSide) restart() {
	s.w.CutPower(s.Machines...)
	s.Start()
	s.w.Must(awaitReady(s.Machines))
}

// saveDisk returns a function that sets a single node back to the present moment.
func (s migrationSide) saveDisk() (restore func()) {
	machine := s.Machines[0]
	s.Stop()
	disk := machine.Disk()
	saved := disk.Kill()
	machine.SetDisk(disk.Kill())
	s.Start()
	s.w.Must(awaitReady(s.Machines))
	return func() {
		s.Stop()
		machine.SetDisk(saved)
		s.Start()
		s.w.Must(awaitReady(s.Machines))
	}
}
