package walinspect

import (
	"fmt"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/kafkadir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect/records"
)

// startKafka is the next command for findings that Apache Kafka resolves at startup, or that no tool can repair.
var startKafka = advice.Program("bin/kafka-server-start.sh", "config/server.properties")

// remedy is a diagnosis and the command that acts on it.
type remedy struct {
	diagnosis string // %s is replaced by the file of the finding
	command   advice.Step
	remedy    finding.Remedy
}

// kafkaAdvice returns the advice for a finding in Apache Kafka's files. ok is false if the general advice applies.
func (t *Target) kafkaAdvice(f *finding.Finding) (a remedy, ok bool) {
	if !t.Kafka || hasCode(finding.RepairInterrupted, finding.DanglingLink, finding.Denied)(f) ||
		f.Verdict == finding.NoAccess || f.Verdict == finding.IOError || f.Verdict == finding.UnknownVersion {
		return a, false
	}
	name := filepath.Base(f.File)
	kind, _, isPartitionFile := segment.ParseName(name)
	switch {
	case isKafkaIndex(name) && f.Code == finding.FileMissing:
		return t.missingKafkaIndexAdvice(f), true
	case f.Code == finding.Preallocated:
		return remedy{"A segment ends in preallocated space (%s), which Apache Kafka truncates at startup.", startKafka,
			finding.Restart}, true
	case f.Verdict == finding.Notice:
		return a, false
	case kafkadir.IsSnapshot(name) || (f.Topic == records.MetadataTopic && isLog(f) && !isTornKafkaWrite(f)):
		return t.kraftAdvice(f), true
	case isMissingKafkaData(f):
		return t.missingKafkaDataAdvice(f), true
	case isLog(f):
		return t.kafkaLogAdvice(f), true
	case name == kafkadir.LogStartsFile:
		return t.moveAway(f, "A checkpoint is damaged (%s). No record is lost. Move the file away, and Apache Kafka "+
			"writes a new one. Deleted records that are still in a segment may become readable again."), true
	case f.Code == finding.BadSyntax && f.Partition == nil:
		return t.moveAway(f, "A checkpoint is damaged (%s). No record is lost. Move the file away, and Apache Kafka "+
			"writes a new one."), true
	case !isPartitionFile:
		return a, false
	case kind == segment.Snapshot:
		return t.moveAway(f, "A producer snapshot is damaged (%s). No record is lost. Move the file away, and Apache "+
			"Kafka rebuilds the producer state from an earlier snapshot and the batches."), true
	case kind == segment.MetaFile:
		return t.topicIDAdvice(f), true
	case t.canPlanKafkaRepair(f):
		return remedy{"A file that is derived from the batches is damaged (%s). No record is lost. Rebuild it before " +
			"you start Apache Kafka, which would either trust it or fail to load the partition.",
			t.reindexKafkaCommand(f), finding.Rebuild}, true
	case kind == segment.EpochFile:
		return t.moveAway(f, "The list of leader epochs is damaged (%s). No record is lost. Move the file away, and "+
			"Apache Kafka starts a new list."), true
	}
	// Kafka rebuilds the indexes of a segment only if its offset index is missing.
	_, base, _ := segment.ParseName(name)
	index := finding.Finding{File: filepath.Join(filepath.Dir(f.File), segment.Index.Name(base))}
	return t.moveAway(&index, "An index is damaged (%s). No record is lost. Move the segment's offset index away, and "+
		"Apache Kafka rebuilds all indexes of the segment at its next startup."), true
}

// canPlanKafkaRepair reports whether plans can change the partition of a finding. They need a log directory, and skip
// the partitions that Kafka is deleting or moving.
func (t *Target) canPlanKafkaRepair(f *finding.Finding) bool {
	return t.Root != "" && (t.exists(t.Root, kafkadir.MetaFile) || t.exists(t.Root, kafkadir.RecoveryPointsFile)) &&
		f.Partition != nil && kafkadir.StateOf(filepath.Base(filepath.Dir(f.File))) == kafkadir.Current
}

// isTornKafkaWrite reports whether a log ends inside a batch that Kafka had not fsynced.
func isTornKafkaWrite(f *finding.Finding) bool {
	return f.Verdict != finding.Corrupt && f.Code == finding.Truncated
}

func (t *Target) reindexKafkaCommand(f *finding.Finding) advice.Step {
	return t.reindexCommand().Flag("--partition", filepath.Base(filepath.Dir(f.File)))
}

// moveAway advises renaming the file of a finding to a name that Kafka ignores.
func (t *Target) moveAway(f *finding.Finding, diagnosis string) remedy {
	path := t.abs(f.File)
	suffix := ".bad"
	for n := 2; t.exists(filepath.Dir(path), filepath.Base(path)+suffix); n++ {
		suffix = fmt.Sprint(".bad", n)
	}
	return remedy{diagnosis, moveCommand(path, path+suffix), finding.Rebuild}
}

func (t *Target) missingKafkaIndexAdvice(f *finding.Finding) remedy {
	if t.canPlanKafkaRepair(f) {
		return remedy{"Indexes are missing (%s). No record is lost. Apache Kafka rebuilds a missing offset index at " +
			"startup, but not a missing time index.", t.reindexKafkaCommand(f), finding.Rebuild}
	}
	return remedy{"Indexes are missing (%s). No record is lost, and Apache Kafka rebuilds the indexes of a segment " +
		"whose offset index is missing at its next startup.", startKafka, finding.Rebuild}
}

// kafkaLogAdvice returns the advice for damaged batches.
func (t *Target) kafkaLogAdvice(f *finding.Finding) remedy {
	const damaged = "A partition log is damaged (%s). After an unclean shutdown, Apache Kafka truncates the log at " +
		"the damage without asking. "
	first, last, hasOffsets := f.OffsetRange()
	switch canPlan := t.canPlanKafkaRepair(f); {
	case isTornKafkaWrite(f):
		return remedy{"A partition log ends inside a batch that had not been fsynced (%s). Apache Kafka truncates " +
			"the batch at startup, and fetches it again if another broker leads the partition.", startKafka,
			finding.Restart}
	case canPlan && hasOffsets && f.Code == finding.BadRecords:
		return remedy{"A batch has records that cannot be decoded (%s), so consumers fail there. Removing its " +
			"offsets keeps all other records.",
			t.removeRecordsCommand(filepath.Base(filepath.Dir(f.File)), first, last), finding.Examine}
	case canPlan:
		return remedy{damaged + "A repair plan discards only the damaged batches, or takes them from another " +
			"broker's directory with --from.", t.repairCommand(), finding.Examine}
	}
	return remedy{damaged + "Back up the file first, then let this replica fetch the partition from another replica.",
		t.dumpFileCommand(t.abs(f.File)), finding.Examine}
}

// missingKafkaDataAdvice returns the advice for missing segments, partitions and log ends.
func (t *Target) missingKafkaDataAdvice(f *finding.Finding) remedy {
	const missing = "Records are missing (%s), although Apache Kafka's other files show that they existed. Restore " +
		"the files if you have a backup. "
	_, _, hasOffsets := f.OffsetRange()
	switch {
	case f.Code == finding.PartitionMissing || !hasOffsets || (f.Code == finding.FileShort && !isCorrupt(f)):
		return remedy{missing + "Otherwise Kafka starts without them. It fetches them again if another broker leads " +
			"the partition; if none does, they are lost and new records reuse their offsets.", startKafka,
			finding.Examine}
	case t.canPlanKafkaRepair(f):
		return remedy{missing + "Otherwise a repair plan takes them from another broker's directory with --from, or " +
			"states their loss. Kafka would start without an error and continue with the remaining records.",
			t.repairCommand(), finding.Examine}
	}
	return remedy{missing + "Kafka starts without an error and continues with the remaining records. If another " +
		"broker leads the partition, first move the partition's directory out of the log directory, and this replica " +
		"fetches it again.", startKafka, finding.Examine}
}

// topicIDAdvice returns the advice for a damaged partition.metadata, which is the same file in all partitions and
// replicas of a topic.
func (t *Target) topicIDAdvice(f *finding.Finding) remedy {
	const diagnosis = "The file with the topic ID is damaged (%s), and Apache Kafka cannot load the partition. No " +
		"record is lost. Do not delete the file: Kafka sets a partition without a topic ID aside as stray. "
	path := t.abs(f.File)
	dirs, _ := t.sortedPartitions(filepath.Dir(filepath.Dir(path))) // without them, the advice has a placeholder
	for _, dir := range dirs {
		topic, _, _ := kafkadir.ParseDirName(filepath.Base(dir))
		if topic != f.Topic || kafkadir.StateOf(filepath.Base(dir)) != kafkadir.Current {
			continue
		}
		other := filepath.Join(dir, segment.MetaFileName)
		if text, err := vfs.ReadFile(t.disk, other, maxSmallFile); err == nil {
			if _, err := segment.DecodeMetadata(text); err == nil {
				return remedy{diagnosis + "Copy it from another partition of the topic.",
					advice.Program("cp", other, path), finding.Rebuild}
			}
		}
	}
	other := filepath.Join("OTHER_LOG_DIR", filepath.Base(filepath.Dir(path)), segment.MetaFileName)
	return remedy{diagnosis + "Copy it from a backup or from another replica: replace OTHER_LOG_DIR with that log " +
		"directory.", advice.Program("cp", other, path), finding.Examine}
}

// kraftAdvice returns the advice for damage to the metadata log or its snapshots, which plans never change.
func (t *Target) kraftAdvice(f *finding.Finding) remedy {
	path := t.abs(f.File)
	if _, isSnapshot := kafkadir.ParseSnapshotName(filepath.Base(path)); isSnapshot &&
		t.exists(filepath.Dir(path), segment.Log.Name(0)) {
		return t.moveAway(f, "A metadata snapshot is damaged (%s). The metadata log still begins at offset 0, so "+
			"nothing is lost. Move the file away, and Apache Kafka reads the log instead.")
	}
	describeQuorum := advice.Program("bin/kafka-metadata-quorum.sh").Flag("--bootstrap-server", "OTHER_BROKER").
		Arg("describe").Switch("--status")
	return remedy{"Apache Kafka's metadata is damaged or missing (%s). No plan repairs it, because it would then " +
		"contradict the other controllers. If a majority of the controllers is intact and running, move the " +
		"metadata partition out of the log directory, and this node fetches it again. Otherwise copy the cluster " +
		"with 'chronik wal replay --to-dir'. The next command shows whether there is an active controller.",
		describeQuorum, finding.Examine}
}

// isMissingKafkaData reports whether a finding is about records that are gone, although other files show that they
// existed.
func isMissingKafkaData(f *finding.Finding) bool {
	return f.Verdict != finding.Notice && hasCode(finding.LogMissing, finding.FileShort, finding.PartitionMissing)(f)
}

// isKafkaIndex reports whether a file is an index that Apache Kafka rebuilds from the batches if it is missing.
func isKafkaIndex(file string) bool {
	return slices.Contains([]string{".index", ".timeindex"}, filepath.Ext(file))
}
