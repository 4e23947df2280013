package kraft

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/walinspect/kafka/forecast"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
	"chronik.dev/chronik/walinspect/records"
)

func newWholeCluster(t *testing.T) *fixture { return newFixture(t, "broker,controller", "1@a:1") }

// rebuild applies the fix of the first cause.
func (f *fixture) rebuild() (*forecast.Fix, *Image) {
	f.Helper()
	causes := f.check()
	if len(causes) == 0 || causes[0].Fix == nil {
		f.Fatalf("no fix: %+v", causes)
	}
	f.apply(causes[0].Fix)
	return causes[0].Fix, Load(f.disk, logDir).Image
}

// endWith replaces the last record of the log.
func (f *fixture) endWith(value []byte) {
	f.changeBatch(6, func([]byte) []byte { return encodeBatch(f, 8, value) })
}

func TestCompactionIsNeverGuessed(t *testing.T) {
	f := newWholeCluster(t)
	f.removeAll(logDir)
	f.write("/data/"+kafkadir.CleanerOffsetsFile, []byte("0\n1\nearly 0 1\n"))
	fix, image := f.rebuild()
	if policy := image.TopicConfig("early", policyKey); policy != "delete" || len(fix.Notes) != 1 ||
		!strings.HasSuffix(fix.Notes[0], "chronik config set topic early cleanup.policy=compact") {
		t.Errorf("the policy is %q, and the notes are %q", policy, fix.Notes)
	}
}

func TestLastKnownSettingsAreNamed(t *testing.T) {
	f := newWholeCluster(t)
	f.changeBatch(3, overwrite)
	fix, _ := f.rebuild()
	const want = "chronik config set topic late retention.ms=5 && " +
		"chronik config unset topic late cleanup.policy retention.bytes"
	if !strings.Contains(fmt.Sprint(fix.Notes), want) {
		t.Errorf("got %q, want %s", fix.Notes, want)
	}
}

func TestTieredTopicsStayTiered(t *testing.T) {
	id := topicID("early")
	upload := slices.Concat([]byte("\x01\x00\x00\x06early"), id[:], make([]byte, 5))
	for name, show := range map[string]func(*fixture){
		"listed": func(f *fixture) {
			f.write("/data/"+records.RemoteLogTopic+"-0/"+segment.Log.Name(0), encodeBatch(f, 0, upload))
		},
		"earlier epochs": func(f *fixture) {
			f.removeAll("/data/early-0/" + segment.Log.Name(0))
			f.write("/data/early-0/"+segment.Log.Name(9), encodeBatch(f, 9, noOp))
			f.write("/data/early-0/"+segment.EpochFileName, []byte("0\n1\n1 0\n"))
		},
	} {
		for _, enabled := range []string{"true", ""} {
			f := newWholeCluster(t)
			f.node.Settings.Values["remote.log.storage.system.enable"] = enabled
			f.removeAll(logDir)
			show(f)
			if _, image := f.rebuild(); image.TopicConfig("early", tieredKey) != enabled ||
				image.TopicConfig("late", tieredKey) != "" {
				t.Errorf("%s, with remote storage %q: %v", name, enabled, image.Configs)
			}
		}
	}
}

func TestSignsOfOtherBrokers(t *testing.T) {
	for _, c := range []struct {
		partition string
		settings  map[string]string
		want      string
	}{
		{"late-2", nil, "no directory has late-1"},
		{"__consumer_offsets-0", nil, "only when it has 3 brokers"},
		{"__consumer_offsets-0", map[string]string{"offsets.topic.replication.factor": "1"}, "__consumer_offsets-1"},
		{"late-1", map[string]string{"default.replication.factor": "2"}, "default.replication.factor is 2"},
	} {
		f := newWholeCluster(t)
		f.removeAll(logDir)
		f.write("/data/"+c.partition+"/"+segment.Log.Name(0), nil)
		maps.Copy(f.node.Settings.Values, c.settings)
		if causes := f.check(); describeCauses(causes) != "metadata-missing loses collect" ||
			!strings.Contains(causes[0].Diagnosis, c.want) {
			t.Errorf("got %+v, want %q", causes, c.want)
		}
		s, err := Collect(f.disk, f.node, Load(f.disk, logDir))
		must(t, err)
		if r, err := Decide([]*Survivor{s}, time.Now()); err != nil || !strings.Contains(r.Uncollected, c.want) {
			t.Errorf("the recovery is %+v, %v; want %q", r, err, c.want)
		}
	}
}

func TestForeignMetadataIsNotRewritten(t *testing.T) {
	for name, value := range map[string][]byte{
		"vendor":  records.EncodeFeature("confluent.metadata.version", 121),
		"release": records.EncodeFeature(metadataVersion, 999),
		"type":    {1, 99, 0, 0},
		"fields":  {1, 20, 1, 0, 7},
	} {
		f := newWholeCluster(t)
		f.endWith(value)
		node := kafkadir.NewInventory(f.disk, f.node)
		if causes, unchecked := Check(node, Load(f.disk, logDir)); len(causes) > 0 || len(unchecked) != 1 {
			t.Errorf("%s, intact: %+v, %q", name, causes, unchecked)
		}
		f.changeBatch(3, overwrite)
		if causes := f.check(); describeCauses(causes) != "metadata-log unknown" ||
			!causes[0].Next.Equal(restoreForeign) {
			t.Errorf("%s, damaged: %+v", name, causes)
		}
	}
}

func TestRebuildKeepsTheMigrationState(t *testing.T) {
	f := newWholeCluster(t)
	state := []byte{1, 21, 0, 3, 0}
	f.endWith(state)
	f.changeBatch(3, overwrite)
	if _, image := f.rebuild(); !bytes.Equal(image.Migration, state) {
		t.Errorf("the rebuilt migration state is %v, want %v", image.Migration, state)
	}
}

func TestRebuildRaisesAnUnsupportedLevel(t *testing.T) {
	f := newWholeCluster(t)
	f.removeAll(logDir)
	initial := NewImage()
	initial.Features[metadataVersion] = 4
	f.write("/data/"+kafkadir.BootstrapFile, initial.Encode(0, time.Now()))
	if _, image := f.rebuild(); image.Features[metadataVersion] != oldestLevel {
		t.Errorf("the rebuilt features are %v, want %s at level %d", image.Features, metadataVersion, oldestLevel)
	}
}

func TestControllerIsUnregistered(t *testing.T) {
	image := NewImage()
	image.Controllers[3] = nil
	if err := image.Apply([]byte{1, 29, 0, 0, 0, 0, 3, 0}); err != nil || len(image.Controllers) > 0 {
		t.Errorf("unregistering controller 3 returned %v and left the controllers %v, want no error and none",
			err, image.Controllers)
	}
}

func TestNewClusterIsStarted(t *testing.T) {
	f := newFixture(t, "controller", "1@a:1,2@b:1")
	for _, dir := range []string{logDir, "/data/early-0", "/data/late-0"} {
		f.removeAll(dir)
	}
	f.write(firstSegment, nil)
	for leader, mayBeNew := range map[string]bool{"-1": true, "2": false} {
		state := string(encodeQuorumState(1, -1, []int32{1, 2}))
		f.write(logDir+"/"+QuorumStateFile, []byte(strings.Replace(state, `"leaderId":-1`, `"leaderId":`+leader, 1)))
		if causes := f.check(); strings.Contains(causes[0].Next.Reason(), "start all") != mayBeNew {
			t.Errorf("leader %s: %+v", leader, causes)
		}
	}
}
