//go:build linux

package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/outcome"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/test/support/harness/careless"
	"chronik.dev/chronik/test/support/harness/node"
)

// incident is a fault, and the alerts that it must make fire. The context of cause ends when the alerts of the
// stage have fired, so that the tools are compared on a cluster that has stopped changing.
type incident struct {
	alerts []string
	cause  func(ctx context.Context, c *cluster) error // nil if an earlier stage has caused the incident
	// sustained extends the context of cause to the end of the stage, for a fault that would otherwise go away.
	sustained bool
}

func causes(cause func(context.Context, *cluster) error, alerts ...string) incident {
	return incident{alerts: alerts, cause: cause}
}

func sustains(cause func(context.Context, *cluster) error, alerts ...string) incident {
	return incident{alerts: alerts, cause: cause, sustained: true}
}

// caused awaits alerts whose incidents take a minute, and have therefore begun in an earlier stage.
func caused(alerts ...string) incident { return incident{alerts: alerts} }

// stages run in order, and each builds on the state that the previous one leaves. The incidents of a stage overlap.
var stages = [][]incident{
	{
		causes(throttleMirror, "ChronikMirrorLagging"),
		causes(deleteTopicOfSource, "ChronikMirrorStopped"),
		causes(leaveTransactionOpen, "ChronikTransactionOpenTooLong"),
		causes(installShortLivedCertificates, "ChronikCertificateExpiring", "ChronikCertificateExpired"),
		causes(installForeignCertificate, "ChronikPeerRejected"),
		causes(leaveOldRecordsUnread, "ChronikConsumerGroupLagging", "ChronikUnreadRecordsExpiring"),
		causes(joinWithoutHeartbeats, "ChronikGroupMembersTimingOut"),
		causes(releaseEveryRecord, "ChronikShareGroupDiscarding"),
		causes(authenticateAsUnknownUser, "ChronikAuthenticationFailing"),
		sustains(keepOldPassword, "ChronikClientLockedOut"),
		causes(requestDeniedTopic, "ChronikRequestsDenied"),
		causes(blockAuditLog, "ChronikAuditEventsLost"),
		causes(produceFromTheFuture, "ChronikRetentionBlocked"),
		causes(blockCompaction, "ChronikCompactionFailing"),
		sustains(corruptUnreplicatedLogs, "ChronikBatchCorrupt", "ChronikCoordinatorFailed"),
		causes(pauseDeletion, "ChronikClockNotTrusted", "ChronikDeletionOnHold", "ChronikIncidentRecorded",
			"ChronikRecoveryShortfall", "ChronikPossibleLoss"),
		sustains(leakTransactionalIDs, "ChronikBudgetLow", "ChronikBudgetFull"),
		causes(rotateController, "ChronikControllerUnstable"),
		causes(unmountArchive, "ChronikArchiveFailing"),
		causes(removeArchivedMetadata),
	},
	{
		sustains(fillDiskOfNode2, "ChronikDiskSpaceLow", "ChronikDiskFull", "ChronikReplicaLagging"),
		causes(restoreBudgets),
		causes(mountEmptyArchive, "ChronikArchiveStopped"),
	},
	{causes(fillDiskWithoutArchive), causes(freeDiskOfNode2)},
	{sustains(slowDownDiskOfNode2, "ChronikNodeSlow", "ChronikDiskSlow")},
	{causes(endDemotion)},
	{causes(createUnreplicatedTopic, "ChronikTopicsUnreplicated")},
	{
		causes(stopNode2, "ChronikNodeDown", "ChronikPartitionsOffline", "ChronikPartitionsUnderMinISR",
			"ChronikPartitionsUnderReplicated", "ChronikConsumerLagUnknown"),
		causes(produceUnderMinISR, "ChronikProduceRequestsFailing"),
		causes(reassignToNode2, "ChronikReassignmentStalled"),
		causes(killSource, "ChronikMirrorFailing"),
	},
	{causes(killNode3, "ChronikNoQuorum")},
	{causes(startNode2WithoutQuorum, "ChronikNodeNotReady")},
	{
		causes(resumeNode1, "ChronikAddressDuplicate", "ChronikAddressUnreachable", "ChronikReplicaDamaged"),
		causes(electUncleanLeader, "ChronikUncleanElection", "ChronikTransactionHanging"),
	},
	{caused("ChronikArchiveDamaged", "ChronikArchiveGap")},
	{causes(rollBackTieredNode, "ChronikHistoryStalled")},
	{causes(takeOverTieredArchive, "ChronikHistoryUnclaimed")},
	{causes(dropOldKey, "ChronikHistoryKeyMissing")},
	{causes(dropArchiveURL, "ChronikHistoryUnreadable")},
	{
		causes(deleteFileOnFullDisk, "ChronikFilesDeleted"),
		causes(addListenerWithoutKeys, "ChronikSecurityIncomplete"),
	},
}

// topics are created at the start, with one for each incident that needs a certain placement or setting.
var topics = []topic{
	{"orders", [][]int32{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}, "retention.bytes=4194304"},
	{"prices", [][]int32{{1, 2, 3}}, "cleanup.policy=compact max.compaction.lag.ms=1000"},
	{"unread", [][]int32{{1}}, "retention.ms=7200000"},
	{"future", [][]int32{{1}}, "message.timestamp.after.max.ms=9223372036854775807"},
	{"single", [][]int32{{2}}, "chronik.archive.enable=false"},
	{"pair", [][]int32{{1, 2}}, "min.insync.replicas=2"},
	{"moved", [][]int32{{1}}, ""},
	// An unclean leader would copy the lost marker from the archive.
	{"lossy", [][]int32{{3, 2}}, "min.insync.replicas=1 chronik.archive.enable=false"},
}

// leaveTransactionOpen writes a record of a transaction to both replicas of lossy. killNode3 aborts it.
func leaveTransactionOpen(ctx context.Context, c *cluster) (err error) {
	c.transactional, err = c.newClient(kgo.TransactionalID("slow"), kgo.TransactionTimeout(15*time.Minute))
	if err != nil {
		return err
	}
	if err := c.transactional.BeginTransaction(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	return c.transactional.ProduceSync(ctx, &kgo.Record{Topic: "lossy", Value: []byte("value")}).FirstErr()
}

func installShortLivedCertificates(ctx context.Context, c *cluster) error {
	// A node does not load a certificate that has expired already. In case it misses one, the next lives longer.
	lifetime := 3 * time.Second
	c.repeated.Go(func() {
		for ; writeCertificate(c.node(3), lifetime) == nil; lifetime *= 2 {
			select {
			case <-ctx.Done():
				return
			case <-time.After(3 * lifetime):
			}
			found := problemSet{}
			if addScrapedProblems(ctx, c.node(3), found) == nil && found[condition.CertificateExpired] != "" {
				return
			}
		}
	})
	return writeCertificate(c.node(1), 7*24*time.Hour)
}

func leaveOldRecordsUnread(_ context.Context, c *cluster) error {
	return errors.Join(c.produce("unread", time.Now().Add(-90*time.Minute)), c.commitStart("archive", "unread"),
		c.produce("single", time.Now()), c.commitStart("reports", "single"))
}

func joinWithoutHeartbeats(ctx context.Context, c *cluster) error {
	client, err := c.newClient()
	if err != nil {
		return err
	}
	groups := 0
	c.repeat(ctx, func(ctx context.Context) {
		for range 3 {
			req := kmsg.NewPtrJoinGroupRequest()
			groups++
			req.Group, req.InstanceID = fmt.Sprint("silent-", groups), kmsg.StringPtr("instance")
			req.SessionTimeoutMillis, req.RebalanceTimeoutMillis, req.ProtocolType = 50, 10_000, "consumer"
			req.Protocols = []kmsg.JoinGroupRequestProtocol{{Name: "range"}}
			_, _ = req.RequestWith(ctx, client)
		}
	})
	return nil
}

// releaseEveryRecord runs a share consumer whose work always fails.
func releaseEveryRecord(ctx context.Context, c *cluster) error {
	err := c.retry(func(ctx context.Context) error {
		return commandAt(ctx, c.node(1), "config set group workers share.auto.offset.reset=earliest")
	})
	if err != nil {
		return err
	}
	client, err := c.newClient(kgo.ShareGroup("workers"), kgo.ConsumeTopics("single"), kgo.FetchMaxWait(pollInterval))
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, client.Close)
	c.repeat(ctx, func(ctx context.Context) {
		client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { r.Ack(kgo.AckRelease) })
		_ = client.FlushAcks(ctx) // after an error, the record is delivered again
	})
	return nil
}

func authenticateAsUnknownUser(ctx context.Context, c *cluster) error {
	return keepFailingToAuthenticate(ctx, c, "retired")
}

func keepOldPassword(ctx context.Context, c *cluster) error {
	credential := kadm.UpsertSCRAM{User: "invoicing", Mechanism: kadm.ScramSha256, Iterations: 4096, Password: "new"}
	err := c.retry(func(ctx context.Context) error {
		altered, err := kadm.NewClient(c.client).AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{credential})
		return errors.Join(err, altered.Error())
	})
	return errors.Join(err, keepFailingToAuthenticate(ctx, c, credential.User))
}

func keepFailingToAuthenticate(ctx context.Context, c *cluster, user string) error {
	client, err := c.newClient(kgo.SeedBrokers(c.secure[1]), kgo.RequestRetries(0),
		kgo.DialTLSConfig(&tls.Config{InsecureSkipVerify: true}), // the certificate is self-signed
		kgo.SASL(scram.Auth{User: user, Pass: "outdated"}.AsSha256Mechanism()))
	if err == nil {
		c.repeat(ctx, func(ctx context.Context) { _ = client.Ping(ctx) })
	}
	return err
}

func addListenerWithoutKeys(_ context.Context, c *cluster) error {
	return c.restartTiered(func(n *node.Node) error {
		n.Settings = append(n.Settings, "listeners=PLAINTEXT://"+n.Listen+",SASL_PLAINTEXT://"+c.spareAddress(),
			"sasl.enabled.mechanisms=OAUTHBEARER", "sasl.oauthbearer.expected.issuer=i",
			"sasl.oauthbearer.expected.audience=a", "sasl.oauthbearer.jwks.endpoint.url=file://"+n.Dir+"-missing")
		return nil
	})
}

func requestDeniedTopic(ctx context.Context, c *cluster) error {
	c.repeat(ctx, func(ctx context.Context) {
		req := kmsg.NewPtrMetadataRequest()
		req.Topics = []kmsg.MetadataRequestTopic{{Topic: kmsg.StringPtr("private")}}
		_, _ = req.RequestWith(ctx, c.client.Broker(2))
	})
	// Once a resource has an ACL, it is closed to all other principals.
	return c.retry(func(ctx context.Context) error {
		return c.command(ctx, "acl allow owner read topic:private --yes")
	})
}

// blockAuditLog puts a directory in the place of node 1's audit log, and has the node handle changes.
func blockAuditLog(ctx context.Context, c *cluster) error {
	c.repeat(ctx, func(ctx context.Context) {
		req := kmsg.NewPtrDeleteGroupsRequest()
		req.Groups = []string{"absent"}
		_, _ = req.RequestWith(ctx, c.client.Broker(1))
	})
	path := filepath.Join(c.node(1).Dir, "audit.log")
	return c.retry(func(context.Context) error { return errors.Join(os.RemoveAll(path), os.Mkdir(path, 0o700)) })
}

func produceFromTheFuture(_ context.Context, c *cluster) error {
	return c.produce("future", time.Now().AddDate(1, 0, 0))
}

// blockCompaction mounts a file system on the temporary directory of the cleaner, which then cannot remove it.
func blockCompaction(_ context.Context, c *cluster) error {
	return c.retry(func(context.Context) error {
		return mountTmpfs(filepath.Join(c.node(1).Dir, datadir.TopicsDir, "prices-0", "cleaned"+vfs.TempSuffix))
	})
}

// corruptUnreplicatedLogs restarts the node that has no archive with a flipped bit in a topic and in the offsets of a
// group. The node finds the first when it reads the topic, and the second when it loads the group.
func corruptUnreplicatedLogs(ctx context.Context, c *cluster) error {
	client, err := c.newClient(kgo.SeedBrokers(c.onlyCopy.Listen))
	if err != nil {
		return err
	}
	var offsets kadm.Offsets
	offsets.AddOffset("corrupt", 0, 0, -1)
	err = c.retry(func(ctx context.Context) error {
		if err := commandAt(ctx, c.onlyCopy, "produce corrupt --create value"); err != nil {
			return err
		}
		return kadm.NewClient(client).CommitAllOffsets(ctx, "corrupt", offsets)
	})
	if err != nil {
		return err
	}
	c.running.Delete(c.onlyCopy)
	if err := c.onlyCopy.Stop(); err != nil {
		return err
	}
	segments, err := filepath.Glob(filepath.Join(c.onlyCopy.Dir, datadir.TopicsDir, "*", "*.log"))
	for _, name := range segments {
		err = errors.Join(err, flipLastBit(name))
	}
	if err != nil {
		return err
	}
	c.repeat(ctx, func(ctx context.Context) {
		_ = commandAt(ctx, c.onlyCopy, "consume corrupt --until-end --timeout 1s")
	})
	return c.startNode(c.onlyCopy)
}

// flipLastBit changes the last byte of a file, unless the file is empty.
func flipLastBit(name string) error {
	data, err := os.ReadFile(name)
	if len(data) == 0 {
		return err
	}
	data[len(data)-1] ^= 1
	return os.WriteFile(name, data, 0o600)
}

// pauseDeletion restarts the single node with a stored jump of its clock and a hold on deletions. In the cluster, the
// clocks of the other nodes would end the pause at once, and the hold would prevent other incidents. The node also
// gets a possible loss, and a shortfall, which no correct recovery causes.
func pauseDeletion(_ context.Context, c *cluster) error {
	c.running.Delete(c.single)
	if err := c.single.Stop(); err != nil {
		return err
	}
	if err := datadir.HoldDeletions(vfs.OS, c.single.Dir, "the Raft log was truncated", time.Now()); err != nil {
		return err
	}
	claim := outcome.Claim{Plan: "f51ebded", Topic: "promised"}
	update := outcome.Update{Shortfalls: []outcome.Claim{claim.Shortfall(outcome.Span(0, 20))}}
	if err := outcome.Open(vfs.OS, c.single.Dir, nil, slog.New(slog.DiscardHandler)).Store(update); err != nil {
		return err
	}
	ends := datadir.UndecidedEnds{{}: {Name: "truncated-0", From: 20, IsLoss: true}}
	if err := datadir.WriteUndecidedEnds(vfs.OS, c.single.Dir, ends); err != nil {
		return err
	}
	pause := []byte(`{"jumpMs":216000000,"steadyMs":86400000}`)
	if err := os.WriteFile(filepath.Join(c.single.Dir, datadir.ClockPauseFile), pause, 0o600); err != nil {
		return err
	}
	return c.startNode(c.single)
}

func rotateController(ctx context.Context, c *cluster) error {
	next := 0
	c.repeat(ctx, func(ctx context.Context) {
		next++
		_ = c.command(ctx, fmt.Sprint("cluster transfer-leader ", next%nodeCount+1))
	})
	return nil
}

func fillDiskOfNode2(ctx context.Context, c *cluster) error {
	// Retention frees space in the meantime.
	c.repeat(ctx, func(context.Context) { _ = (&node.Disk{Mount: c.node(2).Dir}).Fill(3 << 20) })
	return nil
}

func freeDiskOfNode2(_ context.Context, c *cluster) error {
	if err := (&node.Disk{Mount: c.node(2).Dir}).Unfill(); err != nil {
		return err
	}
	return c.awaitFullISRs()
}

// deleteFileOnFullDisk deletes a file of a single node, which then lacks the space to write it back.
func deleteFileOnFullDisk(_ context.Context, c *cluster) error {
	if err := (&node.Disk{Mount: c.onlyCopy.Dir}).Fill(0); err != nil {
		return err
	}
	return os.Remove(filepath.Join(c.onlyCopy.Dir, datadir.IdentityBase+".0"))
}

// slowDownDiskOfNode2 delays each write to a file until ctx ends.
func slowDownDiskOfNode2(ctx context.Context, c *cluster) error {
	cmd := exec.CommandContext(ctx, "strace", "-f", "-qq", "-o", os.DevNull, "-p", fmt.Sprint(c.node(2).PID()),
		"-e", "trace=pwrite64", "-e", "inject=pwrite64:delay_exit=150000")
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	c.repeated.Go(func() { _ = cmd.Wait() }) // after a failure, the alerts do not fire
	return nil
}

// createUnreplicatedTopic creates a topic with one replica while the cluster does not record such a request.
func createUnreplicatedTopic(ctx context.Context, c *cluster) error {
	return errors.Join(
		c.command(ctx, "cluster finalize chronik.replication.version=0 --downgrade --yes"),
		c.command(ctx, "topic create unreplicated --replication-factor 1"),
		c.command(ctx, "cluster finalize --yes"))
}

// endDemotion saves the wait for the quiet period.
func endDemotion(_ context.Context, c *cluster) error {
	err := c.retry(func(ctx context.Context) error {
		return c.command(ctx, "config set cluster chronik.demotion.enable=false")
	})
	return errors.Join(err, c.awaitFullISRs())
}

func (c *cluster) awaitFullISRs() error {
	return c.retry(func(ctx context.Context) error {
		metadata, err := kadm.NewClient(c.client).Metadata(ctx)
		metadata.Topics.EachPartition(func(p kadm.PartitionDetail) {
			if len(p.ISR) < len(p.Replicas) {
				err = fmt.Errorf("%s-%d is under-replicated", p.Topic, p.Partition)
			}
		})
		return err
	})
}

func stopNode2(_ context.Context, c *cluster) error {
	c.running.Delete(c.node(2))
	return c.node(2).Stop()
}

func produceUnderMinISR(ctx context.Context, c *cluster) error {
	client, err := c.newClient(kgo.DisableIdempotentWrite(), kgo.ProduceRequestTimeout(pollInterval))
	if err == nil {
		c.repeat(ctx, func(context.Context) { client.TryProduce(ctx, &kgo.Record{Topic: "pair"}, nil) })
	}
	return err
}

func reassignToNode2(_ context.Context, c *cluster) error {
	var plan kadm.AlterPartitionAssignmentsReq
	plan.Assign("moved", 0, []int32{2})
	return c.retry(func(ctx context.Context) error {
		result, err := kadm.NewClient(c.client).AlterPartitionAssignments(ctx, plan)
		return errors.Join(err, result.Error())
	})
}

// killNode3 first aborts the open transaction, whose marker therefore reaches only node 3. A commit would leave no
// hanging transaction, because the next leader repeats that marker.
func killNode3(ctx context.Context, c *cluster) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	if err := c.transactional.EndTransaction(ctx, kgo.TryAbort); err != nil {
		return err
	}
	err := c.retry(func(ctx context.Context) error {
		described, err := kadm.NewClient(c.client).DescribeTransactions(ctx, "slow")
		if state := described["slow"].State; err == nil && state != "CompleteAbort" {
			return fmt.Errorf("the transaction is in the state %q", state)
		}
		return err
	})
	if err != nil {
		return err
	}
	c.running.Delete(c.node(3))
	return c.node(3).Kill()
}

// startNode2WithoutQuorum starts node 2 while node 1 is suspended. It also plants the faults that node 2 reports once
// it is ready: a lost segment, and two wrong advertised addresses.
func startNode2WithoutQuorum(_ context.Context, c *cluster) error {
	n := c.node(2)
	err := errors.Join(c.node(1).Pause(),
		os.Remove(filepath.Join(n.Dir, datadir.TopicsDir, "single-0", "00000000000000000000.log")))
	if err != nil {
		return err
	}
	n.Settings = append(n.Settings,
		fmt.Sprintf("listeners=PLAINTEXT://%s,SASL_SSL://%s,EXTERNAL://%s", n.Listen, c.secure[1], c.spareAddress()),
		fmt.Sprintf("advertised.listeners=PLAINTEXT://%s,SASL_SSL://%s,EXTERNAL://%s", n.Listen, c.secure[0],
			c.spareAddress()))
	c.starting = make(chan error, 1)
	go func() { c.starting <- c.startNode(n) }()
	return nil
}

func resumeNode1(_ context.Context, c *cluster) error {
	if err := c.node(1).Resume(); err != nil {
		return err
	}
	err := <-c.starting
	c.starting = nil
	return err
}

// electUncleanLeader makes node 2 the leader of lossy, which loses the marker of the transaction.
func electUncleanLeader(_ context.Context, c *cluster) error {
	return c.retry(func(ctx context.Context) error {
		if err := c.command(ctx, "partition elect lossy-0 --unclean --yes"); err != nil {
			return err
		}
		metadata, err := kadm.NewClient(c.client).Metadata(ctx, "lossy")
		if leader := metadata.Topics["lossy"].Partitions[0].Leader; err == nil && leader != 2 {
			return fmt.Errorf("the leader of lossy-0 is %d", leader)
		}
		return err
	})
}

func leakTransactionalIDs(ctx context.Context, c *cluster) error {
	client, err := c.newClient(kgo.ClientID("careless"))
	if err != nil {
		return err
	}
	app, err := careless.New(ctx, client, "orders")
	if err != nil {
		return err
	}
	app.Padding = 30_000
	err = c.retry(func(ctx context.Context) error {
		return c.command(ctx, "config set cluster chronik.memory.bytes=16000000")
	})
	c.repeat(ctx, func(ctx context.Context) {
		for range 20 {
			_ = app.UseNewTransactionalID(ctx)
		}
	})
	return err
}

func restoreBudgets(_ context.Context, c *cluster) error {
	return c.retry(func(ctx context.Context) error {
		return c.command(ctx, "config set cluster chronik.memory.bytes=0")
	})
}
