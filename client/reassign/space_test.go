package reassign

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/internal/ident"
)

func reportDir(free int64, sizes ...int64) *kmsg.DescribeLogDirsResponse {
	topic := kmsg.DescribeLogDirsResponseDirTopic{Topic: "t"}
	for i, size := range sizes {
		topic.Partitions = append(topic.Partitions,
			kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: int32(i), Size: size})
	}
	dir := kmsg.DescribeLogDirsResponseDir{
		TotalBytes: 1000, UsableBytes: free, Topics: []kmsg.DescribeLogDirsResponseDirTopic{topic},
	}
	if free < 0 {
		dir.TotalBytes = -1
	}
	return &kmsg.DescribeLogDirsResponse{Dirs: []kmsg.DescribeLogDirsResponseDir{dir}}
}

// Node 1 has two partitions of 100 bytes each and a full disk, and the plans move one of them to node 2.
func TestCheckSpace(t *testing.T) {
	for name, test := range map[string]struct {
		planned  int32
		isMoving bool // partition 0, of which node 2 then has 60 bytes
		free     int64
		reserve  int64
		fits     bool
	}{
		"enough space":                 {free: 120, fits: true},
		"no space for new records":     {free: 105},
		"no space above the reserve":   {free: 120, reserve: 20},
		"unknown space":                {free: -1, fits: true},
		"beside an earlier move":       {planned: 1, isMoving: true, free: 160, fits: true},
		"the earlier move needs space": {planned: 1, isMoving: true, free: 120},
		"the same plan again":          {isMoving: true, fits: true},
	} {
		st := &State{Moves: map[ident.PartitionName]Ongoing{}}
		st.Topics = kadm.TopicDetails{"t": {
			Partitions: kadm.PartitionDetails{0: {Replicas: []int32{1}}, 1: {Replicas: []int32{1}}},
		}}
		dirs := logDirs{1: reportDir(0, 100, 100), 2: reportDir(test.free)}
		if test.isMoving {
			st.Moves[ident.PartitionName{Topic: "t"}] = Ongoing{"t", 0, []int32{2, 1}, []int32{2}, []int32{1}}
			dirs[2] = reportDir(test.free, 60)
		}
		plan := Plan{Partitions: []Assignment{{Topic: "t", Partition: test.planned, Replicas: []int32{2}}}}
		st.storage = newStorage(dirs, map[int32]int64{2: test.reserve})
		if err := st.Transfer(plan).CheckSpace(); (err == nil) != test.fits {
			t.Errorf("%s: the check returns %v, want the plan to fit: %v", name, err, test.fits)
		}
	}
}

// Node 1 has two partitions of 100 bytes each, and the plans move both to node 2, which has two log directories
// and a cordoned one.
func TestSpaceOfSeveralLogDirs(t *testing.T) {
	for name, test := range map[string]struct {
		a, b        int64 // their free space
		isBCordoned bool
		named       []string
		want        string
	}{
		"either takes both":               {a: 400, b: 400, want: "accepted"},
		"each takes one":                  {a: 150, b: 150, want: "warned"},
		"one is nearly full":              {a: 900, b: 10, want: "warned"},
		"only their sum takes one":        {a: 110, b: 110, want: "refused"},
		"the named one is too small":      {a: 900, b: 150, named: []string{"/b"}, want: "refused"},
		"the one with space is cordoned":  {a: 50, b: 900, isBCordoned: true, want: "refused"},
		"the nearly full one is cordoned": {a: 900, b: 10, isBCordoned: true, want: "accepted"},
	} {
		st := &State{}
		st.Topics = kadm.TopicDetails{"t": {Partitions: kadm.PartitionDetails{
			0: {Topic: "t", Replicas: []int32{1}}, 1: {Topic: "t", Partition: 1, Replicas: []int32{1}},
		}}}
		target := &kmsg.DescribeLogDirsResponse{Dirs: []kmsg.DescribeLogDirsResponseDir{
			{Dir: "/a", TotalBytes: test.a, UsableBytes: test.a},
			{Dir: "/b", TotalBytes: test.b, UsableBytes: test.b, IsCordoned: test.isBCordoned},
			{Dir: "/c", TotalBytes: 50, UsableBytes: 50, IsCordoned: true},
		}}
		st.storage = newStorage(logDirs{1: reportDir(0, 100, 100), 2: target}, nil)
		transfer := st.Transfer(Plan{Partitions: []Assignment{
			{Topic: "t", Replicas: []int32{2}, LogDirs: test.named},
			{Topic: "t", Partition: 1, Replicas: []int32{2}, LogDirs: test.named},
		}})
		got := "accepted"
		if transfer.CheckSpace() != nil {
			got = "refused"
		} else if len(transfer.SpaceWarnings()) > 0 {
			got = "warned"
		}
		if got != test.want {
			t.Errorf("%s: the plan is %s, want it %s", name, got, test.want)
		}
	}
}
