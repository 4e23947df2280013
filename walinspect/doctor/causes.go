package doctor

import (
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/raftdump"
	"chronik.dev/chronik/walinspect/claim"
	"chronik.dev/chronik/walinspect/diagcode"
)

// cause is a class of problems. Its diagnosis says what is wrong, and package claim what follows from that.
type cause struct {
	code      diagcode.Code
	matches   func(f *finding.Finding) bool
	diagnosis string  // %s is replaced by the file of the first finding
	remedy    Remedy  // for a single node; chooseRemedy knows the exceptions
	part      dirPart // set if the other nodes of a cluster may repair it
	// step replaces the usual command of the remedy.
	step func(target) advice.Step
}

// isFatal reports whether the node exits, regardless of its WAL, its Raft state and the other nodes.
func (c *cause) isFatal() bool { return claim.Of(c.code).Starts == claim.No && c.part == noPart }

// causeOf returns the index in causes of the cause of a finding.
func causeOf(f *finding.Finding) int {
	return slices.IndexFunc(causes, func(c cause) bool { return c.matches(f) })
}

// partOf returns the part of the cause with a code.
func partOf(code diagcode.Code) dirPart {
	if i := slices.IndexFunc(causes, func(c cause) bool { return c.code == code }); i >= 0 {
		return causes[i].part
	}
	return noPart
}

// isRepairedAtStartup reports whether a finding is corruption that the node repairs at startup without any loss.
func isRepairedAtStartup(f *finding.Finding) bool {
	return finding.IsCorrupt(f) && f.Remedy == finding.Restart
}

// describeQuarantine returns a sentence that names quarantine/, if a finding is a lack of disk space and that
// directory takes much of it. Otherwise it returns "".
func (t target) describeQuarantine(f *finding.Finding) string {
	if !finding.HasCode(finding.DiskFull, finding.DiskLow)(f) || t.Root == "" || t.Kafka {
		return ""
	}
	if bytes := datadir.LargeQuarantineBytes(t.Disk, t.Root); bytes > 0 {
		return " Note that " + datadir.DescribeQuarantine(bytes) + "."
	}
	return ""
}

// causes classifies findings. A finding belongs to the first cause that matches it, and the last cause matches
// everything. The operator should deal with problems in the same order.
var causes = []cause{
	{
		code:      diagcode.RepairInterrupted,
		matches:   finding.HasCode(finding.RepairInterrupted),
		diagnosis: "A repair was interrupted, and the directory is only partly changed. Finish or undo the repair.",
		remedy:    OwnStep,
	},
	{
		code:    diagcode.NotMounted,
		matches: finding.HasCode(finding.DanglingLink),
		diagnosis: "%s is a dangling symbolic link: mount the volume that it points to. The directory cannot be " +
			"checked or repaired without it.",
		remedy: OwnStep,
	},
	{
		code:    diagcode.ReadOnly,
		matches: finding.HasCode(finding.ReadOnlyDisk),
		diagnosis: "The file system is mounted read-only, which Linux does after a disk error. Check the kernel " +
			"log (dmesg), and then make it writable again.",
		step:   func(t target) advice.Step { return t.RemountStep() },
		remedy: StartNode,
	},
	{
		code:    diagcode.OtherOwner,
		matches: finding.HasCode(finding.OtherOwner),
		diagnosis: "The owner of the directory cannot write to %s. " +
			"Give the owner write access to all files (chown -R, chmod -R u+w).",
		step:   func(t target) advice.Step { return t.ReclaimCommand() },
		remedy: StartNode,
	},
	{
		code: diagcode.Denied,
		matches: func(f *finding.Finding) bool {
			return f.Code == finding.Denied || (f.Verdict == finding.NoAccess && f.Code != finding.NotWritable)
		},
		diagnosis: "The current user cannot read %s, so the directory cannot be checked. Run doctor again with " +
			"permission to read it. The user that runs the node must own all files (chown -R).",
		remedy: OwnStep,
	},
	{
		code:    diagcode.NotWritable,
		matches: finding.HasCode(finding.NotWritable),
		diagnosis: "The current user cannot write to %s. The user that runs the node " +
			"must own all files (chown -R).",
		remedy: OwnStep,
	},
	{
		code:      diagcode.NewerVersion,
		matches:   func(f *finding.Finding) bool { return f.Verdict == finding.UnknownVersion },
		diagnosis: "%s was written by a newer release, so this release cannot check it. Run that release instead.",
		remedy:    OwnStep,
	},
	{
		code:    diagcode.IOError,
		matches: func(f *finding.Finding) bool { return f.Verdict == finding.IOError },
		diagnosis: "Reading %s fails with an I/O error. Nothing is truncated because of an I/O error. If the disk " +
			"cannot be made readable again, copy everything that is readable to a new directory on another disk.",
		step: func(t target) advice.Step {
			return advice.Command("wal replay", t.Root).Flag("--to-dir", "salvaged").Switch("--skip-damaged")
		},
		remedy: OwnStep,
	},
	{
		code:    diagcode.Excluded,
		matches: finding.HasCode(finding.Excluded),
		diagnosis: "The cluster has excluded this directory (%s). Keep it if it may hold " +
			"records that the cluster does not have.",
		remedy: SetAside,
	},
	{
		code:    diagcode.Diverged,
		matches: finding.HasCode(finding.Diverged),
		diagnosis: "The node stopped itself, because the other nodes have elected a " +
			"controller that lacks metadata which this node has committed. Only this directory may have some " +
			"acknowledged topics and records. Start it with chronik.recovery.wait=true, so that the recovery " +
			"can show both branches.",
		remedy: RecoverCluster,
	},
	{
		code:    diagcode.OtherNode,
		matches: finding.HasCode(finding.OtherNode),
		diagnosis: "This directory belongs to a different node than the one in the settings (%s): volumes were " +
			"swapped. Mount this node's own volume, and then start the node.",
		remedy: StartNode,
	},
	{
		code:    diagcode.OtherDirectory,
		matches: finding.CorruptWith(finding.Foreign),
		diagnosis: "The directory contains files of a different data directory or topic (%s). Restore the original " +
			"files if you have them. Otherwise a repair plan continues with the files that belong to this " +
			"directory.",
		remedy: RepairFiles,
	},
	{
		code:    diagcode.IdentityLost,
		matches: finding.CorruptWith(finding.IdentityLost),
		diagnosis: "Neither copy of the identity file is usable. Restore identity.0 if you have a backup. Otherwise " +
			"a repair plan rebuilds it from the other files in the directory.",
		remedy: RepairFiles,
	},
	{
		code:    diagcode.WALGone,
		matches: finding.CorruptWith(finding.WALMissing),
		diagnosis: "wal/ is missing, including the checkpoint and the records that were acknowledged after it. " +
			"Put it back if you have it.",
		remedy: RepairFiles,
		part:   walPart,
	},
	{
		code:    diagcode.CheckpointLost,
		matches: finding.CorruptWith(finding.CheckpointLost, finding.CheckpointOld),
		diagnosis: "No copy of the checkpoint is usable. A repair plan rebuilds it from the partition logs and " +
			"the WAL.",
		remedy: RepairFiles,
		part:   walPart,
	},
	{
		code:    diagcode.WALOlder,
		matches: finding.HasCode(finding.TailTruncated),
		diagnosis: "wal/ is older than the partition logs (%s). Restore the latest wal/ if you have it. Otherwise a " +
			"repair plan replaces it and keeps the records in the partition logs.",
		remedy: RepairFiles,
		part:   walPart,
	},
	{
		code:    diagcode.WALUnusable,
		matches: finding.CorruptWith(finding.WALUnusable),
		diagnosis: "The WAL cannot be checked against the checkpoint, so neither a startup nor a repair plan can " +
			"succeed. Remove the cause that the evidence names: mount the missing volume, or repair the file system " +
			"(fsck). If that is impossible, move the directory aside. A member of a cluster then starts with an " +
			"empty one and copies its replicas from the others, and a single node needs its backup.",
		remedy: StartNode,
	},
	{
		code: diagcode.ManifestLost,
		matches: func(f *finding.Finding) bool {
			return finding.IsCorrupt(f) && finding.HasCodeIn(datadir.WALDir, finding.ManifestLost)(f)
		},
		diagnosis: "Neither copy of the WAL manifest is usable. A repair plan rebuilds it from the WAL segments.",
		remedy:    RepairFiles,
		part:      walPart,
	},
	{
		code:    diagcode.RaftGone,
		matches: finding.CorruptWith(finding.RaftMissing),
		diagnosis: "raft/ is missing, and with it the cluster metadata. Restore a whole backup if possible. " +
			"Otherwise a repair plan lets the node continue with the topics on this disk; topic configurations, " +
			"users, ACLs and quotas are then lost.",
		remedy: RepairFiles,
		part:   raftPart,
	},
	{
		code: diagcode.RaftDamaged,
		matches: func(f *finding.Finding) bool {
			return (raftdump.PreventsStartup(f) && finding.InDir(f, datadir.RaftDir)) ||
				finding.CorruptWith(finding.RaftWALAhead, finding.RaftWALPartition)(f)
		},
		diagnosis: "This node's Raft state is damaged (%s). The node must not vote with that state.",
		remedy:    RepairFiles,
		part:      raftPart,
	},
	{
		code:      diagcode.Renamed,
		matches:   func(f *finding.Finding) bool { return finding.IsCorrupt(f) && f.Remedy == finding.Rename },
		diagnosis: "%s was renamed: restore its original name.",
		remedy:    OwnStep,
	},
	{
		code: diagcode.SegmentLost,
		matches: func(f *finding.Finding) bool {
			return finding.IsCorrupt(f) && !isRepairedAtStartup(f) && finding.HasCodeIn(datadir.WALDir,
				finding.SegmentMissing)(f)
		},
		diagnosis: "A WAL segment is missing (%s). Put it back if you have it.",
		remedy:    RepairFiles,
		part:      walPart,
	},
	{
		code: diagcode.LogShort,
		matches: func(f *finding.Finding) bool {
			return finding.CorruptWith(finding.PartitionMissing, finding.FilesShort)(f) ||
				(finding.IsLog(f) &&
					finding.CorruptWith(finding.LogMissing, finding.FileMissing, finding.FileShort,
						finding.Truncated)(f))
		},
		diagnosis: "Files of a partition log are missing or shorter than the checkpoint says (%s). Put them back if " +
			"you have them. Other partitions are not affected.",
		remedy: RepairFiles,
		part:   partitionPart,
	},
	{
		code:    diagcode.PartitionOffline,
		matches: finding.CorruptWith(finding.PartitionOffline),
		diagnosis: "A partition (%s) is offline, because acknowledged records are lost or unreadable. " +
			"Other partitions are not affected.",
		remedy: RepairFiles,
		part:   partitionPart,
	},
	{
		code:    diagcode.BehindArchive,
		matches: finding.HasCodeIn(datadir.TopicsDir, finding.RolledBack),
		diagnosis: "The archive is newer than this node (%s), so its files have gone back in time. Recover them " +
			"before you start the node, which may otherwise reuse offsets.",
		remedy: RepairFiles,
	},
	{
		code:    diagcode.WALRecoverable,
		matches: func(f *finding.Finding) bool { return isRepairedAtStartup(f) && finding.InDir(f, datadir.WALDir) },
		diagnosis: "The WAL is damaged (%s), but the partition logs hold everything that was in the damaged part. " +
			"It needs no repair.",
		remedy: SelfRepair,
	},
	{
		code:      diagcode.WALDamaged,
		matches:   func(f *finding.Finding) bool { return finding.IsCorrupt(f) && finding.InDir(f, datadir.WALDir) },
		diagnosis: "The WAL is damaged in a part that had been fsynced (%s).",
		remedy:    RepairFiles,
		part:      walPart,
	},
	{
		code: diagcode.NoIndex,
		matches: func(f *finding.Finding) bool {
			return isKafkaIndex(f.File) && f.Code == finding.FileMissing && f.Verdict == finding.Notice
		},
		diagnosis: "Indexes are missing (%s). No record is lost, and the indexes can be rebuilt.",
		remedy:    RebuildIndexes,
	},
	{
		code: diagcode.LogDamaged,
		matches: func(f *finding.Finding) bool {
			return finding.IsLog(f) && !hasWrongEpoch(f) &&
				(((f.FirstOffset != nil || finding.InDir(f, datadir.TopicsDir)) &&
					finding.CorruptWith(finding.BadBatch, finding.BadRecords, finding.BadOffset,
						finding.SegmentsOverlap,
						finding.EpochsDiffer)(f)) ||
					(finding.CorruptWith(finding.BadSum)(f) && f.Remedy == finding.Examine))
		},
		diagnosis: "A partition log is damaged (%s).",
		remedy:    RepairFiles,
		part:      partitionPart,
	},
	{
		code: diagcode.LogEndUnknown,
		matches: func(f *finding.Finding) bool {
			return f.Verdict == finding.Ambiguous && finding.InDir(f, datadir.TopicsDir) && finding.IsLog(f)
		},
		diagnosis: "A partition log ends in bytes that are not a valid batch (%s), and no checkpoint shows whether " +
			"they held records. A repair plan uses the WAL to decide.",
		remedy: RepairFiles,
		part:   walPart,
	},
	{
		code: diagcode.Undecided,
		matches: func(f *finding.Finding) bool {
			return f.Verdict == finding.Ambiguous && f.Code == finding.SegmentRolledBack && f.Length == 0
		},
		diagnosis: "The WAL is an older copy (%s). The records that were acknowledged after that copy are in no file. " +
			"If you have the newer wal/, put it back before the node starts.",
		remedy: StartNode,
	},
	{
		code: diagcode.Undecided,
		matches: func(f *finding.Finding) bool {
			return f.Verdict == finding.Ambiguous && !isKafkaIndex(f.File) && f.Code != finding.LossNotAccepted
		},
		diagnosis: "The end of the WAL is damaged (%s). This is either an interrupted write or corruption of records " +
			"that may have been acknowledged. At startup the node keeps what is intact, and saves a copy of the " +
			"damaged bytes.",
		remedy: StartNode,
	},
	{
		code:    diagcode.EpochDamaged,
		matches: hasWrongEpoch,
		diagnosis: "The leader epoch in the header of a batch is corrupt (%s). No record is lost, and reads correct " +
			"that field. A repair plan restores it.",
		// A serving node has no damaged replica to report, so only the plan for its directory finds this.
		step:   func(t target) advice.Step { return t.RecoverCommand() },
		remedy: RepairFiles,
	},
	{
		code: diagcode.DerivedDamaged,
		matches: func(f *finding.Finding) bool {
			if f.Verdict == finding.Ambiguous {
				return isKafkaIndex(f.File)
			}
			return finding.IsCorrupt(f) && (finding.InDir(f, datadir.TopicsDir) || isKafkaIndex(f.File))
		},
		diagnosis: "Files that are derived from the batches are damaged (%s). No record is lost, and the files can " +
			"be rebuilt.",
		remedy: RebuildIndexes,
	},
	{
		code:    diagcode.RaftRecoverable,
		matches: func(f *finding.Finding) bool { return isRepairedAtStartup(f) && finding.InDir(f, datadir.RaftDir) },
		diagnosis: "The Raft log is damaged (%s), but all of its entries are intact. The next startup " +
			"replaces the file.",
		remedy: StartNode,
	},
	{
		code:    diagcode.RolledBack,
		matches: finding.HasCode(finding.RolledBack),
		diagnosis: "This directory is older than what its node had acknowledged (%s). Start the node while the other " +
			"nodes are running, and it copies the missing data from them.",
		remedy: SelfRepair,
	},
	{
		// Every finding in a data directory of chronik has a more specific cause. Those in Apache Kafka's checkpoints
		// end here, and KafkaAdvice replaces their diagnosis.
		code:    diagcode.Damaged,
		matches: finding.IsCorrupt,
		diagnosis: "%s is damaged. Restore it if you have a backup. A replica that other nodes have too can instead " +
			"be moved aside, and is then copied from them.",
		remedy: OwnStep,
	},
	{
		code:    diagcode.DiskFull,
		matches: finding.HasCode(finding.DiskFull),
		diagnosis: "The disk that holds %s is full, and the node needs free space on it. Free up space outside " +
			"the data directory or enlarge the disk, then start the node.",
		remedy: StartNode,
	},
	{
		code:    diagcode.DiskLow,
		matches: finding.HasCode(finding.DiskLow),
		diagnosis: "The disk is nearly full. It stays so until topics or records are deleted, or the disk is " +
			"enlarged.",
		step: func(t target) advice.Step {
			return advice.Command("wal stats").Switch("--live").Arg(t.Root)
		},
		remedy: StartNode,
	},
	{
		code:    diagcode.PossibleLoss,
		matches: finding.HasCode(finding.LossNotAccepted),
		diagnosis: "An earlier startup has truncated records that may have been acknowledged, or a leader has " +
			"lacked backed-up records (%s). The files are intact. While the node runs, 'chronik recover' states that " +
			"loss, and lets you accept it.",
		step: func(t target) advice.Step {
			if t.IsNodeRunning() {
				return advice.Command("recover")
			}
			return t.ServeCommand()
		},
		remedy: SelfRepair,
	},
	{
		code:    diagcode.StoppedItself,
		matches: finding.HasCode(finding.StoppedItself),
		diagnosis: "The node stopped itself, and has not been ready since. The evidence gives the cause and how to " +
			"remove it. Do that first, because the node otherwise stops again.",
		remedy: SelfRepair,
	},
	{
		code:    diagcode.TornTail,
		matches: func(f *finding.Finding) bool { return f.Verdict == finding.Torn },
		diagnosis: "A write was interrupted (%s). It was never acknowledged, and the node truncates it at the next " +
			"startup.",
		remedy: StartNode,
	},
	{
		code:    diagcode.BootstrapIncomplete,
		matches: finding.HasCode(finding.BootstrapIncomplete),
		diagnosis: "The first startup of the node was interrupted, or its files were set aside in quarantine/. It " +
			"counts as an empty node.",
		remedy: StartNode,
	},
	{
		code: diagcode.SumsDamaged,
		matches: func(f *finding.Finding) bool {
			return finding.InDir(f, datadir.TopicsDir) && f.Remedy == finding.Rebuild
		},
		diagnosis: "Checksum files or other auxiliary files of a partition log are missing or damaged (%s). No " +
			"record depends on them.",
		remedy: RebuildIndexes,
	},
	{
		code: diagcode.StateFileCopy,
		matches: finding.HasCode(finding.CopyMissing, finding.CopyDamaged, finding.CopyOlder, finding.ManifestCopy,
			finding.Foreign, finding.FormatVersion),
		diagnosis: "One of the two copies of a state file (%s) is unusable or out of date. The other copy is " +
			"complete, and the node rewrites this one at the next startup.",
		remedy: StartNode,
	},
	{
		code:    diagcode.HintDamaged,
		matches: isDamagedHint,
		diagnosis: "%s is damaged. No record depends on it, and the node rewrites it. Until then, the node lacks " +
			"this hint about its earlier state.",
		remedy: StartNode,
	},
	{
		code:      diagcode.UnknownFile,
		matches:   finding.HasCode(finding.UnknownFile),
		diagnosis: "The directory contains a file that does not belong to chronik (%s). The node does not use it.",
		remedy:    StartNode,
	},
	{
		code:      diagcode.Notice,
		matches:   func(*finding.Finding) bool { return true },
		diagnosis: "There is a notice that needs no action (%s).",
		remedy:    StartNode,
	},
}

// hasWrongEpoch matches an intact batch of a chronik node whose leader epoch is not the one that the node serves.
func hasWrongEpoch(f *finding.Finding) bool {
	return finding.IsLog(f) && finding.InDir(f, datadir.TopicsDir) && finding.CorruptWith(finding.EpochsDiffer)(f)
}

// isKafkaIndex reports whether a file is an index that Apache Kafka rebuilds from the batches if it is missing.
func isKafkaIndex(file string) bool {
	return slices.Contains([]string{".index", ".timeindex"}, filepath.Ext(file))
}

// isDamagedHint matches the findings of verifyHints.
func isDamagedHint(f *finding.Finding) bool {
	isRewritten := slices.Contains(datadir.HintFiles, f.File) || f.File == config.LastStartFile
	return f.Verdict == finding.Notice && isRewritten
}
