package copies

import (
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/test/sim/world"
)

// group reads the source. Without a position it starts at the end, as Kafka's clients do by default, so it skips
// records if it loses one.
type group struct {
	kind      string // classic, consumer or share; also its name
	processed map[int]bool
}

// startGroups gives a group of each type a position at the start of the empty source.
func (h *history) startGroups() {
	for _, kind := range []string{"classic", "consumer", "share"} {
		if h.oneIn(2) {
			continue
		}
		g := &group{kind, map[int]bool{}}
		h.groups = append(h.groups, g)
		if kind == "share" {
			h.mustRun("config set group share share.isolation.level=read_committed")
			h.poll(g, 1)
			continue
		}
		offsets := kadm.Offsets{}
		for number := range h.source.partitions {
			offsets.AddOffset("source", int32(number), 0, -1)
		}
		h.Await(func() error {
			admin := kadm.NewClient(h.cluster.Client())
			defer admin.Close()
			return admin.CommitAllOffsets(world.Within(10*time.Second), kind, offsets)
		})
	}
	h.firstPartitions = h.source.partitions
}

func (h *history) consume() {
	if len(h.groups) > 0 {
		h.poll(draw(h, h.groups...), 1+h.Rand.IntN(10))
	}
}

// poll lets a member process and commit up to limit records, and leave.
func (h *history) poll(g *group, limit int) {
	options := []kgo.Opt{kgo.ConsumeTopics("source"), kgo.FetchMaxWait(500 * time.Millisecond)}
	if g.kind == "share" {
		options = append(options, kgo.ShareGroup(g.kind))
	} else {
		options = append(options, kgo.ConsumerGroup(g.kind), kgo.DisableAutoCommit(),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	}
	if g.kind == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	client := h.cluster.Client(options...)
	defer client.Close()
	var serials []int
	// A share group assigns a new partition only with its next heartbeat.
	for patience := 12 * time.Second; len(serials) < limit; patience = 2 * time.Second {
		most := limit - len(serials)
		if g.kind == "share" {
			most = 0 // no limit, because the group would discard a record that its members keep returning
		}
		records := client.PollRecords(world.Within(patience), most).Records()
		if len(records) == 0 {
			break
		}
		for _, r := range records {
			g.processed[serialOf(r)] = true
			serials = append(serials, serialOf(r))
			if g.kind == "share" {
				r.Ack(kgo.AckAccept)
			}
		}
		if g.kind == "share" {
			h.Must(client.FlushAcks(world.Within(time.Minute)))
		} else {
			h.Must(client.CommitRecords(world.Within(time.Minute), records...))
		}
	}
	h.NoteStep(fmt.Sprintf("group %s has processed %v", g.kind, serials))
}

// checkGroups lets each group read to the end, and checks that it has skipped nothing.
func (h *history) checkGroups() {
	h.endTransaction()
	starts := h.listOffsets(func(admin *kadm.Client) (kadm.ListedOffsets, error) {
		return admin.ListStartOffsets(world.Within(10*time.Second), "source")
	}, "source")
	for _, g := range h.groups {
		findSkipped := func() *record {
			for _, r := range h.source.listCommitted() {
				// A consumer group whose position retention has passed goes to the end by its own setting.
				mayReset := g.kind != "share" && (starts[r.partition] > 0 || h.hazards["deletion"])
				hasPosition := int(r.partition) < h.firstPartitions && !mayReset
				if hasPosition && !g.processed[r.serial] && !h.wasRemoved[r.serial] {
					return r
				}
			}
			return nil
		}
		for range 2 {
			if findSkipped() != nil {
				h.poll(g, math.MaxInt32)
			}
		}
		if r := findSkipped(); r != nil {
			h.Fatalf("the %s group has skipped %v", g.kind, r)
		}
	}
}
