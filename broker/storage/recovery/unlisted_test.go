package recovery

import (
	"slices"
	"strings"
	"testing"

	"chronik.dev/chronik/broker/storage/logdir"
	"chronik.dev/chronik/broker/storage/segment"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/vfs/vfstest"
)

// TestUnlistedPartitionIsReadBack loses one batch of a partition that no checkpoint lists. Startup takes the partition
// offline and parks its frames, and a repair restores all other records.
func TestUnlistedPartitionIsReadBack(t *testing.T) {
	n := newNode(t)
	a := n.create("a", 1)
	for _, v := range []string{"one-", "two-", "three-"} {
		n.produce(a, 1, v)
	}
	want := n.read(a)
	n.crash(vfstest.None)
	var segment string
	for _, name := range n.fs.Files() {
		if data, err := n.fs.Bytes(name); err == nil && strings.HasSuffix(name, ".wal") {
			if at := strings.Index(string(data), "two-0.a"); at >= 0 {
				segment = name
				if err := n.fs.Flip(name, int64(at), 1); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if segment == "" {
		t.Fatal("the record is not in the WAL")
	}
	if err := n.boot(false); err != nil {
		t.Fatal(err)
	}
	if len(n.result.Offline) != 1 {
		t.Fatalf("after the loss of a batch, %d partitions are offline, want 1; the report is %+v",
			len(n.result.Offline), n.result.Report)
	}
	n.checkpoint()
	n.crash(vfstest.None)
	n.acceptLoss = true
	if err := n.boot(false); err != nil {
		t.Fatal(err)
	}
	got := n.read(n.logs["a-0"])
	if want = slices.Delete(want, 2, 4); !slices.Equal(got, want) {
		t.Fatalf("%v, want %v", got, want)
	}
}

// TestDirectoryOfAnEarlierTopic has a power loss restore the directory of a deleted topic with the same name. Startup
// writes the new topic's records there, and a second power loss must not leave them next to the old topic ID.
func TestDirectoryOfAnEarlierTopic(t *testing.T) {
	n := newNode(t)
	n.produce(n.create("a", 2), 1, "new-")
	n.crash(vfstest.All)
	dir := root + "/topics/a-0"
	if err := vfs.WriteFile(n.fs, dir+"/"+segment.MetaFileName, segment.EncodeMetadata([16]byte{1})); err != nil {
		t.Fatal(err)
	}
	if err := n.boot(false); err != nil {
		t.Fatal(err)
	}
	n.crash(vfstest.None)
	if id, err := logdir.ReadTopicID(n.fs, dir); err != nil || id != [16]byte{2} {
		t.Fatalf("the directory is of topic %x, %v", id, err)
	}
}
