package kraft

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
	"chronik.dev/chronik/walinspect/kafka/forecast"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
	"chronik.dev/chronik/walinspect/records"
)

const (
	logDir       = "/data/" + kafkadir.MetadataDir
	firstSegment = logDir + "/00000000000000000000.log"
)

var noOp = []byte{1, 20, 0, 0}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func topicID(name string) [16]byte { return DeriveID(name) }

func topicRecords(name string) [][]byte {
	return [][]byte{records.EncodeTopic(name, topicID(name)), records.EncodePartition(&records.Metadata{
		TopicID: topicID(name), Leader: new(int32(1)), Replicas: []int32{1}, ISR: []int32{1},
	})}
}

func encodeBatch(t testing.TB, offset int64, values ...[]byte) []byte {
	b := batch.NewBuilder(batch.None)
	for _, value := range values {
		b.Append(1, nil, value, nil)
	}
	raw, err := b.Bytes(offset, 1, batch.NoProducerID, batch.NoProducerEpoch, batch.NoSequence)
	must(t, err)
	return raw
}

// fixture is a node with the topics early and late, and with a snapshot that is taken between their creations.
type fixture struct {
	*testing.T
	disk     *vfstest.Mem
	node     *kafkadir.Node
	batches  [][]byte
	snapshot string
}

func newFixture(t *testing.T, roles, voters string) *fixture {
	f := &fixture{T: t, disk: vfstest.NewMem(1), snapshot: logDir + "/" + SnapshotName(4, 1)}
	f.node = &kafkadir.Node{
		ID: 1, ClusterID: "c", LogDirs: []string{"/data"}, MetadataLogDir: "/data",
		Settings: &kafkadir.Settings{
			File:   "/server.properties",
			Values: map[string]string{"process.roles": roles, "controller.quorum.voters": voters},
		},
	}
	image := NewImage()
	var offset int64
	for _, values := range [][][]byte{
		{records.EncodeFeature(metadataVersion, 21)}, topicRecords("early"), {noOp}, {noOp}, topicRecords("late"),
		{records.EncodeConfig(TopicResource, "late", "retention.ms", "5")}, {noOp},
	} {
		if offset == 4 {
			f.write(f.snapshot, image.Encode(1, time.Unix(1, 0)))
		}
		f.batches = append(f.batches, encodeBatch(t, offset, values...))
		offset += int64(len(values))
		for _, value := range values {
			must(t, image.Apply(value))
		}
	}
	f.write(firstSegment, slices.Concat(f.batches...))
	f.write(logDir+"/"+QuorumStateFile, encodeQuorumState(1, 1, describeQuorum(f.node, Load(f.disk, ""), nil).Voters))
	f.write("/data/meta.properties", []byte("version=1\nnode.id=1\ncluster.id=c\ndirectory.id=dm90ZXItZGlyZWN0b3J5AA\n"))
	for _, name := range []string{"early", "late"} {
		f.write("/data/"+name+"-0/"+segment.MetaFileName, segment.EncodeMetadata(topicID(name)))
		f.write("/data/"+name+"-0/"+segment.Log.Name(0), encodeBatch(t, 0, []byte("x")))
	}
	return f
}

func (f *fixture) write(path string, content []byte) {
	must(f, errors.Join(vfs.MkdirAll(f.disk, filepath.Dir(path)), vfs.WriteFile(f.disk, path, content)))
}

func (f *fixture) edit(path string, change func([]byte) []byte) {
	content, err := vfs.ReadFile(f.disk, path, 1<<20)
	must(f, err)
	f.write(path, change(content))
}

// changeBatch rewrites the segment with one batch changed.
func (f *fixture) changeBatch(i int, change func([]byte) []byte) {
	f.batches[i] = change(f.batches[i])
	f.write(firstSegment, slices.Concat(f.batches...))
}

// flipBit changes the magic byte of the first batch. The CRC proves the rest of it.
func flipBit(b []byte) []byte { b[16] ^= 4; return b }

func overwrite(b []byte) []byte { copy(b[len(b)-8:], "garbage!"); return b }

func drop([]byte) []byte { return nil }

func (f *fixture) removeAll(path string) {
	entries, _ := f.disk.ReadDir(path)
	for _, e := range entries {
		f.removeAll(filepath.Join(path, e.Name()))
	}
	must(f, f.disk.Remove(path))
}

func (f *fixture) check() []forecast.Cause {
	causes, _ := Check(kafkadir.NewInventory(f.disk, f.node), Load(f.disk, logDir))
	return causes
}

func (f *fixture) apply(fix *forecast.Fix) {
	for _, c := range fix.Changes {
		switch c.Op {
		case forecast.Write:
			f.write(c.Path, c.Data)
		case forecast.Rename:
			must(f, f.disk.Rename(c.Path, c.To))
		default:
			f.removeAll(c.Path)
		}
	}
}

var damages = []struct {
	name   string
	damage func(*fixture)
	// The code, the outcome and the remedy on the whole cluster, on a broker, and on one controller of three.
	whole, broker, voter string
	retention            string // of the topic late, after the fix of the whole cluster
}{
	{"none", func(*fixture) {}, "", "", "", "5"},
	{"directory missing", func(f *fixture) { f.removeAll(logDir) },
		"metadata-missing loses costs", "", "metadata-missing unknown collect", "-1"},
	{"no-op destroyed", func(f *fixture) { f.changeBatch(3, overwrite) },
		"metadata-log loses costs", "metadata-log starts", "metadata-log unknown collect", "-1"},
	{"last record destroyed", func(f *fixture) { f.batches = f.batches[:6]; f.changeBatch(5, overwrite) },
		"metadata-log starts costs", "metadata-log starts", "metadata-log unknown collect", "-1"},
	{"bit flipped", func(f *fixture) { f.changeBatch(4, flipBit) },
		"metadata-log loses fix", "metadata-log starts fix", "metadata-log starts fix", "5"},
	{"destroyed before the snapshot", func(f *fixture) { f.changeBatch(1, overwrite) },
		"metadata-log loses fix", "metadata-log starts fix", "metadata-log starts fix", "5"},
	{"batch missing", func(f *fixture) { f.changeBatch(4, drop) },
		"metadata-log loses costs", "metadata-log loses fix", "metadata-log loses collect", "-1"},
	{"record rejected", func(f *fixture) {
		f.changeBatch(3, func([]byte) []byte { return encodeBatch(f, 4, topicRecords("late")[1]) })
	}, "metadata-log exits costs", "metadata-log loses fix", "metadata-log exits collect", "-1"},
	{"end missing", func(f *fixture) { f.write(firstSegment, slices.Concat(f.batches[:4]...)) },
		"metadata-replaced loses costs", "", "", "-1"},
	{"torn", func(f *fixture) { f.changeBatch(6, func(b []byte) []byte { return b[:30] }) },
		"metadata-torn starts", "metadata-torn starts", "metadata-torn starts", "5"},
	{"snapshot destroyed", func(f *fixture) {
		f.edit(f.snapshot, func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("early"), []byte("EARLY")) })
	}, "metadata-snapshot exits fix", "metadata-snapshot exits fix", "metadata-snapshot exits fix", "5"},
	{"only snapshot with a flipped bit", func(f *fixture) {
		f.removeAll(firstSegment)
		f.write(logDir+"/"+segment.Log.Name(4), slices.Concat(f.batches[3:]...))
		f.edit(f.snapshot, flipBit)
	}, "metadata-snapshot exits fix", "metadata-snapshot exits fix", "metadata-snapshot exits fix", "5"},
	{"only snapshot missing", func(f *fixture) {
		f.removeAll(firstSegment)
		f.removeAll(f.snapshot)
		f.write(logDir+"/"+segment.Log.Name(4), slices.Concat(f.batches[3:]...))
	}, "metadata-snapshot exits costs", "metadata-snapshot exits fix", "metadata-snapshot exits collect", "-1"},
	{"vote zeroed", func(f *fixture) { f.write(logDir+"/"+QuorumStateFile, make([]byte, 99)) },
		"quorum-state exits fix", "quorum-state exits fix", "quorum-state exits collect", "5"},
	{"epochs zeroed", func(f *fixture) { f.write(logDir+"/"+segment.EpochFileName, make([]byte, 9)) },
		"metadata-file exits fix", "metadata-file exits fix", "metadata-file exits fix", "5"},
	{"bootstrap empty", func(f *fixture) { f.write("/data/"+kafkadir.BootstrapFile, nil) },
		"bootstrap-checkpoint exits fix", "bootstrap-checkpoint exits fix", "bootstrap-checkpoint exits fix", "5"},
}

func describeCauses(causes []forecast.Cause) string {
	var words []string
	for _, c := range causes {
		words = append(words, string(c.Code), string(c.Outcome))
		switch {
		case c.Fix != nil && len(c.Fix.Costs) > 0:
			words = append(words, "costs")
		case c.Fix != nil:
			words = append(words, "fix")
		case c.Next.Name() == "recover collect":
			words = append(words, "collect")
		}
	}
	return strings.Join(words, " ")
}

// The evidence about the earlier voters is the last leader change, the registrations, or the state, in that order.
func TestChangedVoters(t *testing.T) {
	const one, three = "1@a:1", "3@c:1,1@a:1,2@b:1"
	for name, c := range map[string]struct {
		setting                       string
		lastChange, registered, state []int32
		want                          string
	}{
		"unchanged":           {three, []int32{2, 1, 3}, []int32{1, 2, 3, 4}, []int32{1, 2, 3}, ""},
		"set back":            {one, []int32{1}, nil, []int32{1, 2, 3}, ""},
		"one never ran":       {three, nil, []int32{1, 2}, []int32{1, 2, 3}, ""},
		"widened":             {three, []int32{1}, nil, []int32{1, 2, 3}, "voters-changed exits"},
		"pruned":              {three, nil, nil, []int32{1}, "voters-changed exits"},
		"pruned, and started": {three, nil, []int32{1}, []int32{1, 2, 3}, "voters-changed exits"},
		"narrowed":            {one, []int32{1, 2, 3}, nil, []int32{1}, "voters-changed unknown"},
	} {
		f := newFixture(t, "broker,controller", c.setting)
		f.write(logDir+"/"+QuorumStateFile, encodeQuorumState(1, 1, c.state))
		log := Load(f.disk, logDir)
		for _, id := range c.lastChange {
			log.Image.Voters = append(log.Image.Voters, records.Voter{ID: id})
		}
		for _, id := range c.registered {
			log.Image.Controllers[id] = nil
		}
		if causes, _ := Check(kafkadir.NewInventory(f.disk, f.node), log); describeCauses(causes) != c.want {
			t.Errorf("%s: got %q, want %q", name, describeCauses(causes), c.want)
		}
	}
}

func TestFormatFlag(t *testing.T) {
	for _, c := range []struct {
		roles, voters, servers string
		hasLog                 bool
		want                   string
	}{
		{"controller", "1@a:1", "", false, ""},
		{"broker", "", "b:1", false, ""},
		{"controller", "", "a:1", false, "--standalone"},
		{"controller", "", "a:1", true, "--no-initial-controllers"},
		{"controller", "", "a:1,b:1", false, "--no-initial-controllers"},
	} {
		f := newFixture(t, c.roles, c.voters)
		f.node.Settings.Values["controller.quorum.bootstrap.servers"] = c.servers
		f.node.Settings.Values["controller.listener.names"] = "C"
		f.node.Settings.Values["listeners"] = "C://a:1"
		log := Load(f.disk, "")
		if c.hasLog {
			log = Load(f.disk, logDir)
		}
		if got := FormatFlag(f.node, log); got != c.want {
			t.Errorf("case %+v: FormatFlag = %q, want %q", c, got, c.want)
		}
	}
}

func TestCheck(t *testing.T) {
	for _, d := range damages {
		for _, role := range []struct{ name, roles, voters, want string }{
			{"whole", "broker,controller", "1@a:1", d.whole},
			{"broker", "broker", "2@b:1", d.broker},
			{"voter", "broker,controller", "1@a:1,2@b:1,3@c:1", d.voter},
		} {
			t.Run(d.name+"/"+role.name, func(t *testing.T) {
				f := newFixture(t, role.roles, role.voters)
				d.damage(f)
				causes := f.check()
				if got := describeCauses(causes); got != role.want {
					t.Fatalf("got %q, want %q: %+v", got, role.want, causes)
				}
				if len(causes) == 0 || causes[0].Fix == nil {
					return
				}
				f.apply(causes[0].Fix)
				if left := f.check(); len(left) > 0 {
					t.Errorf("after the fix: %+v", left)
				}
				if role.name == "whole" {
					f.expectTopics(d.retention)
				}
			})
		}
	}
}

func (f *fixture) expectTopics(retention string) {
	log := Load(f.disk, logDir)
	for _, name := range []string{"early", "late"} {
		if t := log.Image.Topics[topicID(name)]; t == nil || t.Name != name || t.Partitions[0].Leader != 1 {
			f.Errorf("the topic %s is %+v", name, t)
		}
	}
	if got := log.Image.TopicConfig("late", "retention.ms"); got != retention || !log.Complete {
		f.Errorf("retention.ms is %q, want %q; complete: %v", got, retention, log.Complete)
	}
}

func TestTruncationListsWhatItDiscards(t *testing.T) {
	f := newFixture(t, "broker,controller", "1@a:1")
	f.changeBatch(3, overwrite)
	const want = `[the topics late the settings retention.ms of "late"]`
	if got := fmt.Sprint(f.check()[0].Lost); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestVotersComeFromTheFilesWithoutSettings(t *testing.T) {
	f := newFixture(t, "", "")
	f.node.Settings = nil
	f.changeBatch(3, overwrite)
	for want, voters := range map[string][]int32{
		"metadata-log loses costs": {1}, "metadata-log starts": {2}, "metadata-log unknown collect": {1, 2, 3},
	} {
		f.write(logDir+"/"+QuorumStateFile, encodeQuorumState(1, 1, voters))
		if got := describeCauses(f.check()); got != want {
			t.Errorf("with the voters %v: got %q, want %q", voters, got, want)
		}
	}
}

func TestDynamicVoterWithAnotherDirectoryID(t *testing.T) {
	f := newFixture(t, "broker,controller", "")
	maps.Copy(f.node.Settings.Values, map[string]string{"controller.listener.names": "C", "listeners": "C://host:9093"})
	image := ReadSnapshot(f.disk, f.snapshot).Image
	image.Dynamic = true
	image.Voters = []records.Voter{{ID: 1, Directory: records.UUID{9}}}
	f.write(f.snapshot, image.Encode(1, time.Unix(1, 0)))
	causes := f.check()
	if got := describeCauses(causes); !strings.HasPrefix(got, "quorum-voters exits") {
		t.Fatalf("the check finds the causes %q, want \"quorum-voters exits\" first", got)
	}
	f.apply(causes[0].Fix)
	f.expectTopics("5")
	const want = "[{1 dm90ZXItZGlyZWN0b3J5AA [{C host 9093}]}]"
	if got := fmt.Sprint(Load(f.disk, logDir).Image.Voters); got != want {
		t.Errorf("the voters are %s, want %s", got, want)
	}
}

// BenchmarkLoad replays 50,000 partitions and a million no-op records.
func BenchmarkLoad(b *testing.B) {
	var content []byte
	for i := range 50_000 {
		content = append(content, encodeBatch(b, int64(2*i), topicRecords(fmt.Sprint(i))...)...)
	}
	for i := range 1_000_000 {
		content = append(content, encodeBatch(b, int64(100_000+i), noOp)...)
	}
	disk := vfstest.NewMem(1)
	must(b, errors.Join(vfs.MkdirAll(disk, logDir), vfs.WriteFile(disk, firstSegment, content)))
	for b.Loop() {
		if log := Load(disk, logDir); !log.Complete || len(log.Image.Topics) != 50_000 {
			b.Fatalf("Load returned Complete = %t and rejected %+v, want a complete log with 50000 topics",
				log.Complete, log.Rejected)
		}
	}
}
