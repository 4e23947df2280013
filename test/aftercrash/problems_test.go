package aftercrash

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"chronik.dev/chronik/broker"
	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/partition"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/sim/world"
	"chronik.dev/chronik/walinspect/claim"
)

// untried has the reason for each row that has no trial.
var untried = map[string]string{
	"not-mounted":        "the simulated disks have no symbolic links",
	"read-only":          "doctor asks the kernel for the flags of the mount",
	"other-owner":        "the simulated disks have no owners and modes",
	"not-writable":       "the simulated disks have no owners and modes",
	"data-directory":     "doctor checks it only for the service of systemd",
	"service-unit":       "doctor checks it only for the service of systemd",
	"files_deleted":      "only the host's file system keeps deleted files; see TestDeletedFilesWaitForSpace",
	"no-index":           "only the directories of Apache Kafka have it",
	"damaged":            "only the directories of Apache Kafka have it",
	"node_failed":        "only the admin endpoint reports it, until the failed process exits",
	"node_not_ready":     "only the admin endpoint reports it, during a startup or a shutdown",
	"state_unknown":      "the simulated network cannot drop one request of a connection and pass the others",
	"disk_limited":       "the simulated disks have no limit of their throughput",
	"recovery_shortfall": "it takes a defect in the recovery, which TestShortfallIsReported plants",
}

const frequentRetention = "log.retention.check.interval.ms=10000"

var withTiering = []string{withArchive[0], "chronik.checkpoint.interval.ms=2000", frequentRetention}

// problemTrials leave a cluster running that has the problem.
var problemTrials = []trial{
	{name: "separate_clusters", nodes: single, outcome: claim.Harmless, produce: (*site).addOtherCluster},
	{name: "no_quorum", nodes: member, outcome: unavailable, produce: kill(2, 3)},
	{name: "node_diverged", nodes: member, outcome: unavailable, produce: (*site).diverge},
	{name: "node_stopped", nodes: member, outcome: claim.Harmless, produce: stopped((*site).failListener)},
	{name: "cluster_forming", nodes: single, outcome: claim.Harmless, produce: (*site).formWithoutThird},
	{name: "address_duplicate", nodes: member, outcome: claim.Harmless, produce: (*site).advertiseFirstOnThird},
	{name: "certificate_expired", nodes: single, outcome: claim.Harmless, produce: certifyFor(time.Minute)},
	{
		name: "signing_keys_missing", nodes: single, outcome: claim.Harmless,
		produce: stopped((*site).addListenerWithoutKeys, start),
	},
	{name: "authorizer_missing", nodes: member, outcome: claim.Harmless, produce: (*site).authorizeOnFirstOnly},
	{name: "certificate_expiring", nodes: single, produce: certifyFor(24 * time.Hour)},
	{name: "certificate_rejected", nodes: member, outcome: claim.Harmless, produce: (*site).certifyByTwoAuthorities},
	{name: "disk_stalled", nodes: member, outcome: claim.Harmless, produce: func(s *site) { s.first.HangDisk("") }},
	{
		name: "replica_offline", nodes: single, outcome: unavailable,
		produce: stopped(truncate(ordersLog, 500), start),
	},
	{name: "replica_blocked", nodes: member, outcome: unavailable, produce: (*site).loseNewestRecords},
	{name: "partitions_offline", nodes: member, produce: inOrder(place("1"), kill(1))},
	{name: "under_min_isr", nodes: member, produce: inOrder(place("2,1"), kill(1))},
	{name: "disk_full", variant: "leader", nodes: single, outcome: writesFail, produce: fillDisk},
	{name: "disk_full", variant: "member", nodes: member, outcome: claim.Harmless, produce: fillDisk},
	{name: "coordinator_failed", nodes: single, outcome: claim.Harmless, produce: (*site).corruptCommittedOffsets},
	{name: "batch_corrupt", nodes: single, produce: stopped(flipValue(ordersLog, "value-07"), start, tryReading)},
	{name: "transaction_hanging", nodes: single, produce: (*site).orphanTransaction},
	{name: "node_down", variant: "replicated", nodes: member, outcome: claim.Harmless, produce: kill(1)},
	{
		name: "node_down", variant: "only-replica", nodes: member, outcome: unavailable,
		produce: inOrder(place("1"), kill(1)),
	},
	{
		name: "node_unreachable", nodes: member, outcome: unavailable,
		produce: inOrder(place("1"), func(s *site) { s.w.Cut(nil, s.first) }),
	},
	{name: "archive_stopped", nodes: single, settings: withArchive, produce: emptyArchive},
	{name: "history_key_missing", nodes: single, produce: replaceArchiveKey(20)},
	{name: "history_stalled", variant: "no-key", nodes: single, outcome: readsFail, produce: replaceArchiveKey(0)},
	{name: "history_unreadable", nodes: single, settings: withTiering, produce: inOrder(tier, removePacks, tryReading)},
	{
		name: "history_stalled", variant: "store", nodes: single, settings: withTiering, outcome: claim.Harmless,
		produce: inOrder(failStore, enableTiering),
	},
	{name: "history_unclaimed", nodes: single, settings: withTiering, produce: (*site).forgetArchivedOffsets},
	{name: "archive_failing", nodes: single, settings: withArchive, produce: failStore},
	{name: "archive_damaged", nodes: single, settings: withArchive, produce: removePacks},
	{name: "mirror_stopped", nodes: single, outcome: writesFail, produce: mirrored(recreateOnSource)},
	{name: "mirror_failing", nodes: single, outcome: writesFail, produce: mirrored(killSource)},
	{name: "mirror_lagging", nodes: single, outcome: unavailable, produce: mirrored(throttleSource)},
	{name: "write_back_ending", nodes: single, produce: mirrored(promoteWithWriteBack)},
	{name: "node_demoted", nodes: member, produce: inOrder(keepWriting, slowDisks(1))},
	{
		name: "node_slow", nodes: member, settings: []string{"chronik.demotion.enable=false"},
		produce: inOrder(keepWriting, slowDisks(1)),
	},
	{name: "under_replicated", nodes: member, produce: kill(1)},
	{name: "unreplicated", nodes: single, produce: (*site).growToThree},
	{name: "not_in_sync", nodes: member, produce: inOrder(fillDisk, keepWriting)},
	{
		name: "address_unreachable", nodes: single, outcome: claim.Harmless,
		produce: stopped((*site).misadvertiseSecondListener),
	},
	{name: "peers_stale", nodes: member, produce: stopped(set("chronik.peers=127.1.0.99:9192"), start)},
	{name: "reassignment_stalled", nodes: member, produce: inOrder(place("2,3"), kill(1), reassign("1,2,3"))},
	{
		name: "deletion_on_hold", variant: "leader-lacks-records", nodes: member, produce: (*site).rollLeaderBack,
		says: "lacks that node's offsets 20 to 59",
	},
	{name: "possible_loss", nodes: single, outcome: readsFail, produce: killed((*site).continueWithoutLastRecord)},
	{name: "deletion_on_hold", nodes: single, produce: killed(remove("raft"), (*site).recoverFirst, start)},
	{
		name: "budget_full", nodes: single, settings: smallMemory, outcome: claim.Harmless,
		produce: abandonGroups(150),
	},
	{name: "budget_low", nodes: single, settings: smallMemory, produce: abandonGroups(80)},
	{
		name: "wal_full", nodes: single, settings: []string{"chronik.journal.max.bytes=524288"}, outcome: writesFail,
		produce: inOrder((*site).stallCheckpoints, keepWriting, sleep(time.Minute)),
	},
	{name: "disk_low", nodes: single, produce: leaveFree(100 << 20)},
	{name: "disk_slow", nodes: single, produce: inOrder(keepWriting, slowDisks(1))},
	{name: "clock_paused", nodes: single, produce: func(s *site) { s.first.SetClock(30 * 24 * time.Hour) }},
	{name: "transaction_open", nodes: single, produce: inOrder((*site).openTransaction, sleep(5*time.Minute))},
	{
		name: "retention_blocked", nodes: single, settings: []string{frequentRetention},
		produce: (*site).writeFutureRecord,
	},
	{name: "share_discarding", nodes: single, outcome: claim.Harmless, produce: (*site).releaseSharedRecords},
	{name: "consumers_stalled", nodes: single, produce: (*site).stallConsumers},
	{name: "client_locked_out", nodes: single, outcome: claim.Harmless, produce: (*site).keepOldPassword},
	{name: "group_past_end", nodes: single, outcome: claim.Harmless, produce: commit(1000)},
	{name: "group_lagging", nodes: single, produce: (*site).stallMember},
	{name: "node_cannot_stop", nodes: member, produce: place("1")},
	{
		name: "records_expiring", nodes: single,
		produce: inOrder(commit(5), run("topic alter orders --yes --set retention.ms=3600000")),
	},
	{
		name: "records_expired", nodes: single,
		produce: inOrder(commit(5), run("topic delete-records orders --partition 0 --before 10 --yes")),
	},
	{
		name: "share_state_lost", nodes: single, settings: []string{"share.coordinator.state.topic.num.partitions=1"},
		outcome: claim.Harmless, produce: (*site).loseShareState,
	},
	{name: "offsets_expiring", nodes: single, settings: []string{"offsets.retention.minutes=60"}, produce: commit(5)},
}

func run(line string) step { return func(s *site) { s.MustRun(line) } }

func sleep(d time.Duration) step { return func(*site) { time.Sleep(d) } }

func start(s *site) {
	s.first.Start()
	time.Sleep(10 * time.Second)
}

// growToThree adds two nodes to a single one.
func (s *site) growToThree() {
	s.first.Stop()
	s.AddMachine()
	s.AddMachine()
	s.Start()
	time.Sleep(30 * time.Second)
}

// fillDisk also waits for the node to measure its free space.
var fillDisk = inOrder(leaveFree(1<<20), sleep(10*time.Second))

func tryReading(s *site) { s.w.Logf("the first read: %v", s.read()) }

func kill(nodes ...int) step {
	return func(s *site) {
		for _, id := range nodes {
			s.Machines[id-1].Process().Kill()
		}
		time.Sleep(10 * time.Second)
	}
}

// reassign begins to move orders-0 to a list of nodes.
func reassign(nodes string) step {
	return func(s *site) {
		plan := `{"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[` + nodes + `]}]}`
		s.w.Must(vfs.WriteFile(s.w.Host().FS, "/plan.json", []byte(plan)))
		s.MustRun("partition reassign apply /plan.json")
	}
}

// place moves orders-0 to a list of nodes.
func place(nodes string) step { return inOrder(reassign(nodes), sleep(10*time.Second)) }

func slowDisks(nodes ...int) step {
	return func(s *site) {
		for _, id := range nodes {
			s.Machines[id-1].SlowDisk(200 * time.Millisecond)
		}
	}
}

// stallCheckpoints lets a file operation of each checkpoint hang, while the WAL still works.
func (s *site) stallCheckpoints() {
	s.first.FailOpens(func(name string) error {
		if strings.HasSuffix(name, "chronik.sums") {
			time.Sleep(time.Hour)
		}
		return nil
	})
}

func keepWriting(s *site) {
	client := s.newProducer()
	go func() {
		for range time.Tick(200 * time.Millisecond) {
			client.TryProduce(context.Background(), &kgo.Record{Topic: s.topic}, nil)
		}
	}()
}

var smallMemory = []string{"chronik.memory.bytes=2000000"}

// abandonGroups lets a client commit a large offset for a number of groups, again and again.
func abandonGroups(count int) step {
	return func(s *site) {
		offsets := kadm.Offsets{}
		offsets.Add(kadm.Offset{Topic: "orders", At: 20, LeaderEpoch: -1, Metadata: strings.Repeat("x", 3500)})
		admin := kadm.NewClient(s.Client(kgo.ClientID("careless")))
		go func() {
			for i := 0; ; i = (i + 1) % count {
				// The node may reject the commit.
				_ = admin.CommitAllOffsets(world.Within(time.Second), fmt.Sprint("task-", i), offsets)
				time.Sleep(100 * time.Millisecond)
			}
		}()
	}
}

// commit commits an offset of orders-0 for a group without members.
func commit(offset int64) step {
	return func(s *site) {
		var offsets kadm.Offsets
		offsets.AddOffset("orders", 0, offset, -1)
		client := s.Client()
		defer client.Close()
		s.w.Await(func() error {
			return kadm.NewClient(client).CommitAllOffsets(world.Within(time.Minute), group, offsets)
		})
	}
}

func (s *site) startOtherCluster() *world.Cluster {
	other := s.w.NewCluster(1, clitest.Settings...)
	other.Start()
	other.AwaitHealthy()
	return other
}

func (s *site) addOtherCluster() {
	s.doctorSeeds = s.Bootstrap() + "," + s.startOtherCluster().Bootstrap()
}

// formWithoutThird replaces the cluster with a new one of three nodes, of which the third stops before it has joined.
func (s *site) formWithoutThird() {
	s.Cluster = s.w.NewCluster(3, clitest.Settings...)
	s.Start()
	for !s.Machines[0].IsReady() {
		time.Sleep(time.Millisecond)
	}
	s.Machines[2].Process().Kill()
	time.Sleep(30 * time.Second)
	s.acknowledged = nil
	s.MustRun("topic create orders --partitions 1 --replicas 2")
	s.send(20)
}

func (s *site) advertiseFirstOnThird() {
	place("1,2")(s)
	s.Machines[2].Stop()
	s.Machines[2].Start("--set", "advertised.listeners=PLAINTEXT://"+s.first.Address(world.KafkaPort))
}

// certify gives machines certificates for the peer port from a new authority. Nodes read them from the real disk.
func (s *site) certify(valid time.Duration, machines ...*world.Machine) {
	authority, err := peer.NewAuthority("ca", time.Now().AddDate(-1, 0, 0), time.Now().Add(valid))
	s.w.Must(err)
	cert, key, err := authority.Issue("node")
	s.w.Must(err)
	dir := s.w.TempDir()
	for name, text := range map[string][]byte{"cert": cert, "key": key, "ca": authority.Cert} {
		s.w.Must(os.WriteFile(filepath.Join(dir, name), text, 0o600))
		for _, m := range machines {
			m.Settings = append(m.Settings, "chronik.peer.tls."+name+"="+filepath.Join(dir, name))
		}
	}
}

func (s *site) addListenerWithoutKeys() {
	s.first.Settings = append(s.first.Settings,
		"listeners=PLAINTEXT://"+s.first.Address(world.KafkaPort)+",SASL_PLAINTEXT://"+s.first.Address(9094),
		"sasl.enabled.mechanisms=OAUTHBEARER", "sasl.oauthbearer.expected.issuer=i",
		"sasl.oauthbearer.expected.audience=a",
		"sasl.oauthbearer.jwks.endpoint.url=file://"+filepath.Join(s.w.TempDir(), "missing"))
}

// keepOldPassword lets an application authenticate with a wrong password, again and again, at a second listener.
func (s *site) keepOldPassword() {
	s.first.Stop()
	s.first.Settings = append(s.first.Settings, "sasl.enabled.mechanisms=SCRAM-SHA-256",
		"listeners=PLAINTEXT://"+s.first.Address(world.KafkaPort)+",SASL_PLAINTEXT://"+s.first.Address(9094))
	start(s)
	s.w.Must(s.w.Exec(world.Command{Line: "user set app --bootstrap " + s.Bootstrap(), Stdin: "new"}).Err())
	client := s.Client(kgo.SeedBrokers(s.first.Address(9094)),
		kgo.SASL(scram.Auth{User: "app", Pass: "old"}.AsSha256Mechanism()))
	go func() {
		for range time.Tick(5 * time.Second) {
			_ = client.Ping(world.Within(10 * time.Second)) // it fails
		}
	}()
	time.Sleep(time.Minute)
}

func (s *site) authorizeOnFirstOnly() {
	s.first.Stop()
	s.first.Settings = append(s.first.Settings, "super.users=User:ANONYMOUS",
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer")
	start(s)
	// The client sends the request to any node, and only the first accepts it.
	allow := world.Command{
		Line: "acl allow ANONYMOUS all cluster topic:* group:* --bootstrap " + s.first.Address(world.KafkaPort),
	}
	s.w.Await(func() error { return s.w.Exec(allow).Err() })
}

func certifyFor(valid time.Duration) step {
	return stopped(func(s *site) { s.certify(valid, s.first) }, start)
}

func (s *site) certifyByTwoAuthorities() {
	const year = 365 * 24 * time.Hour
	s.Stop()
	s.certify(year, s.first)
	s.certify(year, s.Machines[1:]...)
	s.Start()
	time.Sleep(15 * time.Second)
}

// loseNewestRecords removes the WAL from the only two nodes that have the newest records.
func (s *site) loseNewestRecords() {
	kill(3)(s)
	s.send(5)
	s.w.Kill(s.Machines[:2]...)
	for _, m := range s.Machines[:2] {
		m.RemoveFiles(m.DataDir(), "wal")
	}
	s.Start()
	time.Sleep(30 * time.Second)
}

func (s *site) corruptCommittedOffsets() {
	commit(5)(s)
	commit(6)(s)
	s.first.Stop()
	for _, file := range s.first.Disk().Files() {
		content, err := s.first.Disk().Bytes(file)
		s.w.Must(err)
		at := strings.Index(string(content), group)
		if at >= 0 && strings.Contains(file, offsetsTopic) && strings.HasSuffix(file, ".log") {
			s.w.Must(s.first.Disk().Flip(file, int64(at), 1))
		}
	}
	start(s)
}

// openTransaction leaves a transaction open, and writes a record after it.
func (s *site) openTransaction() {
	client := s.newProducer(kgo.TransactionalID("payments"), kgo.TransactionTimeout(15*time.Minute))
	s.w.Must(client.BeginTransaction())
	s.w.Must(s.write(client, "uncommitted"))
	s.send(1)
}

// orphanTransaction appends a transactional record without asking a coordinator, which no client can do.
func (s *site) orphanTransaction() {
	s.first.Stop()
	b, err := broker.Open(context.Background(), broker.Options{
		DataDir: s.first.DataDir(), Config: config.New(), FS: s.first.Disk(), Logger: slog.New(slog.DiscardHandler),
	})
	s.w.Must(err)
	l, err := b.Log(s.topic, 0)
	s.w.Must(err)
	builder := batch.NewBuilder(batch.None)
	builder.SetFlags(batch.FlagTransactional)
	builder.Append(time.Now().UnixMilli(), nil, []byte("uncommitted"), nil)
	raw, err := builder.Bytes(0, 0, 999_999, 0, 0)
	s.w.Must(err)
	done := make(chan error, 1)
	info := partition.AppendInfo{LeaderEpoch: l.LeaderEpoch(), InTxn: true, TxnVerifiedAt: math.MaxInt64}
	l.Append(raw, info, func(_ partition.Appended, err error) { done <- err })
	s.w.Must(<-done)
	s.w.Must(b.Close(context.Background()))
	start(s)
	s.send(1)
}

// loseShareState removes the records with the state of a share group.
func (s *site) loseShareState() {
	s.Run("consume orders --group workers --share --timeout 10s") // it creates the group, and ends without a record
	s.first.Stop()
	line := "wal truncate --partition __share_group_state-0 --offset 0 " + s.first.DataDir()
	loss := regexp.MustCompile(`--accept-loss \d+`).FindString(s.exec(line).Stdout)
	s.w.Must(s.exec(line + " --apply " + loss).Err())
	start(s)
}

func (s *site) recoverFirst() {
	plan := s.exec("recover " + s.first.DataDir())
	s.w.Must(plan.Err())
	s.w.Must(s.exec(applyCommand.FindStringSubmatch(plan.Stdout)[1]).Err())
}

func enableTiering(s *site) {
	s.MustRun("topic alter orders --yes --set segment.ms=1000 --set remote.storage.enable=true " +
		"--set local.retention.ms=1000")
	time.Sleep(2 * time.Second)
	s.send(1)
}

// tier waits until only the archive has the first records.
func tier(s *site) {
	enableTiering(s)
	s.w.Await(func() error {
		if _, err := s.first.Disk().Stat(s.path(ordersLog)); err == nil {
			return fmt.Errorf("%s still exists", ordersLog)
		}
		return nil
	})
}

func failStore(s *site) {
	s.MustRun("archive status --wait 1m")
	s.w.SetStore(world.StoreFailing)
}

// removePacks removes all packs from the archive, and lets the cluster check it.
func removePacks(s *site) {
	s.MustRun("archive status --wait 1m")
	for _, file := range s.w.ArchiveDisk().Files() {
		if strings.Contains(file, "/packs/") || strings.Contains(file, "/history/") {
			s.w.Must(s.w.ArchiveDisk().Remove(file))
		}
	}
	s.Run("archive check") // it fails, because it finds the damage
}

// emptyArchive removes all objects, as if the archive's volume were unmounted.
func emptyArchive(s *site) {
	s.MustRun("archive status --wait 1m")
	for _, file := range s.w.ArchiveDisk().Files() {
		s.w.Must(s.w.ArchiveDisk().Remove(file))
	}
	s.send(1)
	time.Sleep(time.Minute)
}

func (s *site) generateKey() string {
	file := filepath.Join(s.w.TempDir(), "key")
	s.w.Must(s.exec("archive keygen " + file).Err())
	key, err := os.ReadFile(file)
	s.w.Must(err)
	return string(key)
}

// useKeys restarts node 1 with an encrypted archive.
func (s *site) useKeys(keys string) {
	file := filepath.Join(s.w.TempDir(), "keys")
	s.w.Must(os.WriteFile(file, []byte(keys), 0o600))
	s.first.Settings = slices.Concat(withTiering,
		[]string{"chronik.archive.key.file=" + file, "chronik.archive.retention.ms=60000"})
	stopped(start)(s)
}

// replaceArchiveKey adds a key, writes a number of records over some minutes, and removes the earlier key. After enough
// records, only the archived offsets still need that key.
func replaceArchiveKey(records int) step {
	return func(s *site) {
		earlier := s.generateKey()
		later := s.generateKey()
		s.useKeys(earlier)
		tier(s)
		s.useKeys(later + earlier)
		for range records {
			s.send(1)
			time.Sleep(15 * time.Second)
		}
		s.useKeys(later)
	}
}

// forgetArchivedOffsets gives node 1 a disk from before a tiered topic was created.
func (s *site) forgetArchivedOffsets() {
	s.MustRun("archive status --wait 1m")
	s.first.Stop()
	older := s.first.Disk().Kill()
	s.restart()
	s.MustRun("topic create later --partitions 1 --set segment.ms=1000 --set remote.storage.enable=true")
	for range 3 {
		s.MustRun("produce later x")
		time.Sleep(30 * time.Second)
	}
	s.first.Stop()
	s.first.SetDisk(older)
	s.w.SetStore(world.StoreFailing)
	start(s)
	time.Sleep(time.Minute)
	s.w.SetStore(world.StoreUp)
	s.w.Await(func() error { return s.Run("archive take-over --apply").Err() })
	time.Sleep(150 * time.Second)
}

// mirrored replaces the cluster with one that mirrors it, and then does something to the source.
func mirrored(then func(target, source *site)) step {
	return func(s *site) {
		source := *s
		s.Cluster = s.startOtherCluster()
		s.first = s.Machines[0]
		s.MustRun("mirror start --from " + source.Bootstrap())
		s.w.Await(s.read)
		then(s, &source)
	}
}

func killSource(_, source *site) { kill(1)(source) }

func recreateOnSource(_, source *site) {
	source.MustRun("topic delete orders --yes --purge")
	source.MustRun("topic create orders --partitions 1")
}

// throttleSource lets the source acknowledge more than the mirror may read for some minutes.
func throttleSource(target, source *site) {
	target.MustRun("mirror start --rate 10KiB/s")
	client := source.newProducer()
	for range 30 {
		source.w.Must(source.write(client, strings.Repeat("x", 100_000)))
	}
	source.send(1)
	target.acknowledged = source.acknowledged
}

func promoteWithWriteBack(target, _ *site) {
	target.w.Await(func() error { return target.Run("mirror promote --idle 0s --yes --write-back 10m").Err() })
	time.Sleep(7 * time.Minute)
}

func (s *site) misadvertiseSecondListener() {
	first := "PLAINTEXT://" + s.first.Address(world.KafkaPort)
	s.first.Start("--listen", s.first.Address(world.KafkaPort)+",OTHER://"+s.first.Address(9093),
		"--set", "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OTHER:PLAINTEXT",
		"--set", "advertised.listeners="+first+",OTHER://"+s.first.Address(1))
}

// rollLeaderBack restores the disk of the leader after a crash of all nodes. An operator lets it serve before the
// follower returns, which alone has the records from just before the crash. The problem must then survive a restart.
func (s *site) rollLeaderBack() {
	place("1,2")(s)
	s.MustRun("topic alter orders --yes --set min.insync.replicas=1")
	// The snapshot shows node 1 as the only member of the ISR, so only the newer metadata makes it wait for node 2.
	s.Machines[1].Stop()
	time.Sleep(10 * time.Second)
	older := s.first.Disk().Kill()
	s.Machines[1].Start()
	s.AwaitHealthy()
	s.send(40)
	for _, m := range s.Machines {
		m.Process().Kill()
	}
	s.acknowledged = s.acknowledged[:20]
	s.first.SetDisk(older)
	// The follower has not yet stored that the records are committed.
	s.Machines[1].RemoveFiles(s.Machines[1].DataDir(), "high-watermarks")
	s.first.Start()
	s.Machines[2].Start()
	time.Sleep(5 * time.Minute)
	if s.Run("produce orders early").Err() == nil {
		s.w.Fatalf("node 1 leads without node 2, which was in the ISR at the crash")
	}
	s.MustRun("partition elect orders-0 --unclean --yes")
	s.w.Await(func() error { return s.Run("produce orders newer").Err() })
	for range 2 {
		s.Start()
		time.Sleep(time.Minute)
		s.Stop()
	}
	s.Start()
}

// writeFutureRecord begins a new topic with a record of next year.
func (s *site) writeFutureRecord() {
	s.topic = "future"
	s.acknowledged = nil
	s.MustRun("topic create future --partitions 1 --set message.timestamp.after.max.ms=" + strconv.Itoa(1<<40))
	record := &kgo.Record{Topic: s.topic, Timestamp: time.Now().Add(365 * 24 * time.Hour)}
	s.w.Must(s.newProducer().ProduceSync(world.Within(time.Minute), record).FirstErr())
	s.send(5)
}

// releaseSharedRecords lets a share group release every record until it reaches the delivery limit.
func (s *site) releaseSharedRecords() {
	client := s.Client(kgo.ShareGroup("workers"), kgo.ConsumeTopics(s.topic))
	go func() {
		for {
			client.PollFetches(context.Background()).EachRecord(func(r *kgo.Record) { r.Ack(kgo.AckRelease) })
		}
	}()
	time.Sleep(10 * time.Second)
	s.send(1)
}

// stallConsumers sends fetches for a large response, and never reads it.
func (s *site) stallConsumers() {
	client := s.newProducer()
	for range 8 {
		s.w.Must(s.write(client, strings.Repeat("x", 500_000)))
	}
	request := kmsg.NewPtrFetchRequest()
	request.Version = 11
	fetched := kmsg.NewFetchRequestTopicPartition()
	fetched.PartitionMaxBytes = 1 << 24
	request.Topics = []kmsg.FetchRequestTopic{{Topic: s.topic, Partitions: []kmsg.FetchRequestTopicPartition{fetched}}}
	for range 10 {
		conn, err := s.w.Host().Dial(context.Background(), "tcp", s.Bootstrap())
		s.w.Must(err)
		_, err = conn.Write(kmsg.NewRequestFormatter().AppendRequest(nil, request, 1))
		s.w.Must(err)
	}
}

// stallMember lets a member of a group stay at its offset while records arrive.
func (s *site) stallMember() {
	commit(5)(s)
	s.Client(kgo.ConsumerGroup(group), kgo.ConsumeTopics(s.topic), kgo.DisableAutoCommit())
	keepWriting(s)
}
