package sim

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"chronik.dev/chronik/test/sim/world"
)

// action is a kind of step.
type action struct {
	// usage is the verb and its arguments. An argument is a choice such as a|b, or a placeholder of choices.
	usage  string
	weight int // how often a seed chooses it
	run    func(*simulation, arguments)
}

type arguments []string

func (a arguments) number(i int) int {
	n, err := strconv.Atoi(a[i])
	if err != nil {
		panic(err)
	}
	return n
}

func (a arguments) duration(i int) time.Duration {
	d, err := time.ParseDuration(a[i])
	if err != nil {
		panic(err)
	}
	return d
}

// The adapters below skip a step whose subject does not exist, because an earlier step may end differently in a replay.

func onMachine(run func(*simulation, *world.Machine, arguments)) func(*simulation, arguments) {
	return func(s *simulation, a arguments) {
		for _, m := range s.selectMachines(a[0]) {
			run(s, m, a[1:])
		}
	}
}

func onTopic(run func(*simulation, *topic, arguments)) func(*simulation, arguments) {
	return func(s *simulation, a arguments) {
		if t := s.topics[a[0]]; t != nil {
			run(s, t, a[1:])
		}
	}
}

func onGroup(run func(*simulation, *group, arguments)) func(*simulation, arguments) {
	return func(s *simulation, a arguments) {
		if g := s.groups[a[0]]; g != nil {
			run(s, g, a[1:])
		}
	}
}

var basicActions = []action{
	{"cluster 1|3|5", 0, (*simulation).addSite},
	{"grow", 0, (*simulation).grow},
	{"rebalance", 0, (*simulation).rebalance},
	{"disaster stop|kill|power DAMAGE 0|1|2", 0, (*simulation).strike},
	{"wait 100ms|1s|3s|10s", 0, func(_ *simulation, a arguments) { time.Sleep(a.duration(0)) }},
	{"check", 4, func(s *simulation, _ arguments) { s.check() }},
	{"status", 4, (*simulation).checkStatus},
}

func allActions() []action {
	return slices.Concat(basicActions, clientActions, faultActions, limpingActions, commandActions, mirrorActions,
		historyCommands, historyAttacks, momentActions, routineActions)
}

func findAction(verb string) (action, bool) {
	for _, a := range allActions() {
		if strings.Fields(a.usage)[0] == verb {
			return a, true
		}
	}
	return action{}, false
}

// step prints and runs one line of a script. The prefix "interrupt N" kills the step's command after N writes.
func (s *simulation) step(line string) {
	line, _, _ = strings.Cut(line, "#")
	words := arguments(strings.Fields(line))
	if len(words) == 0 {
		return
	}
	fmt.Printf("%-44s # %v\n", strings.Join(words, " "), s.Elapsed().Round(time.Second))
	s.NoteStep(strings.Join(words, " "))
	s.Tracef("step: %s", line)
	s.killAfter = 0
	if words[0] == "interrupt" {
		s.killAfter = words.number(1)
		words = words[2:]
	}
	a, ok := findAction(words[0])
	if !ok {
		s.Fatalf("%q is no step; docs/internals/simulation.md lists the steps", words[0])
	}
	if words[0] != "cluster" && (len(s.sites) == 0 || len(words) != len(strings.Fields(a.usage))) {
		s.Fatalf("the usage is %q, after the step cluster", a.usage)
	}
	a.run(s, words[1:])
	if s.watch != nil && s.lastSite().hasArchive {
		s.checkHistory()
	}
	s.reportViolations()
}

func (s *simulation) runScript(text string) {
	for line := range strings.Lines(text) {
		s.step(line)
	}
}

// skip notes in the script why a step has done nothing.
func skip(reason string) { fmt.Println("#   skipped:", reason) }

func (s *simulation) reportViolations() {
	s.require("a truncation", s.consents.check())
	s.locked(func() {
		if len(s.violations) > 0 {
			s.failf("%s", s.violations[0])
		}
		for _, g := range sorted(s.groups) {
			if g.setBack != nil {
				s.failf("%s group %s %v", g.kind, g.name, g.setBack)
			}
		}
	})
}

// choices returns the values that an argument of a usage can have now.
func (s *simulation) choices(argument string) (values []string) {
	switch argument {
	case "NODE":
		for _, m := range s.machines() {
			values = append(values, strconv.Itoa(m.Number))
		}
	case "NODES":
		nodes := s.choices("NODE")
		s.Rand.Shuffle(len(nodes), reflect.Swapper(nodes))
		return []string{nodes[0], strings.Join(nodes[:1+s.Rand.IntN(len(nodes))], ",")}
	case "TOPIC", "DELETED":
		for _, t := range sorted(s.topics) {
			if t.exists.mayBe(argument == "TOPIC") {
				values = append(values, t.name)
			}
		}
	case "TIERED":
		for _, t := range s.topicsWithHistory() {
			values = append(values, t.name)
		}
	case "DAMAGE":
		return []string{s.drawDamage()}
	case "GROUP":
		return slices.Sorted(maps.Keys(s.groups))
	case "TRANSFORMER", "ZOMBIE":
		for _, g := range sorted(s.groups) {
			if g.output != nil && (g.zombie != nil) == (argument == "ZOMBIE") {
				values = append(values, g.name)
			}
		}
	case "NEW-TOPIC":
		return []string{s.newName("t")}
	case "NEW-GROUP":
		return []string{s.newName("g")}
	default:
		return strings.Split(argument, "|")
	}
	return values
}

// expand returns a random step for a usage, or "" if an argument has no value.
func (s *simulation) expand(usage string) string {
	words := strings.Fields(usage)
	for i, word := range words {
		values := s.choices(word)
		if len(values) == 0 {
			return ""
		}
		words[i] = values[s.Rand.IntN(len(values))]
	}
	return strings.Join(words, " ")
}

// do runs a random step for each verb.
func (s *simulation) do(verbs ...string) {
	for _, verb := range verbs {
		a, _ := findAction(verb)
		s.step(s.expand(a.usage))
	}
}

// improvise runs random steps. It leaves out a third of the actions, so that the others meet more often.
func (s *simulation) improvise(steps int, actions []action) {
	var lots []string
	for _, a := range actions {
		if s.Rand.IntN(3) > 0 || a.usage == "heal" {
			lots = append(lots, slices.Repeat([]string{a.usage}, a.weight)...)
		}
	}
	for range steps {
		usage := lots[s.Rand.IntN(len(lots))]
		line := s.expand(usage)
		isCommand := slices.ContainsFunc(slices.Concat(commandActions, mirrorActions, historyCommands),
			func(a action) bool { return a.usage == usage })
		interrupted := fmt.Sprintf("interrupt %d %s", 2+s.Rand.IntN(1<<(2+s.Rand.IntN(5))), line)
		lines := []string{line}
		if isCommand && line != "" && s.Rand.IntN(4) == 0 {
			lines = [][]string{{interrupted}, {interrupted, line}, {line, line}}[s.Rand.IntN(3)]
		}
		for _, line := range lines {
			s.step(line)
		}
		if s.Rand.IntN(2) == 0 {
			s.do("wait")
		}
	}
}
