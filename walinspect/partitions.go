package walinspect

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/internal/vfs"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// maxSmallFile limits the size in bytes of the auxiliary files of a partition that are read into memory.
const maxSmallFile = segment.MaxSmallFile

// loadTopicNames reads the topic IDs in the partition directories, so that frames can be shown with topic names.
func (t *Target) loadTopicNames() error {
	dir := filepath.Join(t.Root, datadir.TopicsDir)
	entries, err := t.fs.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, e := range entries {
		topic, _, ok := kafkadir.ParseDirName(e.Name())
		if !ok || !e.IsDir() {
			continue
		}
		text, err := vfs.ReadFile(t.fs, filepath.Join(dir, e.Name(), segment.MetaFileName), maxSmallFile)
		if err != nil {
			continue // Verify reports this error
		}
		if id, err := segment.DecodeMetadata(text); err == nil {
			t.names[id] = topic
			if kafkadir.StateOf(e.Name()) == kafkadir.Current {
				t.dirNames[id] = topic
			}
		}
	}
	return nil
}

// dirOfFrame returns the name of the directory of a frame's partition.
func (t *Target) dirOfFrame(f *wal.Frame) string {
	return logstate.DirName(cmp.Or(t.dirNames[f.ID], t.names[f.ID]), f.Partition)
}

// Topics lists the topics that have a partition directory under path, which is a data directory, its topics/, or an
// Apache Kafka log directory. It ignores directories that cannot be read.
func Topics(fsys vfs.FS, path string) []string {
	var names []string
	for _, dir := range []string{path, filepath.Join(path, datadir.TopicsDir)} {
		entries, err := fsys.ReadDir(dir)
		if err != nil {
			continue
		}
		for _, e := range entries {
			if topic, _, ok := kafkadir.ParseDirName(e.Name()); ok && e.IsDir() && !slices.Contains(names, topic) {
				names = append(names, topic)
			}
		}
	}
	return names
}

// listPartitions returns the partition numbers, by topic, that appear in the target's directories, in its checkpoint,
// or in the WAL frames that have been read so far.
func (t *Target) listPartitions() map[string]map[int32]bool {
	out := map[string]map[int32]bool{}
	add := func(name string) {
		if topic, number, ok := kafkadir.ParseDirName(name); ok {
			if out[topic] == nil {
				out[topic] = map[int32]bool{}
			}
			out[topic][number] = true
		}
	}
	path := filepath.Clean(t.Path)
	switch t.Kind {
	case PartitionDir:
		add(filepath.Base(path))
	case LogFile:
		add(filepath.Base(filepath.Dir(t.segment)))
	case DataDir, TopicsDir, KafkaDir:
		if t.Kind == DataDir {
			path = filepath.Join(path, datadir.TopicsDir)
		}
		dirs, _ := t.sortedPartitions(path) // a directory that cannot be read counts as empty
		for _, d := range dirs {
			add(filepath.Base(d))
		}
	}
	if c := t.loadCheckpoint(); c != nil && t.Kind == DataDir {
		for i := range c.Partitions {
			add(c.Partitions[i].Dir)
		}
	}
	for p := range t.frames {
		add(fmt.Sprintf("%s-%d", t.names[p.TopicID], p.Partition))
	}
	return out
}

// Topics lists the topics that appear in the target. Topics that appear only in the WAL are included after the WAL has
// been read.
func (t *Target) Topics() []string { return slices.Sorted(maps.Keys(t.listPartitions())) }

// HasTopic reports whether a topic appears in the target.
func (t *Target) HasTopic(topic string) bool { return t.listPartitions()[topic] != nil }

// HasPartition reports whether a partition appears in the target. An empty topic matches any topic.
func (t *Target) HasPartition(topic string, number int32) bool {
	for name, numbers := range t.listPartitions() {
		if (topic == "" || name == topic) && numbers[number] {
			return true
		}
	}
	return false
}

// isPartition reports whether dir has the name of a partition directory.
func isPartition(dir string) bool {
	_, _, ok := kafkadir.ParseDirName(filepath.Base(dir))
	return ok
}

// loadCheckpoint reads the node's checkpoint. It returns nil if no copy is usable, which Verify reports separately.
func (t *Target) loadCheckpoint() *logstate.Checkpoint {
	if t.Root == "" || t.Kafka {
		return nil
	}
	c, _, err := logstate.LoadCheckpoint(t.fs, t.Root, t.DirID)
	if err != nil {
		return nil
	}
	return c
}

// sortedPartitions lists the partition directories in dir by topic and partition number, with internal topics last.
func (t *Target) sortedPartitions(dir string) ([]string, error) {
	entries, err := t.fs.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var dirs []string
	for _, e := range sortEntries(entries) {
		if _, _, ok := kafkadir.ParseDirName(e.Name()); ok && e.IsDir() {
			dirs = append(dirs, filepath.Join(dir, e.Name()))
		}
	}
	return dirs, nil
}

// listSegments returns the base offsets of the .log files in a partition directory, in ascending order.
func (t *Target) listSegments(dir string) ([]int64, error) {
	var bases []int64
	if t.fs.asKafka {
		files, err := t.fs.selectKafkaFiles(dir)
		for _, file := range files.Of(segment.Log) {
			bases = append(bases, file.Base)
		}
		return bases, err
	}
	entries, err := t.fs.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		name, _ := strings.CutSuffix(e.Name(), t.fs.suffix)
		if kind, base, ok := segment.ParseName(name); ok && kind == segment.Log && !e.IsDir() {
			bases = append(bases, base)
		}
	}
	// ReadDir sorts by name, and the names are zero-padded, so bases is already sorted.
	return slices.Compact(bases), nil
}
