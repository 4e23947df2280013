package metadata

import (
	"bytes"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"chronik.dev/chronik/broker/metadata/metapb"
)

// genBody draws a command. It uses few IDs and names, so that most commands refer to something that exists.
func genBody(t *rapid.T, im *Image) proto.Message {
	small := rapid.IntRange(0, 5)
	id := func() []byte { return bid(byte(small.Draw(t, "id"))) }
	node := func() int32 { return int32(small.Draw(t, "node")) }
	configs := func() (list []*metapb.Config) {
		for range rapid.IntRange(0, 2).Draw(t, "configs") {
			list = append(list, &metapb.Config{
				Key: rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "key"), Value: "v",
			})
		}
		return list
	}
	partitions := func() (list []*metapb.Assignment) {
		replicas := rapid.SliceOfN(rapid.Int32Range(0, 3), 0, 3).Draw(t, "replicas")
		return assignment(rapid.IntRange(0, 3).Draw(t, "partitions"), replicas...)
	}
	// Usually return the current epoch.
	switch kind := rapid.IntRange(0, 20).Draw(t, "command"); kind {
	case 0:
		return &metapb.InitCluster{ClusterId: rapid.SampledFrom([]string{"", "x", "y"}).Draw(t, "cluster")}
	case 1, 2:
		name := rapid.SampledFrom([]string{"a", "a.b", "a_b", "..", "c"}).Draw(t, "name")
		return &metapb.CreateTopic{
			Name: name, Id: id(), Partitions: partitions(), Configs: configs(),
			Internal: rapid.Bool().Draw(t, "internal"),
		}
	case 3:
		return &metapb.DeleteTopic{Id: id()}
	case 4:
		return &metapb.CreatePartitions{Id: id(), First: uint32(small.Draw(t, "first")), Partitions: partitions()}
	case 5:
		return &metapb.AlterConfigs{
			Resource: &metapb.AlterConfigs_TopicId{TopicId: id()}, Sets: configs(), Deletes: []string{"a"},
		}
	case 6:
		return &metapb.AlterConfigs{Resource: &metapb.AlterConfigs_Broker{Broker: node() - 1}, Sets: configs()}
	case 7:
		return &metapb.RegisterBroker{NodeId: node(), Incarnation: id(), Rack: "r",
			Listeners: []*metapb.Endpoint{{Name: "n", Host: "h", Port: 1}}, Format: metapb.SecurityFormat,
			Damaged: []*metapb.DamagedRange{
				{
					TopicId: id(), Partition: uint32(small.Draw(t, "partition")), ProvenEnd: 7,
					Corrupt: rapid.Bool().Draw(t, "corrupt"),
				},
			}}
	case 8:
		return &metapb.TopicDropped{NodeId: node(), Id: id()}
	case 9:
		return &metapb.RaiseFormat{Format: metapb.SecurityFormat}
	case 10:
		return &metapb.RegisterBroker{NodeId: node(), Incarnation: id(), Format: metapb.SecurityFormat, Directory: id()}
	case 16:
		if rapid.Bool().Draw(t, "of a group") {
			return &metapb.AlterConfigs{
				Resource: &metapb.AlterConfigs_Group{Group: rapid.SampledFrom([]string{"", "g", "h"}).Draw(t, "group")},
				Sets:     configs(), Deletes: []string{"a"},
			}
		}
		return &metapb.FinalizeFeatures{
			Features: []*metapb.Feature{
				{
					Name:  rapid.SampledFrom([]string{"", "f", "g"}).Draw(t, "feature"),
					Level: uint32(small.Draw(t, "level")),
				},
			},
		}
	case 17, 18, 19:
		return genSecurity(t)
	case 11, 12, 13, 14, 15:
		return genReplication(t, im, kind)
	}
	return &metapb.AllocateProducerIds{Count: uint32(small.Draw(t, "count"))}
}

// genReplication draws a command that changes brokers, ISRs, replicas or leaders. kind selects it.
func genReplication(t *rapid.T, im *Image, kind int) proto.Message {
	small := rapid.IntRange(0, 5)
	id := func() []byte { return bid(byte(small.Draw(t, "id"))) }
	node := func() int32 { return int32(small.Draw(t, "node")) }
	epoch := func(node int32) int64 {
		if b := im.Brokers[node]; b != nil && rapid.IntRange(0, 5).Draw(t, "known") > 0 {
			return b.Epoch
		}
		return int64(rapid.IntRange(1, 60).Draw(t, "epoch"))
	}
	switch kind {
	case 11:
		n := node()
		return &metapb.FenceBroker{NodeId: n, BrokerEpoch: epoch(n), MinIsr: uint32(small.Draw(t, "min"))}
	case 12:
		a := &metapb.Alteration{
			TopicId: id(), LeaderEpoch: uint32(small.Draw(t, "leader epoch")),
			PartitionEpoch: uint32(small.Draw(t, "partition epoch")),
		}
		for range rapid.IntRange(0, 3).Draw(t, "members") {
			n := node()
			a.Isr = append(a.Isr, &metapb.Member{NodeId: n, BrokerEpoch: epoch(n)})
		}
		n := node()
		return &metapb.AlterPartitions{NodeId: n, BrokerEpoch: epoch(n), Partitions: []*metapb.Alteration{a, a}}
	case 13:
		return &metapb.UnregisterBroker{NodeId: node(), Force: rapid.Bool().Draw(t, "force")}
	case 14:
		return &metapb.AssignReplicas{Partitions: []*metapb.Reassignment{
			{
				TopicId: id(), Partition: uint32(small.Draw(t, "partition")),
				Target: rapid.SliceOfN(rapid.Int32Range(0, 3), 0, 3).Draw(t, "target"),
			}}}
	default:
		return &metapb.ElectLeaders{
			Partitions: []*metapb.Election{{TopicId: id(), NodeId: node(), Unclean: rapid.Bool().Draw(t, "unclean")}},
		}
	}
}

// genSecurity draws a command for ACLs, credentials or quotas.
func genSecurity(t *rapid.T) proto.Message {
	small := rapid.IntRange(0, 3)
	switch rapid.IntRange(0, 2).Draw(t, "of users") {
	case 0:
		a := func() *metapb.Acl {
			return &metapb.Acl{
				Resource: 2, Pattern: 3, Name: rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "resource"),
				Principal: "User:u", Host: "*", Operation: 3, Permission: uint32(small.Draw(t, "permission")),
			}
		}
		return &metapb.ChangeAcls{Removes: []*metapb.Acl{a()}, Adds: []*metapb.Acl{a(), a()}}
	case 1:
		c := func() *metapb.Credential {
			return &metapb.Credential{
				User: rapid.SampledFrom([]string{"", "u", "v"}).Draw(t, "user"), Mechanism: 1,
				Iterations: uint32(small.Draw(t, "iterations")), Salt: []byte{1},
			}
		}
		return &metapb.ChangeCredentials{Removes: []*metapb.Credential{c()}, Sets: []*metapb.Credential{c()}}
	}
	names := []*metapb.QuotaName{nil, {Default: true}, {Name: "n"}, {}}
	e := &metapb.QuotaEntity{
		User: rapid.SampledFrom(names).Draw(t, "user"), Client: rapid.SampledFrom(names).Draw(t, "client"),
		Ip: rapid.SampledFrom(names).Draw(t, "address"),
	}
	return &metapb.ChangeQuotas{
		Entities: []*metapb.QuotaChange{
			{
				Entity: e, Deletes: []string{"a"}, Sets: []*metapb.QuotaValue{
					{Key: "b", Value: float64(small.Draw(t, "rate"))},
				},
			},
		},
	}
}

// checkImage checks what holds for an image after these commands, in addition to what ApplyNext checks itself.
func checkImage(t *rapid.T, im *Image) {
	if len(im.Topics) != len(im.TopicsByID) {
		t.Fatalf("%d topics by name, %d by id", len(im.Topics), len(im.TopicsByID))
	}
	for name, topic := range im.Topics {
		if topic.Name != name || im.TopicsByID[topic.ID] != topic || im.Deleted[topic.ID] != nil ||
			len(topic.Partitions) == 0 {
			t.Fatalf("topic %s: %+v", name, topic)
		}
		for i, p := range topic.Partitions {
			serves := func(n int32) bool { return im.Brokers[n] != nil && !im.Brokers[n].Fenced }
			for _, n := range p.ISR {
				if p.Leader < 0 && serves(n) {
					t.Fatalf("partition %s-%d: %+v: node %d", name, i, p, n)
				}
			}
			if (p.Leader >= 0 && !serves(p.Leader)) || p.Index < topic.Index {
				t.Fatalf("partition %s-%d: %+v", name, i, p)
			}
		}
	}
	for id, d := range im.Deleted {
		if d.ID != id || len(d.Waiting) == 0 {
			t.Fatalf("deleted %+v", d)
		}
	}
}

// TestDeterminism applies random commands, with retries, to two states. One of them is restored from a snapshot now and
// then. They must stay equal.
func TestDeterminism(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := New(), New()
		p := []*Proposer{NewProposer(tid(1)), NewProposer(tid(2))}
		var sent [][]byte
		var setup []proto.Message // commands that set up a replicated cluster
		if rapid.Bool().Draw(t, "founded") {
			for n := range int32(4) {
				setup = append(setup, &metapb.RegisterBroker{
					NodeId: n, Incarnation: bid(byte(n)), Format: metapb.SecurityFormat,
				})
			}
			setup = append(setup, &metapb.RaiseFormat{Format: metapb.SecurityFormat},
				&metapb.CreateTopic{Name: "a", Id: bid(1), Partitions: assignment(2, 0, 1, 2)},
				&metapb.CreateTopic{Name: "c", Id: bid(2), Partitions: assignment(1, 3, 2)})
		}
		for index := uint64(1); index <= uint64(len(setup)+rapid.IntRange(1, 60).Draw(t, "commands")); index++ {
			var data []byte
			if kind := rapid.IntRange(0, 9).Draw(t, "kind"); kind == 0 && len(sent) > len(setup) {
				data = rapid.SampledFrom(sent).Draw(t, "retry")
			} else if kind != 1 || len(sent) < len(setup) {
				var err error
				body := genBody(t, a.Image())
				if len(sent) < len(setup) {
					body = setup[len(sent)]
				}
				if data, err = rapid.SampledFrom(p).Draw(t, "proposer").Encode(int64(index), body); err != nil {
					t.Fatal(err)
				}
				sent = append(sent, data)
			}
			before := a.Hash()
			x, y := a.Apply(index, data), b.Apply(index, data)
			if fmt.Sprint(x.Err) != fmt.Sprint(y.Err) || !reflect.DeepEqual(x, y) {
				t.Fatalf("index %d: %+v and %+v", index, x, y)
			}
			if a.Hash() != b.Hash() || a.Hash() == before {
				t.Fatalf("index %d: hashes %x, %x, before %x", index, a.Hash(), b.Hash(), before)
			}
			checkImage(t, a.Image())
			if rapid.IntRange(0, 7).Draw(t, "restart") == 0 {
				b = restarted(t, b)
			}
		}
		if b = restarted(t, b); !reflect.DeepEqual(a.Image(), b.Image()) {
			t.Fatalf("images differ:\n%+v\n%+v", a.Image(), b.Image())
		}
	})
}

// restarted returns a state restored from the snapshot of s, and checks that it encodes to the same snapshot.
func restarted(t *rapid.T, s *State) *State {
	snap, err := s.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	fresh := New()
	if err := fresh.Restore(snap); err != nil {
		t.Fatal(err)
	}
	again, err := fresh.Snapshot()
	if err != nil || !bytes.Equal(snap, again) || fresh.Hash() != s.Hash() {
		t.Fatalf("restored state differs: %v, hashes %x and %x", err, s.Hash(), fresh.Hash())
	}
	return fresh
}

// sampleSnapshot returns a snapshot with most kinds of content.
func sampleSnapshot(t testing.TB) []byte {
	s, p := New(), NewProposer(tid(200))
	for i, body := range []proto.Message{
		&metapb.InitCluster{ClusterId: "c"},
		&metapb.RegisterBroker{NodeId: 1, Incarnation: bid(1), Rack: "r",
			Listeners: []*metapb.Endpoint{{Name: "n", Host: "h", Port: 9092}},
			Damaged:   []*metapb.DamagedRange{{TopicId: bid(1), ProvenEnd: 4}}},
		&metapb.CreateTopic{
			Name: "a", Id: bid(1), Partitions: assignment(3, 1), Configs: []*metapb.Config{{Key: "k", Value: "v"}},
		},
		&metapb.CreateTopic{Name: "b", Id: bid(2), Partitions: assignment(1, 1)},
		&metapb.DeleteTopic{Id: bid(1)}, &metapb.DeleteTopic{Id: bid(7)},
		&metapb.AlterConfigs{
			Resource: &metapb.AlterConfigs_Broker{Broker: -1}, Sets: []*metapb.Config{{Key: "k", Value: "v"}},
		},
		&metapb.AllocateProducerIds{Count: 10},
	} {
		data, err := p.Encode(5, body)
		if err != nil {
			t.Fatal(err)
		}
		s.Apply(uint64(i+1), data)
	}
	snap, err := s.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	return snap
}

// TestRestoreRefusesEveryFlip checks that Restore detects every flipped bit and every truncation.
func TestRestoreRefusesEveryFlip(t *testing.T) {
	snap := sampleSnapshot(t)
	for i := range snap {
		for bit := range 8 {
			bad := bytes.Clone(snap)
			bad[i] ^= 1 << bit
			s := New()
			if err := s.Restore(bad); err == nil {
				t.Fatalf("bit %d of byte %d: accepted", bit, i)
			} else if s.Image().Index != 0 {
				t.Fatalf("bit %d of byte %d: rejected, but the state changed", bit, i)
			}
		}
	}
	for n := range snap {
		if err := New().Restore(snap[:n]); err == nil {
			t.Fatalf("truncated to %d bytes: accepted", n)
		}
	}
	newer := bytes.Clone(snap)
	newer[1] = metapb.Format + 1
	if err := New().Restore(newer); !errors.Is(err, ErrUnsupported) {
		t.Fatalf("newer format: %v", err)
	}
}

// allocated measures the bytes that a second call of fn allocates. The first use of a message in a process also builds
// its descriptor.
func allocated(fn func()) uint64 {
	fn()
	var a, b runtime.MemStats
	runtime.ReadMemStats(&a)
	fn()
	runtime.ReadMemStats(&b)
	return b.TotalAlloc - a.TotalAlloc
}

// TestDecodingIsBounded decodes inputs that would need far more memory than their length.
func TestDecodingIsBounded(t *testing.T) {
	repeat := func(head, unit string, n int) []byte { return append([]byte(head), bytes.Repeat([]byte(unit), n)...) }
	nest := func(tag byte, inner []byte) []byte {
		return append([]byte{
			8, 1, tag, byte(len(inner)&0x7f | 0x80), byte(len(inner)>>7&0x7f | 0x80), byte(len(inner) >> 14),
		}, inner...)
	}
	for name, data := range map[string][]byte{
		"empty topics":     repeat("\x08\x01", "\x32\x00", 100_000),
		"empty proposers":  repeat("\x08\x01", "\x52\x00", 100_000),
		"empty partitions": nest(0x5a, repeat("", "\x22\x00", 50_000)),
		"empty deletes":    nest(0x72, repeat("", "\x22\x00", 50_000)),
		"unknown fields":   repeat("\x08\x01", "\xf8\x07\x00", 100_000),
	} {
		for _, m := range []proto.Message{&metapb.Command{}, &metapb.Snapshot{}} {
			var err error
			if n := allocated(func() {
				err = metapb.Unmarshal(data, m, metapb.MaxSnapshot,
					metapb.Format)
			}); err == nil || n > 64<<10 {
				t.Errorf("%s as %T: %v after %d bytes of memory", name, m, err, n)
			}
		}
	}
}

// TestManyPartitions checks that a command with thousands of partitions decodes within the memory limit.
func TestManyPartitions(t *testing.T) {
	data, err := NewProposer(tid(200)).Encode(5, &metapb.CreateTopic{
		Name: "a", Id: bid(1), Partitions: assignment(5000, 1),
	})
	if err != nil {
		t.Fatal(err)
	}
	if n := allocated(func() {
		err = metapb.Unmarshal(data, &metapb.Command{}, metapb.MaxSnapshot,
			metapb.Format)
	}); err != nil || n > uint64(16*len(data)+4096) {
		t.Errorf("%v; %d bytes of memory for %d", err, n, len(data))
	}
}

func FuzzApply(f *testing.F) {
	p := NewProposer(tid(200))
	for _, body := range []proto.Message{
		&metapb.RegisterBroker{
			NodeId: 1, Incarnation: bid(1), Listeners: []*metapb.Endpoint{{Name: "n", Host: "h", Port: 9092}},
		},
		&metapb.CreateTopic{
			Name: "a", Id: bid(1), Partitions: assignment(3, 1), Configs: []*metapb.Config{{Key: "k", Value: "v"}},
		},
		&metapb.DeleteTopic{Id: bid(1)}, &metapb.TopicDropped{NodeId: 1, Id: bid(1)},
	} {
		data, err := p.Encode(5, body)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		s := New()
		if n := allocated(func() { s.Apply(1, data) }); n > uint64(16*len(data)+64<<10) {
			t.Fatalf("%d bytes of memory for %d bytes", n, len(data))
		}
		s.Apply(2, data)
		if _, err := s.Snapshot(); err != nil {
			t.Fatal(err)
		}
		if _, err := CommandJSON(data); err == nil && len(data) > 0 && s.Image().Index != 2 {
			t.Fatal("a readable command was not applied")
		}
	})
}

func FuzzRestore(f *testing.F) {
	f.Add(sampleSnapshot(f))
	f.Fuzz(func(t *testing.T, data []byte) {
		s := New()
		if err := s.Restore(data); err != nil {
			return
		}
		again, err := s.Snapshot()
		if err != nil || !bytes.Equal(again, data) {
			t.Fatalf("restored another state: %v", err)
		}
		s.Apply(s.Image().Index+1, nil)
	})
}
