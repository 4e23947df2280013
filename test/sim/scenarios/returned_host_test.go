package scenarios

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/test/sim/world"
)

// runWithLostHosts recovers node 3 without nodes 1 and 2, whose disks have 7 more records of orders.
func runWithLostHosts(t *testing.T, test func(in *incident)) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		in := newIncident(w, 3, "min.insync.replicas=1")
		in.node(3).Stop()
		in.produce("orders", 7)
		in.crash()
		in.node(3).Start()
		time.Sleep(15 * time.Second)
		in.recover(" --lost 1,2")
		in.MustRun("produce orders later --partition 0")
		test(in)
	})
}

var replayLine = regexp.MustCompile(`chronik wal replay\s[^']*?--create`)

// checkReplay runs the replay that an output advises, twice, and checks that it copies exactly the lost records.
func (in *incident) checkReplay(output string) {
	in.w.Helper()
	line := strings.Join(strings.Fields(replayLine.FindString(output)), " ")
	if line == "" {
		in.w.Fatalf("no replay is advised:\n%s", output)
	}
	in.node(2).Wipe()
	in.node(2).Start()
	in.AwaitHealthy()
	for range 2 {
		in.w.Must(in.typeIn(line).Err())
	}
	got := strings.Fields(in.MustRun("consume returned.orders --until-end"))
	slices.Sort(got)
	if !slices.Equal(got, in.written["orders"][20:]) {
		in.w.Fatalf("the replay has copied %v", got)
	}
}

func TestReturnedHostCountsItsRecords(t *testing.T) {
	runWithLostHosts(t, func(in *incident) {
		m := in.node(1)
		m.Start()
		time.Sleep(30 * time.Second)
		const count = "lacks 7 records"
		in.w.Must(checkContains(m.Log(), count, "--set-aside\n"))
		in.w.Must(checkContains(strings.Join(strings.Fields(in.typeIn("doctor "+m.DataDir()).Stdout), " "), count))
		line := "chronik repair plan --set-aside --apply " + m.DataDir()
		if r := in.typeIn(line); r.Code != exit.Refused {
			in.w.Fatalf("without --accept-loss, %s exits with %d, want %d:\n%s", line, r.Code, exit.Refused, r.Output())
		}
		r := in.typeIn(line + " --accept-loss 7")
		in.w.Must(r.Err())
		m.Start()
		in.checkReplay(r.Stdout)
	})
}

func TestRecoverAdvisesReplayOfReturnedHost(t *testing.T) {
	runWithLostHosts(t, func(in *incident) {
		in.node(1).Start("--set", waitSetting)
		time.Sleep(30 * time.Second)
		text := in.recover("")
		in.w.Must(checkContains(text, "--accept-loss 7"))
		in.checkReplay(text)
	})
}

func TestUncountedRecordsOfReturnedHostAreUnknown(t *testing.T) {
	runWithLostHosts(t, func(in *incident) {
		m := in.node(1)
		m.Start()
		time.Sleep(30 * time.Second)
		in.remove(m, "unshared.json")
		in.w.Must(checkContains(in.typeIn("repair plan --set-aside "+m.DataDir()).Stdout, "--accept-loss unknown"))
		if r := in.typeIn("wal replay --unshared --to " + in.Bootstrap() + " " + m.DataDir()); r.Code != exit.Refused {
			in.w.Fatalf("without unshared.json, wal replay --unshared exits with %d, want %d:\n%s",
				r.Code, exit.Refused, r.Output())
		}
	})
}
