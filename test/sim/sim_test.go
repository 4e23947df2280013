package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

var (
	firstSeed  = flag.Uint64("sim.from", 1, "the first seed")
	seedCount  = flag.Uint64("sim.seeds", 1, "the number of seeds")
	stepCount  = flag.Int("sim.steps", 40, "the number of random steps of a seed")
	hasRoutine = flag.Bool("sim.routine", true, "add the routine steps to those of TestSeeds")
	scripts    = flag.String("sim.scripts", "testdata/*.script", "a `pattern` for the files that TestScripts runs")
)

// forEachSeed runs a simulation for each seed. The census is complete when the cleanups of the test run.
func forEachSeed(parent *testing.T, run func(*simulation)) *census {
	parent.Parallel()
	effects := &census{counts: map[effect]int{}}
	for seed := *firstSeed; seed < *firstSeed+*seedCount; seed++ {
		parent.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			// Package testing applies -failfast only to tests that have not been queued yet.
			if parent.Failed() && flag.Lookup("test.failfast").Value.String() == "true" {
				return
			}
			if world.IsChild() {
				simulate(t, seed, run)
			} else {
				effects.add(world.RunChild(t))
			}
		})
	}
	return effects
}

func simulate(t *testing.T, seed uint64, run func(*simulation)) {
	clitest.Run(t, seed, func(w *world.World) {
		s := newSimulation(w)
		run(s)
		s.finish()
	})
}

// populate gives a new cluster its first topics, clients and permissions.
func (s *simulation) populate() {
	s.do("create", "create")
	s.step("produce t1")
	s.step("produce t2")
	s.do("consume", "consume", "consume")
	s.step("user alice set")
	s.step("acl alice allow")
	s.step("wait 5s")
}

// TestSeeds gives a cluster a random past, and then damages and recovers it.
func TestSeeds(t *testing.T) {
	effects := forEachSeed(t, func(s *simulation) {
		line := s.expand("cluster 1|1|1|1|3|3|3|3|3|5 archive| quiet|quiet|quiet|")
		if strings.HasPrefix(line, "cluster 1") && s.Rand.IntN(4) > 0 {
			line += " takeover"
		}
		s.step(line)
		s.populate()
		s.do("transact", "transform", "join", "join")
		actions := slices.Concat(basicActions, clientActions, faultActions, limpingActions, commandActions)
		if *hasRoutine {
			actions = append(actions, routineActions...)
		}
		s.improvise(*stepCount/2, actions)
		s.improvisePast()
		s.improvise(*stepCount/2, actions)
		s.do("disaster")
	})
	t.Cleanup(func() { effects.report(t, pasts, slices.Concat(stepEffects, routineEffects)) })
}

// TestDamageSeeds has a much shorter past than TestSeeds, so it tries more kinds of damage in the same time. Its
// clusters may also have partitions with one replica, and lack groups or transactions.
func TestDamageSeeds(t *testing.T) {
	effects := forEachSeed(t, func(s *simulation) {
		line := s.expand("cluster 1|3 archive| quiet")
		isSingle := strings.HasPrefix(line, "cluster 1")
		if isSingle {
			line += s.drawOne("", " takeover")
		}
		s.step(line)
		s.do("create", "create")
		s.step("produce t1")
		if !isSingle {
			s.doSome("reassign t1 1|2", "reassign t2 1|2")
		}
		s.doSome("produce TOPIC", "transact TOPIC TOPIC", "consume TOPIC NEW-GROUP classic|consumer|share",
			"transform TOPIC NEW-GROUP classic|consumer")
		s.step("wait 5s")
		s.doSome("delete-records TOPIC", "retention TOPIC 20s", "remove-record TOPIC", "delete t2 trash", "wait 10s",
			"partitions TOPIC 4", "kill NODE")
		s.do("disaster")
	})
	t.Cleanup(func() { effects.report(t, nil, nil) })
}

// doSome performs about half of the steps, in a random order.
func (s *simulation) doSome(usages ...string) {
	for _, i := range s.Rand.Perm(len(usages)) {
		if s.Rand.IntN(2) == 0 {
			s.step(s.expand(usages[i]))
		}
	}
}

// TestHistorySeeds keeps records only in the archive, and attacks them there.
func TestHistorySeeds(t *testing.T) {
	effects := forEachSeed(t, func(s *simulation) { s.improviseWithHistory(*stepCount / 3) })
	t.Cleanup(func() { effects.report(t, commonHistoryEffects, historyEffects) })
}

// TestLimpingSeeds has three nodes, and meets slow ones far more often than TestSeeds.
func TestLimpingSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) { s.improviseWithLimping(*stepCount) })
}

// TestTightSeeds sends bursts to nodes with small limits. No producer may stay blocked once the faults have ended.
func TestTightSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) {
		s.step(s.expand("cluster 1|3|3 archive| quiet tight"))
		s.populate()
		for range *stepCount / 8 {
			s.do("burst")
			s.improvise(2, slices.Concat(basicActions, clientActions, faultActions))
		}
		s.do("check-bursts")
	})
}

func TestMirrorSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) { s.improviseWithMirror(*stepCount) })
}

func TestScripts(t *testing.T) { runScripts(t, *scripts) }

func TestLongScripts(t *testing.T) {
	if testing.Short() {
		t.Skip("these scripts take several CPU seconds")
	}
	runScripts(t, "testdata/long/*.script")
}

func runScripts(t *testing.T, pattern string) {
	t.Parallel()
	files, err := filepath.Glob(pattern)
	if len(files) == 0 {
		t.Fatalf("no script matches %s (%v)", pattern, err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".script"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			forEachSeed(t, func(s *simulation) { s.runScript(string(text)) })
		})
	}
}

// TestMirrorStopCopiesOffsets checks what a script cannot, because the model accepts repeats whenever `mirror stop`
// announces them. The source comes back only after the command has begun, so the command must wait for the offsets.
func TestMirrorStopCopiesOffsets(t *testing.T) {
	forEachSeed(t, func(s *simulation) {
		s.runScript(`cluster 1
			create t1 1 delete
			produce t1
			consume t1 g1 classic
			consume t1 g2 consumer
			wait 3s
			suspend g1
			suspend g2`)
		s.groups["g2"].minStay = time.Hour // the link would move the group as soon as it is empty
		s.runScript(`resume g2
			wait 3s
			cluster 1
			mirror-start t1 --forward-writes=false`)
		// Group g2 still runs on the source, so another instance waits on the target until the link stops.
		waiting := newGroup("g2", "consumer", s.topics["t1"], s.lastSite())
		waiting.mayRepeat = true
		waiting.minStay = time.Hour
		s.startGroup(waiting)
		defer waiting.stop()
		checkDryRun := func(command, groups string) {
			time.Sleep(time.Second)
			if r := s.lastSite().Run(command + " --dry-run"); !strings.Contains(r.Output(), "run there: "+groups) {
				s.failf("%s does not say that it admits %s:\n%s", command, groups, r.Output())
			}
		}
		checkDryRun("mirror revert", "g2")
		s.runScript(`cut 1 2
			resume g1
			wait 2s
			move-group g1`)
		checkDryRun("mirror stop", "g1, g2")
		time.AfterFunc(time.Second, s.Reconnect)
		if r := s.stopMirror(); r.OffsetsBehind || !slices.Contains(r.WaitingGroups, "g2") {
			s.failf("mirror stop reports %+v, but the offsets could be copied and g2 waits", r)
		}
	})
}

// TestLeaderlessSeeds damages a cluster in which a replaced disk has already left a partition without a leader. Its
// topic is in the trash, so no operator has had to act.
func TestLeaderlessSeeds(t *testing.T) {
	forEachSeed(t, func(s *simulation) {
		s.step(s.expand("cluster 3 archive| quiet"))
		s.do("create")
		s.step(s.expand("create NEW-TOPIC 3 delete|compact"))
		s.runScript("produce t1\nproduce t2\nreassign t2 1")
		s.doSome("transact t1 t2", "consume t2 NEW-GROUP classic|consumer|share")
		s.runScript("wait 10s\ndelete t2 trash")
		s.step(s.expand("wipe NODE"))
		s.do("disaster")
	})
}
