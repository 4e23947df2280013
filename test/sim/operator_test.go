package sim

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/test/sim/world"
)

// The exit codes that the operator distinguishes; see `chronik help exit-codes`.
const (
	exitUsage    = 2
	exitTorn     = 4
	exitRefused  = 7
	exitStale    = 8
	exitNotFound = 12
)

// exec runs a command, which must not report a fault of its own.
func (s *simulation) exec(c world.Command) world.Result {
	r := s.Exec(c)
	s.checkOwnFault(c.Line, r)
	return r
}

// ownFault also matches the shortfall of a recovery. TestShortfallIsReported pins those words.
var ownFault = regexp.MustCompile(`internal error|unknown flag|fault of chronik|has counted as kept`)

func (s *simulation) checkOwnFault(line string, r world.Result) {
	if ownFault.MatchString(r.Output()) {
		s.failf("%s: exit code %d:\n%s", line, r.Code, r.Output())
	}
}

// change runs a command that changes a cluster, and returns what its exit code promises.
func (s *simulation) change(c *site, format string, args ...any) outcome {
	return outcomeOf(s.runChange(c, fmt.Sprintf(format, args...)))
}

func (s *simulation) runChange(c *site, line string) world.Result {
	r := s.exec(world.Command{Line: line + " --bootstrap " + c.Bootstrap(), Stdin: password, KillAfter: s.killAfter})
	s.killAfter = 0
	if r.Code != 0 {
		fmt.Printf("#   exit code %d: %.110s\n", r.Code, strings.ReplaceAll(r.Stderr, "\n", " "))
	}
	return r
}

func outcomeOf(r world.Result) outcome {
	switch r.Code {
	case 0:
		return committed
	case exitUsage, exitRefused:
		return discarded
	}
	return undecided
}

// adviceLine matches the lines in which a command gives the operator something to paste.
var adviceLine = regexp.MustCompile(`(?m)(?:^\s*next:|To do it:)(?:.*?:)?? (chronik .*)$`)

func advisedCommands(r world.Result) (lines []string) {
	for _, m := range adviceLine.FindAllStringSubmatch(r.Output(), -1) {
		lines = append(lines, strings.Split(m[1], " && ")...)
	}
	return lines
}

// maxRounds bounds how often the operator asks for advice, and how deep one piece of advice may lead.
const maxRounds = 6

// follow pastes the advised commands, confirms their prompts, and follows their advice in turn. It leaves the startup
// of nodes and the next diagnosis to its caller.
func (s *simulation) follow(advice world.Result, depth int) {
	for _, line := range advisedCommands(advice) {
		if depth == maxRounds || diagnosisOrStartup.MatchString(line) {
			continue
		}
		fmt.Printf("#   next: %.110s\n", line)
		r := s.exec(world.Command{Line: line, KillAfter: s.killAfterIfApplying(line)})
		if r.Code != 0 && strings.Contains(r.Stderr, "--yes") {
			r = s.exec(world.Command{Line: line + " --yes"})
		}
		if r.Code == exitUsage {
			s.failf("the advice cannot be pasted: %s: %v", line, r.Err())
		}
		if r.Code == world.Killed {
			return
		}
		s.follow(r, depth+1)
	}
}

var diagnosisOrStartup = regexp.MustCompile(`^chronik (serve|top|doctor|\w+ status|partition reassign status)\b`)

func (s *simulation) killAfterIfApplying(line string) (writes int) {
	if strings.Contains(line, "apply") {
		writes = s.killAfter
		s.killAfter = 0
	}
	return writes
}

// followDoctor follows the advice of doctor about stopped nodes, until it only advises their startup.
func (s *simulation) followDoctor(machines ...*world.Machine) {
	var r world.Result
	for range maxRounds {
		r = s.exec(world.Command{Line: "doctor", Args: dataDirs(machines)})
		advised := advisedCommands(r)
		if slices.ContainsFunc(advised, func(l string) bool { return !diagnosisOrStartup.MatchString(l) }) {
			s.requireCause(s.siteOf(machines[0]), errors.New(r.Output()))
		}
		wasToInterrupt := s.killAfter > 0
		s.follow(r, 0)
		endsWithStartup := slices.ContainsFunc(advised, func(l string) bool { return strings.Contains(l, " serve ") })
		if (len(advised) == 0 || endsWithStartup) && (!wasToInterrupt || s.killAfter > 0) {
			adoptAdvisedPeers(advised, machines)
			return
		}
	}
	s.failf("the advice of doctor leads in a circle:\n%s", r.Output())
}

func dataDirs(machines []*world.Machine) (dirs []string) {
	for _, m := range machines {
		dirs = append(dirs, m.DataDir())
	}
	return dirs
}

// selfHealingTime is how long the operator lets a cluster recover before following its advice.
const selfHealingTime = 30 * time.Second

// settle ends the faults, and waits until every cluster is healthy. It follows the advice of a cluster that has a cause
// to need an operator.
func (s *simulation) settle() {
	s.endFaults()
	time.Sleep(2 * time.Second) // for requests that a cut link has held back
	for _, c := range s.sites {
		s.makeHealthy(c)
	}
}

func (s *simulation) makeHealthy(c *site) {
	var r world.Result
	var err error
	for round := range maxRounds {
		c.awaitEndOfDemotions()
		patience := selfHealingTime
		if c.operatorCause == "" {
			patience = unattendedTime
		}
		err = world.Retry(patience, func() error {
			c.endCarelessness()
			c.restartAfterDiskFaults()
			r = c.Run("cluster status")
			s.checkOwnFault("cluster status", r)
			if c.mayTakeOverArchive && strings.Contains(r.Stdout, "chronik archive take-over") {
				c.mayTakeOverArchive = s.takeArchiveOver(c) != committed
			}
			if i := slices.IndexFunc(c.Machines, func(m *world.Machine) bool { return !m.IsReady() }); i >= 0 {
				m := c.Machines[i]
				return errors.Join(fmt.Errorf("node %d is not ready: %s", m.Number, lastLines(m.Log())), r.Err())
			}
			if r.Code == 0 && c.hasSmallBudgets {
				return errors.New("the budgets cannot be restored")
			}
			if r.Code == 0 {
				return c.Run("partition reassign status").Err()
			}
			return r.Err()
		})
		if err == nil {
			clear(c.mayExit)
			clear(c.hadFaultyDisk)
			return
		}
		s.checkExits()
		// A topic from the trash, or older metadata, may have replicas on a node that was removed.
		lacksRemovedNode := slices.ContainsFunc(c.removed, func(id int32) bool {
			return strings.Contains(r.Stdout, fmt.Sprintf("node %d is down", id))
		})
		if !lacksRemovedNode && !c.asksForDecision() {
			s.requireCause(c, err)
		}
		// The recovery in this advice would remove a node that only has to be started.
		mustStartFirst := round == 0 && strings.Contains(r.Stdout, "; if that fails or does not help")
		if !mustStartFirst {
			s.follow(r, 0)
		}
		if lacksRemovedNode {
			s.reassignAll(c, "")
		}
		if c != s.sites[0] {
			s.followLinkAdvice()
		}
		for _, m := range c.Machines {
			if !m.IsRunning() {
				s.followDoctor(m)
				m.Start()
			}
		}
	}
	s.failf("the advice does not lead to a healthy cluster: %v", err)
}

// takeArchiveOver also gives up the history that another copy of the cluster has written. That excuses no record.
func (s *simulation) takeArchiveOver(c *site) outcome {
	r := s.runChange(c, "archive take-over --apply")
	if next := advisedCommands(r); r.Code == exitRefused && len(next) > 0 && !strings.Contains(r.Stderr, "missing") {
		r = s.exec(world.Command{Line: next[0]})
	}
	return outcomeOf(r)
}
