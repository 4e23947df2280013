package sim

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/test/sim/world"
)

// An outage without a cause is as much a fault as a loss. Unless a step has destroyed something, a cluster must become
// healthy and continue its backup without any command.

// routineActions are ordinary events in the life of a cluster. None of them destroys anything.
var routineActions = []action{
	{"reboot stop|stop|kill all|majority|majority up|failing|hanging", 4, (*simulation).reboot},
	{"rename NODES", 2, onMachine((*simulation).renameDirectory)},
	{"machine-id NODES", 2, onMachine((*simulation).replaceMachineID)},
	{"lower-retention harmless|harmful", 2, (*simulation).lowerRetention},
}

const (
	// resumeLimit is how soon nodes that have every committed record must take writes after their start.
	resumeLimit = 30 * time.Second
	// unattendedTime is how long a cluster may take to become healthy by itself.
	unattendedTime = 4 * selfHealingTime
)

// allowOperator lets a cluster ask for commands until the end of the next check. The cause is printed if it does.
func (c *site) allowOperator(cause string) { c.operatorCause = cause }

// requireCause fails unless a step has given a cluster a cause to need an operator.
func (s *simulation) requireCause(c *site, need error) {
	if c.operatorCause == "" {
		s.failf("the cluster needs an operator, although nothing was destroyed: %v", need)
	}
	fmt.Println("#   an operator acts after", c.operatorCause)
}

// asksForDecision reports whether all problems of a cluster follow from what the operator has done: a topic has kept
// its only replica, or a command has ended the copying of a topic.
func (c *site) asksForDecision() bool {
	problems := c.listProblems()
	return len(problems) > 0 && !slices.ContainsFunc(problems, func(p condition.Condition) bool {
		return p.Kind != condition.Unreplicated && p.Kind != condition.MirrorStopped
	})
}

func (c *site) listProblems() []condition.Condition {
	var status struct {
		Data struct{ Problems []condition.Condition }
	}
	_ = json.Unmarshal([]byte(c.Run("cluster status -o json").Stdout), &status) // the next check reports a failure
	return status.Data.Problems
}

// checkBackup requires a running backup of a healthy cluster.
func (s *simulation) checkBackup(c *site) {
	if c.hasArchive && c.operatorCause == "" {
		s.awaitArchive(c)
	}
}

// reboot ends all nodes of a healthy cluster: in a random order with "stop", and at one instant with "kill". It then
// starts all, or all but one, and requires service whatever the state of the store is. The faults stay.
func (s *simulation) reboot(a arguments) {
	s.check()
	c := s.lastSite()
	layout, machines := s.listTopics(c), slices.Clone(c.Machines)
	s.Rand.Shuffle(len(machines), func(i, j int) { machines[i], machines[j] = machines[j], machines[i] })
	s.breakStore(a[2:])
	if a[0] == "kill" {
		s.endNodes(s.Kill, machines...)
	} else {
		for _, m := range machines {
			s.stopNode(m)
			time.Sleep(time.Duration(s.Rand.IntN(3000)) * time.Millisecond)
		}
	}
	// A drain may have left a single voter.
	if a[1] == "majority" && len(machines) >= 3 && c.drained == nil {
		absent := s.Rand.IntN(len(machines))
		machines = slices.Delete(machines, absent, absent+1)
		majorityReturned.report()
	}
	for _, m := range machines {
		m.Start()
	}
	s.requireService(c, layout)
	if a[2] != "up" && c.hasArchive {
		servedWithoutStore.report()
	}
}

// awaitReady requires that all nodes of a cluster finish their startup without a command.
func (s *simulation) awaitReady(c *site) {
	for _, m := range c.Machines {
		s.require(fmt.Sprintf("node %d does not serve", m.Number), world.Retry(resumeLimit, func() error {
			if m.IsReady() {
				return nil
			}
			return errors.New(lastLines(m.Log()))
		}))
	}
}

// requireService writes to each partition that has enough replicas on the running nodes.
func (s *simulation) requireService(c *site, layout kadm.TopicDetails) {
	deadline := time.After(resumeLimit)
	isDown := func(id int32) bool { return !c.findNode(id).IsRunning() }
	client := c.Client(clientOptions...)
	defer client.Close()
	for _, t := range s.liveTopics() {
		for _, p := range layout[t.name].Partitions.Sorted() {
			running := slices.DeleteFunc(slices.Clone(p.Replicas), isDown)
			if t.home != c || t.isIdle || len(running) < min(2, len(p.Replicas)) {
				continue
			}
			results := make(chan error, 1)
			s.send(client, t, &record{partition: p.Partition}, results)
			var err error
			select {
			case err = <-results:
			case <-deadline:
				err = errors.New("no response")
			}
			if err != nil {
				s.failf("%s-%d takes no write within %v of the restart: %v\n%s", t.name, p.Partition, resumeLimit, err,
					c.Run("cluster status").Output())
			}
		}
	}
	s.checkExits()
}

// renameDirectory stops a node, and gives its data directory another name.
func (s *simulation) renameDirectory(m *world.Machine, _ arguments) {
	if s.siteOf(m).damaged == m {
		skip("the node's repair is not checked yet")
		return
	}
	s.stopNode(m)
	m.RenameDataDir(s.newName("data"))
	directoryRenamed.report()
}

// replaceMachineID stops a node, and gives its host another machine ID, as a new image of the system does.
func (s *simulation) replaceMachineID(m *world.Machine, _ arguments) {
	s.stopNode(m)
	m.SetMachineID(s.newName("machine"))
	machineIDReplaced.report()
}

// lowerRetention restarts a healthy cluster with a lower retention in its settings, and without a consent. A harmless
// one deletes nothing. A harmful one would delete nearly all records, and the operator soon takes it back.
func (s *simulation) lowerRetention(a arguments) {
	s.check()
	c := s.lastSite()
	layout, settings := s.listTopics(c), c.Settings
	restart := func() {
		s.endNodes(c.stopAll, c.Machines...)
		c.Start("--set", config.ConsentKey+"=")
		s.requireService(c, layout)
	}
	if a[0] == "harmless" {
		s.names++
		c.Settings = append(c.Settings, "log.retention.bytes="+strconv.Itoa(1<<40-s.names),
			"offsets.retention.minutes="+strconv.Itoa(10000-s.names))
		restart()
		retentionLowered.report()
		return
	}
	if !s.hasOldRecord(c) {
		skip("the retention would delete nothing at once")
		return
	}
	c.Settings = slices.Concat(settings, []string{"log.retention.ms=1000"})
	restart()
	time.Sleep(selfHealingTime) // the next check finds what retention has deleted meanwhile
	c.Settings = settings
	restart()
	c.allowOperator("a retention that would have deleted records")
	retentionHeld.report()
}

// hasOldRecord reports whether a topic with the default retention has a record, and waits until that is old.
func (s *simulation) hasOldRecord(c *site) bool {
	defer time.Sleep(15 * time.Second)
	admin := c.admin()
	defer admin.Close()
	return slices.ContainsFunc(s.liveTopics(), func(t *topic) bool {
		if t.home != c || t.isCompacted {
			return false
		}
		described, err := admin.DescribeTopicConfigs(world.Within(requestTimeout), t.name)
		s.require("describe "+t.name, err)
		hasOwnRetention := slices.ContainsFunc(described[0].Configs, func(setting kadm.Config) bool {
			return setting.Key == "retention.ms" && setting.Source == kmsg.ConfigSourceDynamicTopicConfig
		})
		return !hasOwnRetention && len(s.read(t, c)) > 0
	})
}
