package scenarios

import (
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/storage/batch"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
)

// produceKilobytes writes uncompressed records of 1,000 bytes to the topic orders.
func produceKilobytes(w *world.World, c *world.Cluster, count int) {
	w.Helper()
	client := c.Client(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerBatchMaxBytes(16<<10))
	defer client.Close()
	var records []*kgo.Record
	for range count {
		records = append(records, &kgo.Record{Topic: "orders", Value: make([]byte, 1000)})
	}
	w.Must(client.ProduceSync(world.Within(waitLimit), records...).FirstErr())
}

// awaitOrderCount waits until a consumer gets a number of records from the topic orders.
func awaitOrderCount(w *world.World, c *world.Cluster, want int) {
	w.Helper()
	w.Await(func() error {
		r := c.Run("consume orders --from beginning --until-end --format %ox")
		if got := strings.Count(r.Stdout, "x"); got != want {
			return fmt.Errorf("%d of %d records: %s", got, want, r.Stderr)
		}
		return nil
	})
}

func checkVerification(w *world.World, target *world.Cluster, want string) {
	w.Helper()
	w.Must(checkContains(target.Run("mirror status --verify").Output(), want))
}

const verifiedEqual = "1 equal, 0 different, 0 unknown"

// TestMirrorCopiesBatchesWithoutEpoch serves batches as the cleaner of Apache Kafka 4 writes them for old messages.
func TestMirrorCopiesBatchesWithoutEpoch(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		removeEpochs := func(_ *kmsg.FetchRequest, p *kmsg.FetchResponseTopicPartition) {
			_ = batch.Each(p.RecordBatches, func(_ batch.Header, raw []byte) error {
				batch.SetLeaderEpoch(raw, -1)
				return nil
			})
		}
		source, address := startEditedSource(w, editFetched(removeEpochs))
		source.MustRun("topic create orders --partitions 1")
		produceKilobytes(w, source, 20)
		target := w.NewCluster(3, clitest.Settings...)
		target.Start()
		target.AwaitHealthy()
		target.MustRun("mirror start --from " + address)
		awaitOrderCount(w, target, 20)
		// Each new leader confirms the last batch that it has received as a follower.
		for i, m := range target.Machines {
			w.Must(m.Stop().Err())
			produceKilobytes(w, source, 20)
			m.Start()
			target.AwaitHealthy()
			awaitOrderCount(w, target, 20*(i+2))
			checkVerification(w, target, verifiedEqual)
		}
	})
}

// TestMirrorWaitsForRemoteStorage cancels a read when the wait of its fetch ends, as Apache Kafka 3.7 does.
func TestMirrorWaitsForRemoteStorage(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		var readMillis atomic.Int32
		readSlowly := func(req *kmsg.FetchRequest, p *kmsg.FetchResponseTopicPartition) {
			needed := readMillis.Load()
			time.Sleep(time.Duration(min(needed, req.MaxWaitMillis)) * time.Millisecond)
			if req.MaxWaitMillis < needed {
				p.RecordBatches = []byte{}
			}
		}
		source, address := startEditedSource(w, editFetched(readSlowly))
		source.MustRun("topic create orders --partitions 1")
		produceKilobytes(w, source, 20)
		target := startNode(w)
		readMillis.Store(3000)
		target.MustRun("mirror start --from " + address)
		awaitOrderCount(w, target, 20)
		checkVerification(w, target, verifiedEqual)

		readMillis.Store(60_000)
		checkVerification(w, target, "0 equal, 0 different, 1 unknown")
		produceKilobytes(w, source, 20)
		w.Await(func() error { return checkContains(target.Run("mirror status").Output(), "remote storage") })
		readMillis.Store(0)
		awaitOrderCount(w, target, 40)
	})
}

// TestMirrorWaitsForQuota withholds responses with a throttle time that exceeds the timeout of a request.
func TestMirrorWaitsForQuota(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		var toWithhold atomic.Int32
		source, address := startEditedSource(w, func(_ kmsg.Request, resp kmsg.Response) {
			fetched, ok := resp.(*kmsg.FetchResponse)
			if ok && len(fetched.Topics[0].Partitions[0].RecordBatches) > 0 && toWithhold.Add(-1) >= 0 {
				fetched.Topics = nil
				fetched.ThrottleMillis = 15_000
			}
		})
		source.MustRun("topic create orders --partitions 1")
		produceKilobytes(w, source, 20)
		target := startNode(w)
		const throttles = "the source throttles the link"
		toWithhold.Store(1000)
		w.Must(checkContains(target.MustRun("mirror start --dry-run --from "+address), throttles))
		target.MustRun("mirror start --from " + address)
		for range 10 {
			time.Sleep(3 * time.Second)
			w.Must(checkContains(target.Run("mirror status").Output(), throttles))
		}
		toWithhold.Store(0)
		awaitOrderCount(w, target, 20)

		toWithhold.Store(2)
		checkVerification(w, target, verifiedEqual)
		toWithhold.Store(1000)
		checkVerification(w, target, "orders-0 was not compared: "+throttles)
	})
}

// TestMirrorEstimatesRemoteRecords reports 99 of 100 records as being only in remote storage.
func TestMirrorEstimatesRemoteRecords(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		var listError atomic.Int32
		source, address := startEditedSource(w, func(req kmsg.Request, resp kmsg.Response) {
			switch resp := resp.(type) {
			case *kmsg.DescribeConfigsResponse:
				resp.Resources[0].Configs = append(resp.Resources[0].Configs,
					kmsg.DescribeConfigsResponseResourceConfig{Name: "remote.storage.enable", Value: new("true")})
			case *kmsg.DescribeLogDirsResponse:
				for _, topic := range resp.Dirs[0].Topics {
					topic.Partitions[0].Size = 1000
				}
			case *kmsg.ListOffsetsResponse:
				if req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp == -4 {
					resp.Topics[0].Partitions[0].Offset = 99
					resp.Topics[0].Partitions[0].ErrorCode = int16(listError.Load())
				}
			}
		})
		source.MustRun("topic create orders --partitions 1")
		produceKilobytes(w, source, 100)
		target := startNode(w)
		dryRun := "mirror start --dry-run --from " + address
		var plan struct{ Data struct{ Bytes int } }
		w.Must(json.Unmarshal([]byte(target.MustRun(dryRun+" -o json")), &plan))
		if plan.Data.Bytes < 100_000 || plan.Data.Bytes > 105_000 {
			w.Errorf("the estimate for 100 kB is %d bytes", plan.Data.Bytes)
		}
		listError.Store(int32(kerr.UnsupportedVersion.Code))
		w.Must(checkContains(target.MustRun(dryRun), "much more disk space", "time: unknown"))
	})
}

// TestWriteBackSurvivesRecompression restarts a node whose last batch the source has stored with another codec.
func TestWriteBackSurvivesRecompression(t *testing.T) {
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		source := startNode(w)
		source.MustRun("topic create orders --partitions 1 --set compression.type=gzip")
		produceKilobytes(w, source, 20)
		target := startNode(w)
		target.MustRun("mirror start --from " + source.Bootstrap())
		w.Await(func() error { return target.Run("mirror promote --idle 0s --write-back 1h --yes").Err() })
		target.MustRun("topic alter orders --set compression.type=zstd")
		produceKilobytes(w, target, 20)
		awaitOrderCount(w, source, 40)
		target.Stop()
		target.Start()
		w.Must(awaitReady(target.Machines))
		produceKilobytes(w, target, 20)
		awaitOrderCount(w, source, 60)
		checkVerification(w, target, verifiedEqual)
		w.Await(func() error { return target.Run("mirror revert --yes").Err() })
	})
}
