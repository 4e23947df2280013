package quorum

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/raftdump"
)

// ErrRefused means that a safety rule forbids the recovery.
var ErrRefused = errors.New("refused by a safety rule")

// ErrTwoBranches accompanies ErrRefused if the survivors contradict each other.
var ErrTwoBranches = errors.New("the cluster has two branches")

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
	// MetadataLoss is nil if the survivors prove that the metadata has every committed change.
	MetadataLoss *raftdump.MetadataLoss `json:"metadata_loss,omitempty"`

	// MayLackPartitions means that a topic is known only from the survivors' disks, which may not have all of it.
	MayLackPartitions bool `json:"-"`
	// Before is the metadata from before the recovery, and ISRs says what its ISRs prove.
	Before *metadata.Image    `json:"-"`
	ISRs   inventory.ISRState `json:"-"`
}

// OtherCaveats returns the Caveats without those about what only the lost nodes had, which are the last ones.
func (r *Recovery) OtherCaveats() []string {
	if len(r.LostMembers) == 0 {
		return r.Caveats
	}
	count := 1 // about the metadata
	if r.MayBeStale {
		count++
	}
	if slices.ContainsFunc(r.Partitions, func(p PartitionOutcome) bool { return p.Lost == 0 && p.Leader >= 0 }) {
		count++
	}
	return r.Caveats[:max(0, len(r.Caveats)-count)]
}

// LostMetadata returns what the recovered metadata may lack. Plans of earlier releases have only MayBeStale.
func (r *Recovery) LostMetadata() raftdump.MetadataLoss {
	switch {
	case r.MetadataLoss != nil:
		return *r.MetadataLoss
	case r.MayBeStale:
		return raftdump.MetadataLoss{UnknownFrom: r.LastKnown + 1}
	}
	return raftdump.MetadataLoss{}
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
	// KeptEnd is the end of the best intact replica.
	KeptEnd int64 `json:"kept_end,omitempty"`
}

// decision holds the state of one call of New.
type decision struct {
	*Recovery
	*Assessment
	survivors map[int32]*Survivor // the survivors that are registered brokers, by node ID
}

// New plans a recovery for the given survivors. It returns ErrRefused if they can elect a leader without a recovery, or
// do not belong to the same cluster.
func New(all []*Survivor, id [16]byte, now time.Time, tool string) (*Recovery, error) {
	a, err := Assess(all)
	if err != nil {
		return nil, err
	}
	if len(a.Strangers) > 0 {
		return nil, fmt.Errorf("%w: %s, the directory of %s, is no longer a member according to %s: leave it out",
			ErrRefused, a.Strangers[0].Path, a.Strangers[0].Member, a.best.Member)
	}
	if a.Obstacle == "" {
		return nil, fmt.Errorf("%w: the survivors are a majority of the %d voters: start them, and they elect an "+
			"active controller without a recovery", ErrRefused, len(a.conf.Voters))
	}
	d := &decision{Assessment: a, survivors: map[int32]*Survivor{}, Recovery: &Recovery{
		ID: ident.Hex(id), Created: now.UTC().Truncate(time.Millisecond), Tool: tool, ClusterID: a.best.ClusterID,
		LostMembers: append([]Member{}, a.Absent...), LastKnown: a.best.Log().Last,
		Caveats: []string{}, Partitions: []PartitionOutcome{},
	}}
	if !a.Loss.IsNothing() {
		a.Loss.ArchivedAt = a.best.Archived.Time
		d.MetadataLoss = &a.Loss
		d.MayBeStale = true
	}
	d.listSurvivors()
	d.chooseTermAndIndex()
	if err := d.completeMetadata(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRefused, err)
	}
	d.skipLostProducerIDs()
	d.Before = d.state.Image()
	// The lost members are removed by ordinary commands, so that the state machine applies its usual rules to the ISRs
	// and the leaders.
	p := metadata.NewProposer(id)
	dead := d.LostNodes()
	// Each command begins the next epoch. The last one exceeds that of any plan that a lost node may have applied.
	for d.Epoch <= max(a.possiblyBegunEpoch, a.lostEpoch) {
		if err := d.apply(p, &metapb.RecoverGroup{Id: id[:], Dead: dead}); err != nil {
			return nil, err
		}
		d.Epoch = d.state.Image().Recovery.Epoch
	}
	if err := d.decidePartitions(); err != nil {
		return nil, err
	}
	d.Hash = fmt.Sprintf("%016x", d.state.Hash())
	d.Metadata, err = d.state.Snapshot()
	return d.Recovery, err
}

// completeMetadata adds what the partition directories and the archive know of the lost entries.
func (d *decision) completeMetadata() error {
	survived, archived := d.state.Image(), d.best.Archived
	names, err := archived.AdoptNames(d.state)
	if err != nil {
		return err
	}
	lacksPartitions := d.hasMetadataGaps
	for _, s := range d.survivors {
		for i := range s.Partitions {
			r := &s.Partitions[i]
			id := parseID(r.TopicID)
			r.Topic = cmp.Or(names[id], r.Topic)
			// Nodes that have gone back in time may have used the index of a creation again, which leaves no gap.
			if t := survived.TopicsByID[id]; t == nil || int(r.Partition) >= len(t.Partitions) {
				lacksPartitions = lacksPartitions || archived.FindReplicas(id, r.Partition) != nil
			}
		}
	}
	if lacksPartitions {
		if err := d.adoptPartitions(); err != nil {
			return err
		}
	}
	d.Caveats = append(d.Caveats, archived.AdoptSettings(d.state, survived)...)
	d.state.AdoptHistories(d.best.ArchivedTopics)
	if d.MetadataLoss != nil {
		d.state.MarkArchive(metadata.RecoveredWriter)
		d.state.MarkArchive(metadata.DepartedMark)
	}
	if d.best.AbandonsArchive {
		d.state.MarkArchive(metadata.AbandonedMark)
	}
	return nil
}

// listSurvivors adds the survivors to the plan, and registers each with its present member ID.
func (d *decision) listSurvivors() {
	others := slices.DeleteFunc(slices.Clone(d.members), func(s *Survivor) bool { return s == d.best })
	slices.SortFunc(others, func(a, b *Survivor) int { return cmp.Compare(a.Node, b.Node) })
	for _, s := range slices.Insert(others, 0, d.best) {
		hash := ""
		if s.Raft != nil {
			hash = s.Raft.Hash
		}
		d.Survivors = append(d.Survivors, s.Member)
		d.MetadataHashes = append(d.MetadataHashes, hash)
		if d.IsUnlisted(s) {
			d.MayBeStale = true
			d.Caveats = append(d.Caveats, fmt.Sprintf("the metadata lists another directory for node %d; the "+
				"partitions on this one count by their topic IDs", s.Node))
		}
		d.MayBeStale = d.MayBeStale || s.Rollback != nil
		// A rollback without a reason is that of all nodes, which the planner explains once.
		if s.Rollback != nil && s.Rollback.Reason != "" {
			d.Caveats = append(d.Caveats, fmt.Sprintf(
				"%s was restored from an earlier state and is missing some data that it had acknowledged: %s",
				s.Member, s.Rollback.Reason))
		}
		if d.hasMetadataGaps || d.state.Image().Brokers[s.Node] != nil {
			d.state.AdoptBroker(s.Node, parseID(s.Directory), uint64(s.Member.Member))
			d.survivors[s.Node] = s
		}
	}
}

// unknownTerms is the number of terms that a recovery skips if a survivor may have lost its newest term and vote. A
// term leaves no entry only if its election fails after a majority has granted a pre-vote. That takes a second, so this
// is the number of such failures in more than eleven days without a single success.
const unknownTerms = 1_000_000

// chooseTermAndIndex continues above every term and index of which any survivor knows, so that no member votes twice in
// a term, no old entry can be mistaken for a recovered one, and no node takes the recovery for a rollback.
func (d *decision) chooseTermAndIndex() {
	d.Term = raftlog.BootstrapTerm + 1
	d.Index = max(d.state.Image().Index, d.best.Archived.Index)
	for _, s := range d.members {
		if g := s.Log(); g != nil {
			d.Term = max(d.Term, g.Term+1)
			d.Index = max(d.Index, g.Highest)
		}
		for _, index := range s.PeerIndexes {
			d.Index = max(d.Index, index)
		}
		for _, start := range s.Starts {
			d.Index = max(d.Index, start.RaftIndex)
		}
		// A node takes a partition with an index after the recovery for a new one, which it never refills.
		for _, r := range s.Partitions {
			d.Index = max(d.Index, r.RaftIndex)
		}
	}
	// Members that can start need a recovery only if they have gone back in time.
	if d.Starts || slices.ContainsFunc(d.members, func(s *Survivor) bool {
		return s.Raft == nil || d.IsRolledBack(s)
	}) {
		d.Term += unknownTerms
	}
	// The plan of that epoch may have skipped as many terms, and its first survivor may have used further ones.
	d.Term += uint64(max(d.possiblyBegunEpoch, d.lostEpoch)) * 2 * unknownTerms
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

// apply applies a command to the recovered metadata at the next index.
func (d *decision) apply(p *metadata.Proposer, command proto.Message) error {
	data, err := p.Encode(d.Created.UnixMilli(), command)
	if err != nil {
		return err
	}
	d.Index++
	switch r := d.state.Apply(d.Index, data); {
	case r.Err != nil:
		return fmt.Errorf("plan the recovery: the metadata state machine rejected the command: %w", r.Err)
	case len(r.Rejected) > 0:
		return fmt.Errorf("plan the recovery: the metadata state machine rejected parts of the command: %v", r.Rejected)
	}
	return nil
}

// parseID decodes an ID that ident.Hex encoded.
func parseID(text string) (id [16]byte) {
	b, _ := hex.DecodeString(text) // ident.Hex produced the text, so it is valid
	copy(id[:], b)
	return id
}

// LostNodes returns the node IDs of LostMembers, as far as they are known.
func (r *Recovery) LostNodes() (ids []int32) {
	for _, m := range r.LostMembers {
		if m.Node >= 0 {
			ids = append(ids, m.Node)
		}
	}
	return ids
}
