package main

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/client/recordcopy"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/sim/world"
)

// copiedRecords need three transactions.
const copiedRecords = 1500

// copyFixture is a cluster whose topic "source" has numbered records of 40 keys.
type copyFixture struct {
	*world.Cluster
	w    *world.World
	want map[string][]string // the values by key
}

func newCopyFixture(w *world.World, nodes int) *copyFixture {
	f := &copyFixture{w.NewCluster(nodes, clitest.Settings...), w, map[string][]string{}}
	f.Start()
	f.AwaitHealthy()
	f.MustRun("topic create source --partitions 3")
	var input strings.Builder
	for i := range copiedRecords {
		key := fmt.Sprint("k", i%40)
		fmt.Fprintf(&input, "%s:%d\n", key, i)
		f.want[key] = append(f.want[key], fmt.Sprint(i))
	}
	w.Must(w.Exec(world.Command{Line: "produce source -K : -b " + f.Bootstrap(), Stdin: input.String()}).Err())
	return f
}

// newTarget creates a topic, and returns the command that copies the source into it.
func (f *copyFixture) newTarget(topic string) world.Command {
	f.MustRun("topic create --partitions 4 " + topic)
	return world.Command{Line: fmt.Sprintf("topic copy source %s --apply -b %s", topic, f.Bootstrap())}
}

// expectCopy checks that each key has each of its values once, in order.
func (f *copyFixture) expectCopy(topic string) {
	got := map[string][]string{}
	for line := range strings.FieldsSeq(f.MustRun(`consume --until-end --format '%k:%v\n' ` + topic)) {
		key, value, _ := strings.Cut(line, ":")
		got[key] = append(got[key], value)
	}
	if !maps.EqualFunc(got, f.want, slices.Equal) {
		f.w.T.Fatalf("%s differs from the source; it has %d keys, and for k0 the values %v, want %v", topic, len(got),
			got["k0"], f.want["k0"])
	}
}

func TestCopyIsKilledAtEachWrite(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		f := newCopyFixture(w, 1)
		resumed := 0
		for writes, wasKilled := 1, true; wasKilled; writes++ {
			topic := fmt.Sprint("target", writes)
			command := f.newTarget(topic)
			killed := command
			killed.KillAfter = writes
			wasKilled = w.Exec(killed).Code != 0
			again := w.Exec(command)
			w.Must(again.Err())
			if strings.Contains(again.Stdout, "the unfinished run, which this one continues") {
				resumed++
			}
			f.expectCopy(topic)
		}
		if resumed == 0 {
			w.T.Error("no run was killed between two transactions, want at least one")
		}
	})
}

func TestCopyBesideItselfAndANodeFailure(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		f := newCopyFixture(w, 3)
		command := f.newTarget("twice")
		runs := []*world.Process{w.Start(command), w.Start(command)}
		for _, run := range runs {
			if r := run.Wait(); r.Code != 0 {
				w.T.Logf("one run has ended with: %s", r.Stderr)
			}
		}
		w.Must(w.Exec(command).Err())
		f.expectCopy("twice")

		command = f.newTarget("failover")
		run := w.Start(command)
		time.Sleep(10 * time.Millisecond)
		w.Kill(f.Machines[1])
		run.Wait()
		w.Await(func() error { return w.Exec(command).Err() })
		f.expectCopy("failover")
	})
}

// TestCopyNoticesReusedOffsets replaces the disk of the source with an older snapshot. The log then grows past the
// offsets that the copy has covered.
func TestCopyNoticesReusedOffsets(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		source, target := w.NewCluster(1, clitest.Settings...), w.NewCluster(1, clitest.Settings...)
		for _, c := range []*world.Cluster{source, target} {
			c.Start()
			c.AwaitHealthy()
			c.MustRun("topic create orders --partitions 1")
		}
		w.Must(w.Exec(world.Command{Line: "context set other --bootstrap " + target.Bootstrap()}).Err())
		source.MustRun("produce orders a")
		source.Stop()
		snapshot := source.Machines[0].Disk().Kill()
		source.Start()
		source.AwaitHealthy()
		source.MustRun("produce orders b c")
		const line = "topic copy orders orders --to-context other --apply"
		source.MustRun(line)
		source.Stop()
		source.Machines[0].SetDisk(snapshot)
		source.Start()
		source.AwaitHealthy()
		source.MustRun("produce orders x y z")
		if r := source.Run(line); r.Code != exit.Refused || !strings.Contains(r.Stderr, "another record at offset 2") {
			w.T.Errorf("the copy has ended with %d, want a refusal that names offset 2: %s", r.Code, r.Output())
		}
	})
}

// A quota delays a client for as long as its last request has cost, which for a large transaction is longer than its
// timeout. The last record alone takes 100 s.
func TestCopyAdvancesUnderQuotas(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(1, clitest.Settings...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create source target --partitions 3")
		noise := make([]byte, 300_000)
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
		var values []string
		for value := range slices.Chunk([]byte(base64.StdEncoding.EncodeToString(noise)), 1000) {
			values = append(values, string(value))
		}
		values = append(values[:200], strings.Join(values[200:], ""))
		for part := range slices.Chunk(values, 20) {
			w.Must(w.Exec(world.Command{
				Line: "produce source -b " + c.Bootstrap(), Stdin: strings.Join(part, "\n") + "\n",
			}).Err())
		}
		c.MustRun("quota set clients produce=2KiB/s fetch=25KiB/s")
		run := w.Start(world.Command{Line: "topic copy source target --apply -b " + c.Bootstrap()})
		time.Sleep(5 * time.Minute)
		w.Must(run.Wait().Err())
		c.MustRun("quota set clients fetch=1GiB/s")
		all := c.MustRun("consume target --until-end --isolation uncommitted")
		if got := strings.Count(all, "\n"); got != len(values) {
			w.T.Errorf("the target has %d records, including aborted ones; want %d", got, len(values))
		}
	})
}

// The value of the progress has only the fields that its first format had.
func TestCopyContinuesMinimalProgress(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(1, clitest.Settings...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create source target --partitions 1")
		c.MustRun("topic create _chronik_copies --partitions 1 --set cleanup.policy=compact")
		c.MustRun("produce source -K : k:a k:b k:c")
		c.MustRun("topic copy source target --until 2 --progress-topic elsewhere --apply")
		var plan struct{ Data recordcopy.Summary }
		w.Must(json.Unmarshal([]byte(c.MustRun("topic copy source target -o json")), &plan))
		const value = `{"version":1,"source":"source","target":"target","complete":true,` +
			`"partitions":{"0":{"covered":[{"first":0,"end":2}]}}}`
		c.MustRun(fmt.Sprintf("produce _chronik_copies -K = '%s=%s'", plan.Data.TransactionalID, value))
		if r := c.Run("topic copy source target --key k"); r.Code != exit.Refused ||
			!strings.Contains(r.Stderr, "may have received 2 records") {
			w.T.Errorf("a run with other filters has ended with %d, want a refusal of 2 records: %s", r.Code, r.Output())
		}
		c.MustRun("topic copy source target --apply")
		if got := c.MustRun("consume target --until-end"); got != "a\nb\nc\n" {
			w.T.Errorf("the target has %q, want each record once", got)
		}
	})
}

func TestCopyBesideOtherFilters(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		f := newCopyFixture(w, 1)
		all := f.newTarget("target")
		filtered := all
		filtered.Line += " --key-regex ''"
		for _, run := range []*world.Process{w.Start(all), w.Start(filtered)} {
			if r := run.Wait(); r.Code != 0 && !strings.Contains(r.Stderr, "with other filters is copying") {
				w.T.Errorf("one run has failed, and does not name the other: %s", r.Stderr)
			}
		}
		w.Must(w.Exec(all).Err())
		f.expectCopy("target")
	})
}

// The quota makes the copy slow enough for a deletion between its two fetches of a partition.
func TestCopyGoesOnAfterDeletion(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(1, clitest.Settings...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create source target --partitions 1")
		noise, random := make([]byte, 450_000), rand.NewChaCha8([32]byte{})
		for range 5 {
			_, _ = random.Read(noise)
			w.Must(w.Exec(world.Command{
				Line: "produce source -b " + c.Bootstrap(), Stdin: base64.StdEncoding.EncodeToString(noise) + "\n",
			}).Err())
		}
		c.MustRun("quota set clients produce=20KiB/s")
		line := "topic copy source target --apply -b " + c.Bootstrap()
		run := w.Start(world.Command{Line: line})
		time.Sleep(5 * time.Second)
		c.MustRun("topic delete-records source --before 4 --yes")
		time.Sleep(2 * time.Minute)
		for _, r := range []world.Result{run.Wait(), w.Exec(world.Command{Line: line})} {
			if r.Code != exit.Incomplete || !strings.Contains(r.Stderr, " to 3; ") {
				w.T.Errorf("a run has ended with %d, want the missing offsets up to 3: %s", r.Code, r.Output())
			}
		}
		if got := c.MustRun("consume target --until-end --from -2"); !strings.HasSuffix(got,
			base64.StdEncoding.EncodeToString(noise)+"\n") {
			w.T.Error("the target does not end with the last record of the source")
		}
	})
}

// The check keeps only recent keys, and passes over the records again for those of another producer.
func TestCopyOfManyKeysFindsEachShortfall(t *testing.T) {
	skipLongTest(t)
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		c := w.NewCluster(1, clitest.Settings...)
		c.Start()
		c.AwaitHealthy()
		c.MustRun("topic create source target --partitions 2 --set cleanup.policy=compact")
		c.MustRun("produce target -K : unrelated:value")
		var input strings.Builder
		add := func(key string, partition, timestamp int) {
			fmt.Fprintf(&input, `{"key":%q,"value":"v","partition":%d,"timestamp":%d}`+"\n", key, partition, timestamp)
		}
		add("k", 0, 20)
		add("first", 1, 30)
		add("k", 1, 10)
		add("far", 1, 40)
		for i := range 110_000 {
			add(fmt.Sprint(i), 0, 100+i)
		}
		add("far", 0, 200_000)
		line := "produce source --format json -b " + c.Bootstrap()
		w.Must(w.Exec(world.Command{Line: line, Stdin: input.String()}).Err())
		for flags, want := range map[string]string{
			"--partitioner java": "1 key (such as that of offset 1 of source-1)",
			"--keep-partitions":  "2 keys (such as that of offset 1 of source-1) would go to several partitions",
		} {
			r := c.Run("topic copy source target " + flags)
			if r.Code != exit.Refused || !strings.Contains(r.Stderr, want) {
				w.T.Errorf("%s has ended with %d, want a refusal with %q: %s", flags, r.Code, want, r.Output())
			}
		}
	})
}
