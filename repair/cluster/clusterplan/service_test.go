package clusterplan

import (
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/test/casetable"
)

// These tables are about what a plan and its application conclude from the statuses alone. Each item is one of the
// nodes 1, 2 and so on. It serves, unless it has state=STATE. Its other words are:
//
//	unserved offline unrepairable awaits-archive lacks-followers  the lists in which it reports the partition
//	stalled=NODES no-candidate  the partition waits for these nodes, and no running node has a replica
//	offsets                     the partition is one of the group coordinator
//	under-min-isr loading young unfenced=NODES
//	peers=NODES                 the registered nodes; by default itself

func parseStatuses(c *casetable.Case) *survey {
	s := &survey{}
	for i, w := range c.Items {
		n := &node{status: &status{Row: stats.NodeRow{Node: int32(i + 1)}, IsYoung: w.Has("young")}}
		n.State = map[string]stats.NodeState{
			"serving": stats.StateServing, "waiting": stats.StateWaiting, "starting": stats.StateStarting,
			"stopped": stats.StateStopped,
		}[w.Value("state", "serving")]
		if n.State == stats.StateServing {
			n.Service = parseService(w)
		}
		n.Peers = map[int32]string{n.id(): ""}
		for _, id := range w.Nodes("peers", "") {
			n.Peers[id] = ""
		}
		s.nodes = append(s.nodes, n)
	}
	return s
}

func parseService(w *casetable.Words) *stats.Service {
	tp := partitionT0
	if w.Has("offsets") {
		tp.Topic = metadata.OffsetsTopic
	}
	listIf := func(word string) []ident.PartitionName {
		return where([]ident.PartitionName{tp}, func(ident.PartitionName) bool { return w.Has(word) })
	}
	s := &stats.Service{
		Unserved: listIf("unserved"), Offline: listIf("offline"), Unrepairable: listIf("unrepairable"),
		AwaitsArchive: listIf("awaits-archive"), LacksFollowers: listIf("lacks-followers"),
		IsLoading: w.Has("loading"), Unfenced: w.Nodes("unfenced", ""),
	}
	if w.Has("under-min-isr") {
		s.UnderMinISR = 1
	}
	if len(w.Values("stalled")) > 0 {
		s.Stalled = []stats.StalledPartition{{
			PartitionName: tp, WaitsFor: w.Nodes("stalled", ""), HasNoCandidate: w.Has("no-candidate"),
		}}
	}
	return s
}

// TestSurveyIsSettled reports whether a plan may be made at once.
func TestSurveyIsSettled(t *testing.T) {
	casetable.Run(t, `
| | => settled
| | state=starting => nothing
| state=waiting => settled
| state=waiting young => nothing
| young => settled
| state=stopped | unfenced=2 => settled
| state=stopped | unfenced=12 => nothing

# An unserved partition may still repair itself, unless some node says that it waits for an operator.
| unserved => nothing
| unserved | stalled= => settled
| unserved unrepairable => settled
| unserved awaits-archive => settled
| unserved | offsets stalled= => nothing

# A partition that waits for a serving node continues by itself, once its leader has heard from that node.
| unserved stalled=2 | => nothing
| unserved stalled=23 | => nothing
| unserved stalled= | stalled=1 => nothing
| unserved stalled=3 | => settled
| unserved stalled=2 | state=stopped => settled
`, func(c *casetable.Case) { c.ReportIf(parseStatuses(c).isSettled(), "settled") })
}

// TestWaitForService reports what an application does after the repairs, if the statuses do not change. The plan may
// have declared lost=NODES.
func TestWaitForService(t *testing.T) {
	casetable.Run(t, `
| | => ends
| | unserved => waits
| | under-min-isr => waits
| | loading => waits
| | awaits-archive => waits
| | state=starting => waits

# It fails if the cluster waits for an operator again.
| | state=stopped => fails at once
| | stalled=3 => fails
| | unrepairable => fails

# It does not wait for what only the replacement of a lost node can bring.
lost=3 | under-min-isr => ends
lost=3 | unserved lacks-followers => ends
lost=3 | unserved => waits
| unserved lacks-followers => waits
lost=3 | unserved stalled=3 no-candidate => ends
lost=3 | unserved stalled=2 no-candidate => fails
lost=3 | offsets unserved lacks-followers loading => ends
lost=3 | unserved lacks-followers loading => waits
`, func(c *casetable.Case) {
		s, lost := parseStatuses(c), c.Nodes("lost", "")
		a := &application{Cluster: &Cluster{}, order: Order{Choice: Choice{Lost: lost}}}
		w := a.newWait(&datadir.StagedRecovery{Nodes: []int32{1, 2}, HasLostNodes: len(lost) > 0})
		if _, err := w.checkService(c.Context(), s); err != nil {
			c.Report("fails at once")
			return
		}
		time.Sleep(minStallPatience + time.Second)
		switch waiting, err := w.checkService(c.Context(), s); {
		case err != nil:
			c.Report("fails")
		case waiting != "":
			c.Report("waits")
		default:
			c.Report("ends")
		}
	})
}

// TestReviseRefills reports whether a plan repairs the files of a partition that was left to the archive.
func TestReviseRefills(t *testing.T) {
	casetable.Run(t, `
without-archive | offline awaits-archive => repairs
without-archive | offline awaits-archive unrepairable => repairs
| offline awaits-archive => nothing
without-archive | awaits-archive => nothing
without-archive | offline => nothing
without-archive | offline awaits-archive peers=12 => nothing
`, func(c *casetable.Case) {
		s := parseStatuses(c)
		new(Cluster).newPlanner(s, Choice{WithoutArchive: c.Has("without-archive")}).reviseRefills()
		for range s.nodes[0].Service.Unrepairable {
			c.Report("repairs")
		}
	})
}

// TestSilentAddress reports whether a plan must wait for a silent address whose node ID is unknown, or is id=N. Each
// item is a node that knows the address as that of a member, or of a former one.
func TestSilentAddress(t *testing.T) {
	casetable.Run(t, `
| => waits
| knows=member => waits
| knows=former | => nothing
| knows=former,member => nothing
| knows=former | knows=member => waits
id=3 | knows=former => waits
lost=3 | => nothing
`, func(c *casetable.Case) {
		s := parseStatuses(c)
		s.absent = []stats.NodeRow{{Node: c.Int32("id", -1), Address: "silent"}}
		for i, w := range c.Items {
			if strings.Contains(w.Value("knows", ""), "member") {
				s.nodes[i].Contacts.Addresses = []string{"silent"}
			}
			if strings.Contains(w.Value("knows", ""), "former") {
				s.nodes[i].Contacts.Former = []string{"silent"}
			}
		}
		c.ReportIf(new(Cluster).newPlanner(s, Choice{Lost: c.Nodes("lost", "")}).mayLackNodes(), "waits")
	})
}
