package quorum

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

// ErrRefused means that a safety rule forbids the recovery.
var ErrRefused = errors.New("refused by a safety rule")

// Recovery is a plan for recovering from quorum loss: the state with which every survivor continues, and the data that
// is lost.
type Recovery struct {
	ID        string    `json:"id"` // 32 hexadecimal digits
	Created   time.Time `json:"created"`
	Tool      string    `json:"tool"` // version of the binary that made the plan
	ClusterID string    `json:"cluster"`
	Epoch     uint32    `json:"recovery_epoch"` // the new recovery epoch
	// Survivors starts with the member that has the most up-to-date log, which becomes the only voter. The others
	// become voters when they have caught up.
	Survivors []Member `json:"survivors"`
	// MetadataHashes holds the hash of each survivor's metadata at collection time, or "" if its Raft state was
	// damaged.
	MetadataHashes []string           `json:"read"`
	LostMembers    []Member           `json:"dead"`
	Term           uint64             `json:"term"`  // higher than any term that a survivor has seen
	Index          uint64             `json:"index"` // Raft index of Metadata
	Hash           string             `json:"metadata_hash"`
	Metadata       []byte             `json:"metadata"` // a metadata snapshot
	Caveats        []string           `json:"lacks"`    // sentences about losses that cannot be counted
	Partitions     []PartitionOutcome `json:"partitions"`

	// MayBeStale is true if the members whose Raft state is lost form a majority. They may have removed the survivors
	// from every ISR and acknowledged more records, and nothing on a survivor's disk would show it. It is also true if
	// a survivor's directory was rolled back.
	MayBeStale bool   `json:"may_be_stale,omitempty"`
	LastKnown  uint64 `json:"last_known_index,omitempty"` // the last index of the most up-to-date log
}

// Unknown is the count of a loss whose size the survivors cannot determine. The true size may be zero.
const Unknown = -1

// PartitionOutcome describes how a recovery affects a partition.
type PartitionOutcome struct {
	Topic     string `json:"topic"`
	TopicID   string `json:"topic_id"`
	Partition int32  `json:"partition"`
	Leader    int32  `json:"leader"`            // -1 if no survivor has a replica
	Unclean   bool   `json:"unclean,omitempty"` // the new leader was not in the ISR
	// MayBeStale is true if Lost is Unknown only because the lost members may have continued without the survivors. As
	// far as the survivors know, the new leader was in the ISR.
	MayBeStale bool   `json:"may_be_stale,omitempty"`
	End        int64  `json:"end"`  // log end offset of the new leader
	Lost       int64  `json:"lost"` // number of records lost from End onward, or Unknown
	Note       string `json:"note,omitempty"`
}

// decision holds the state of one call of New.
type decision struct {
	*Recovery
	best      *Survivor
	state     *metadata.State
	survivors map[int32]*Survivor // the survivors that are registered brokers, by node ID
	elections []*metapb.Election
}

// New plans a recovery for the given survivors. It returns ErrRefused if they can elect a leader without a recovery, or
// do not belong to the same cluster.
func New(all []*Survivor, id [16]byte, now time.Time, tool string) (*Recovery, error) {
	best, err := chooseBestLog(all)
	if err == nil {
		err = checkOneHistory(all)
	}
	if err != nil {
		return nil, err
	}
	d := &decision{best: best, state: metadata.New(), survivors: map[int32]*Survivor{}, Recovery: &Recovery{
		ID: ident.Hex(id), Created: now.UTC().Truncate(time.Millisecond), Tool: tool, ClusterID: best.ClusterID,
		Epoch: best.Raft.Epoch + 1, Caveats: []string{}, Partitions: []PartitionOutcome{},
	}}
	if err := d.state.Restore(best.Raft.Metadata); err != nil {
		return nil, fmt.Errorf("metadata of %s: %w", best.Path, err)
	}
	if err := d.classifyMembers(all); err != nil {
		return nil, err
	}
	before := d.state.Image()
	// The new term and index are above those on every survivor's disk, not only the best one, so that no old entry can
	// be mistaken for a recovered one.
	for _, s := range all {
		if g := s.Raft; g != nil {
			d.Term, d.Index = max(d.Term, g.Term+1), max(d.Index, g.Highest)
		}
	}
	// The lost members are removed by ordinary commands, so that the state machine applies its usual rules to the ISRs
	// and the leaders.
	p := metadata.NewProposer(id)
	var dead []int32
	for _, m := range d.LostMembers {
		if m.Node >= 0 {
			dead = append(dead, m.Node)
		}
	}
	if err := d.apply(p, &metapb.RecoverGroup{Id: id[:], Dead: dead}); err != nil {
		return nil, err
	}
	// The elections use the ISRs from before the removal, which show who had all acknowledged records.
	d.decidePartitions(before)
	if len(d.elections) > 0 {
		if err := d.apply(p, &metapb.ElectLeaders{Partitions: d.elections}); err != nil {
			return nil, err
		}
	}
	d.Hash = fmt.Sprintf("%016x", d.state.Hash())
	d.Metadata, err = d.state.Snapshot()
	return d.Recovery, err
}

// chooseBestLog returns the survivor with the most up-to-date Raft log, which would win an election among the
// survivors. A higher recovery epoch takes precedence over term and index.
func chooseBestLog(all []*Survivor) (*Survivor, error) {
	var best *Survivor
	seen := map[string]string{}
	for _, s := range all {
		switch other, twice := seen[s.Directory]; {
		case twice:
			return nil, fmt.Errorf("%w: %s and %s are the same data directory", ErrRefused, other, s.Path)
		case s.ClusterID != all[0].ClusterID:
			return nil, fmt.Errorf("%w: %s belongs to cluster %s, but %s belongs to cluster %s", ErrRefused,
				all[0].Path, all[0].ClusterID, s.Path, s.ClusterID)
		}
		seen[s.Directory] = s.Path
		if s.Raft == nil {
			continue
		}
		if best == nil ||
			cmp.Or(cmp.Compare(s.Raft.Epoch, best.Raft.Epoch), cmp.Compare(s.Raft.LastTerm, best.Raft.LastTerm),
				cmp.Compare(s.Raft.Last, best.Raft.Last)) > 0 {
			best = s
		}
	}
	if best == nil {
		return nil, fmt.Errorf("%w: no survivor has usable metadata (see chronik raft verify). If no other node has "+
			"any, move raft/ out of the data directory with the most partitions, and rebuild the topics from its "+
			"files: chronik repair plan --standalone DIR", ErrRefused)
	}
	return best, nil
}

// checkOneHistory rejects survivors that may be on different sides of a divergence. The log with the higher term would
// win, although it lacks committed entries.
func checkOneHistory(all []*Survivor) error {
	diverged := slices.IndexFunc(all, func(s *Survivor) bool { return s.Diverged })
	other := slices.IndexFunc(all, func(s *Survivor) bool { return !s.Diverged })
	if diverged < 0 || other < 0 {
		return nil
	}
	return fmt.Errorf("%w: %s has committed metadata that the cluster's last active controller lacks, and %s may "+
		"have followed that controller; a recovery continues only one history: to keep the committed metadata, "+
		"collect without %s",
		ErrRefused, all[diverged].Member, all[other].Member, all[other].Path)
}

// classifyMembers divides the members into survivors and lost members.
func (d *decision) classifyMembers(all []*Survivor) error {
	g, image := d.best.Raft, d.state.Image()
	known := slices.Concat(g.Voters, g.Outgoing, g.Learners)
	alive := map[ID]bool{}
	voting := map[ID]bool{} // survivors whose Raft state is intact
	for _, s := range all {
		b := image.Brokers[s.Node]
		if !slices.Contains(known, s.Member.Member) ||
			(b != nil && b.Directory != [16]byte{} && ident.Hex(b.Directory) != s.Directory) {
			return fmt.Errorf("%w: %s, the directory of %s, is no longer a member according to %s: leave it out",
				ErrRefused, s.Path, s.Member, d.best.Member)
		}
		alive[s.Member.Member] = true
		// A survivor whose Raft state is damaged or rolled back keeps its partitions, but cannot vote. One that has
		// diverged does not start.
		voting[s.Member.Member] = s.Raft != nil && !s.Diverged && (s.Rollback == nil || !s.Rollback.Raft)
		if s.Rollback != nil {
			d.MayBeStale = true
			d.Caveats = append(d.Caveats,
				fmt.Sprintf(
					"%s was restored from an earlier state and is missing some data that it had acknowledged: %s",
					s.Member, s.Rollback.Reason))
		}
		if b != nil {
			d.survivors[s.Node] = s
		}
		if s != d.best {
			d.Survivors = append(d.Survivors, s.Member)
		}
	}
	slices.SortFunc(d.Survivors, func(a, b Member) int { return cmp.Compare(a.Node, b.Node) })
	d.Survivors = slices.Insert(d.Survivors, 0, d.best.Member)
	for _, m := range d.Survivors {
		s := all[slices.IndexFunc(all, func(s *Survivor) bool { return s.Member == m })]
		d.MetadataHashes = append(d.MetadataHashes, "")
		if s.Raft != nil {
			d.MetadataHashes[len(d.MetadataHashes)-1] = s.Raft.Hash
		}
	}
	// During a joint configuration, an election needs a majority of both the new and the outgoing voters.
	if isMajority(g.Voters, voting) && (len(g.Outgoing) == 0 || isMajority(g.Outgoing, voting)) {
		return fmt.Errorf("%w: the survivors are a majority of the %d voters: start them, and they elect an active "+
			"controller without a recovery", ErrRefused, len(g.Voters))
	}
	gone := map[ID]bool{}
	for _, m := range known {
		gone[m] = !voting[m]
	}
	// A learner of the survivors' configuration may have been promoted since, but only by a majority of its voters.
	d.MayBeStale = d.MayBeStale || isMajority(g.Voters, gone) || isMajority(g.Outgoing, gone)
	d.LastKnown = g.Last
	for _, m := range known {
		if !alive[m] && !slices.ContainsFunc(d.LostMembers, func(o Member) bool { return o.Member == m }) {
			d.LostMembers = append(d.LostMembers, lookUpMember(image, m))
		}
	}
	// A broker that is registered but not in the Raft configuration must be removed too, unless it is a survivor.
	for _, n := range slices.Sorted(maps.Keys(image.Brokers)) {
		if b := image.Brokers[n]; d.survivors[n] == nil &&
			!slices.ContainsFunc(d.LostMembers, func(o Member) bool { return o.Node == n }) {
			d.LostMembers = append(d.LostMembers, Member{
				Node: n, Member: ID(b.Member), Directory: ident.Hex(b.Directory),
			})
		}
	}
	slices.SortFunc(d.LostMembers, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Member, b.Member))
	})
	return nil
}

// lookUpMember returns a member with the node ID and directory of its broker registration, if it has one.
func lookUpMember(image *metadata.Image, id ID) Member {
	for _, b := range image.Brokers {
		if b.Member == uint64(id) {
			return Member{Node: b.NodeID, Member: id, Directory: ident.Hex(b.Directory)}
		}
	}
	return Member{Node: -1, Member: id}
}

func isMajority(voters []ID, counted map[ID]bool) bool {
	n := 0
	for _, v := range voters {
		if counted[v] {
			n++
		}
	}
	return n > len(voters)/2
}

// apply applies a command to the recovered metadata at the next index.
func (d *decision) apply(p *metadata.Proposer, command proto.Message) error {
	data, err := p.Encode(d.Created.UnixMilli(), command)
	if err != nil {
		return err
	}
	d.Index++
	if r := d.state.Apply(d.Index, data); r.Err != nil || len(r.Rejected) > 0 {
		return fmt.Errorf("plan the recovery: the metadata state machine rejected the command (%d parts): %w",
			len(r.Rejected), r.Err)
	}
	return nil
}

// parseTopicID decodes an ID that ident.Hex encoded.
func parseTopicID(text string) []byte {
	b, _ := hex.DecodeString(text) // ident.Hex produced the text, so it is valid
	return b
}
