package sim

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"chronik.dev/chronik/test/sim/world"
)

// simulation is one run. Only the model is shared with the goroutines of the clients.
type simulation struct {
	*world.World
	model

	sites     []*site // the second one mirrors the first
	topics    map[string]*topic
	outputs   []*topic // of the groups that transform; no command changes them
	groups    map[string]*group
	users     map[string]*user
	producers []*producer
	link      link
	consents  consents
	watch     *storeWatch // nil unless the cluster has the word "history"

	hasPromoted   bool
	isCorrupted   map[*world.Machine]bool // until a check has awaited the scrub
	hasFaultyDisk map[*world.Machine]bool
	isPlanRead    map[string]bool // by its node and the name of its file
	flipped       []flip          // the damage of a single node since the last check

	pace        time.Duration // the mean time between two writes of a producer
	killAfter   int           // interrupts the next command that changes something; see world.Command
	names       int           // how many names have been given out
	disasters   int
	strikesSoon bool // the next disaster does not wait for a healthy cluster

	damagedPacks []string // the names of the history packs that were damaged and not put back
}

// site is a cluster, with the faults that it has had since it was last checked.
type site struct {
	*world.Cluster
	hasArchive    bool
	archiveDir    string
	past          map[effect]bool
	mayExit       map[*world.Process]bool // a step has ended the process, or its disk has been faulty
	hadFaultyDisk map[*world.Process]bool // the fault has ended, but the process may still exit because of it
	damaged       *world.Machine          // the only one that may have lost data
	drained       *world.Machine
	removed       []int32 // node IDs
	wasFull       bool
	hasWrongClock bool
	// mayTakeOverArchive means that the cluster may have lost the metadata which names its newest manifest.
	mayTakeOverArchive bool
	operatorCause      string // see allowOperator

	careless        application
	hasSmallBudgets bool
}

type topic struct {
	history
	name             string
	home             *site // where it is writable
	exists           fact[bool]
	partitions       fact[int]
	retentionSetting fact[time.Duration]
	isInTrash        bool // for certain, if it does not exist
	isIdle           bool // see makeIdle
	wasDeleted       bool
	isRecreated      bool     // another topic has had its name
	id               [16]byte // zero until a client has seen it
	mayHaveHistory   bool     // in the archive, by tiering or an undelete
}

type user struct {
	exists  fact[bool]
	mayRead fact[bool]
}

const (
	diskSize         = 8 << 30
	lowSpace         = diskSize / 11 // less than a tenth, and more than the reserve
	saslPort         = 9094
	defaultRetention = 7 * 24 * time.Hour
)

// securitySettings enforce ACLs for SCRAM users. The operator and the applications use plaintext, and are super users.
var securitySettings = []string{
	"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
	"sasl.enabled.mechanisms=SCRAM-SHA-256", "auto.create.topics.enable=false",
}

// quickSettings let periodic work happen many times in a few minutes.
var quickSettings = append([]string{
	"log.retention.check.interval.ms=3000", "log.cleaner.backoff.ms=3000", "log.roll.ms=8000",
	"log.cleaner.min.cleanable.ratio=0.01", "chronik.checkpoint.interval.ms=15000",
	"group.initial.rebalance.delay.ms=0",
	"group.consumer.min.session.timeout.ms=10000", "group.consumer.session.timeout.ms=10000",
	"group.share.min.session.timeout.ms=10000", "group.share.session.timeout.ms=10000",
	"group.share.min.record.lock.duration.ms=5000", "group.share.record.lock.duration.ms=5000",
	"group.share.delivery.count.limit=10",
}, world.SmallSettings...)

// tightSettings are limits at or near their lowest values, which a single burst exceeds.
var tightSettings = []string{
	"chronik.journal.segment.bytes=65536", "chronik.journal.max.bytes=262144", "chronik.checkpoint.bytes=65536",
	"chronik.tail.memory.bytes=1048576", "queued.max.request.bytes=262144", "log.segment.bytes=1048576",
}

func newSimulation(w *world.World) *simulation {
	w.DiskSize = diskSize
	s := &simulation{
		World:         w,
		topics:        map[string]*topic{},
		groups:        map[string]*group{},
		users:         map[string]*user{"alice": {}, "bob": {}},
		isCorrupted:   map[*world.Machine]bool{},
		hasFaultyDisk: map[*world.Machine]bool{},
		isPlanRead:    map[string]bool{},
		pace:          500 * time.Millisecond,
	}
	w.OnCommand = s.consents.observeCommand
	w.OnLog = s.consents.observeLog
	return s
}

// addSite starts a cluster. Its arguments are the number of nodes, and the words "archive", "defaults", "history",
// "quiet", "takeover" and "tight".
func (s *simulation) addSite(a arguments) {
	c := &site{
		Cluster: s.NewCluster(a.number(0), securitySettings...),
		past:    map[effect]bool{},
		mayExit: map[*world.Process]bool{}, hadFaultyDisk: map[*world.Process]bool{},
	}
	if slices.Contains(a, "archive") {
		c.setArchive(world.ArchiveDir)
	}
	if slices.Contains(a, "history") {
		s.prepareHistory(c)
	}
	if !slices.Contains(a, "defaults") {
		c.Settings = append(c.Settings, quickSettings...)
	}
	if slices.Contains(a, "tight") {
		c.Settings = append(c.Settings, tightSettings...)
	}
	if slices.Contains(a, "quiet") {
		s.pace *= 3
	}
	c.configureFounders()
	if slices.Contains(a, "takeover") {
		s.takeOver(c)
	}
	s.sites = append(s.sites, c)
	c.Start()
	c.AwaitHealthy()
	// The internal topics cannot be created while a node is drained, so they are created now.
	admin := c.admin()
	defer admin.Close()
	s.Await(func() error {
		ctx := world.Within(requestTimeout)
		return errors.Join(admin.FindGroupCoordinators(ctx, "g").Error(), admin.FindTxnCoordinators(ctx, "t").Error())
	})
}

// stopAll shuts the cluster down. It has the form that endNodes takes.
func (c *site) stopAll(...*world.Machine) { c.Stop() }

func (c *site) admin() *kadm.Client { return kadm.NewClient(c.Client(clientOptions...)) }

func (s *simulation) machines() (all []*world.Machine) {
	for _, c := range s.sites {
		all = append(all, c.Machines...)
	}
	return all
}

// selectMachines returns the machines of a list such as "1,3", except those that have been removed.
func (s *simulation) selectMachines(list string) []*world.Machine {
	return slices.DeleteFunc(s.machines(), func(m *world.Machine) bool {
		return !slices.Contains(strings.Split(list, ","), strconv.Itoa(m.Number))
	})
}

func (s *simulation) siteOf(m *world.Machine) *site {
	return s.sites[slices.IndexFunc(s.sites, func(c *site) bool { return slices.Contains(c.Machines, m) })]
}

// lastSite returns the site that has the archive, if any has.
func (s *simulation) lastSite() *site { return s.sites[len(s.sites)-1] }

func (s *simulation) newName(prefix string) string {
	s.names++
	return fmt.Sprint(prefix, s.names)
}

// failf ends the run with a violation of a rule.
func (s *simulation) failf(format string, args ...any) {
	s.Tracef("violation: "+format, args...)
	fmt.Printf("\nviolation after %v: %s\n", s.Elapsed().Round(time.Second), fmt.Sprintf(format, args...))
	s.FailNow()
}

func (s *simulation) require(what string, err error) {
	if err != nil {
		s.failf("%s: %v", what, err)
	}
}

// sorted returns the values of a map in the order of their keys.
func sorted[T any](m map[string]T) (values []T) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		values = append(values, m[key])
	}
	return values
}
