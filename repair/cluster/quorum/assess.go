package quorum

import (
	"cmp"
	"fmt"
	"slices"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/raftdump"
)

// Assessment describes the controller quorum of a stopped cluster: which members can vote, and which metadata is left.
type Assessment struct {
	// Starts means that the survivors elect an active controller if they are started as they are.
	Starts bool
	// Obstacle says why the survivors need a recovery. It is empty if they need none. They may start and still need
	// one, because they would continue without committed metadata.
	Obstacle string
	// Absent lists the members and brokers that are not among the survivors.
	Absent []Member
	// Strangers are the survivors that are no longer members. They have no part in the other fields.
	Strangers []*Survivor
	// Loss is what the metadata lacks after a recovery.
	Loss raftdump.MetadataLoss

	members         []*Survivor         // the survivors that are members
	best            *Survivor           // the one with the most up-to-date log
	combined        *raftdump.IntactLog // of all survivors together
	replayed        *raftdump.Replayed
	state           *metadata.State
	conf            *RaftState // its lists of members belong to state
	hasMetadataGaps bool       // the survivors' own files show that state lacks entries
	// unlisted has the members whose directory is not the one that state has registered for their node.
	unlisted []*Survivor
	behind   []*Survivor // see findBehind
	// possiblyBegunEpoch is a recovery epoch after that of state which a lost node may have begun, or 0.
	possiblyBegunEpoch uint32
	// lostEpoch is a recovery epoch after that of state which a survivor has lost with its Raft state, or 0.
	lostEpoch uint32
}

// Assess combines what the survivors have. It returns ErrRefused if they do not belong to one cluster and one branch.
func Assess(all []*Survivor) (*Assessment, error) {
	best, err := chooseBestLog(all)
	if err == nil {
		err = checkOneBranch(all)
	}
	if err != nil {
		return nil, err
	}
	a := &Assessment{best: best}
	combined, replayed, err := combineLogs(best, all)
	if err != nil {
		return nil, fmt.Errorf("metadata of %s: %w", best.Path, err)
	}
	a.combined = combined
	a.replayed = replayed
	a.state = replayed.State
	a.conf = &RaftState{}
	a.conf.setMembers(replayed.Conf)
	a.hasMetadataGaps = !replayed.IsExact()
	for _, s := range all {
		switch {
		case a.isMember(s):
			a.members = append(a.members, s)
		case a.mayBeReplacement(s, all):
			a.members = append(a.members, s)
			a.unlisted = append(a.unlisted, s)
		default:
			a.Strangers = append(a.Strangers, s)
		}
		if s.PossiblyBegunEpoch > best.Log().Epoch {
			a.possiblyBegunEpoch = max(a.possiblyBegunEpoch, s.PossiblyBegunEpoch)
		}
		if s.KnownEpoch > best.Log().Epoch {
			a.lostEpoch = max(a.lostEpoch, s.KnownEpoch)
		}
	}
	a.findAbsent()
	a.judgeElection(combined.Commit)
	a.findBehind()
	// A committed entry was in the logs of a majority. The best log has it unless all of these have lost their end.
	// A learner of the survivors' configuration may have been promoted since, but only by a majority of its voters.
	combined.OpenEnded = combined.Highest > combined.Last || a.possiblyBegunEpoch > 0 ||
		a.isAnyMajority(func(s *Survivor) bool { return s == nil || !a.knowsEnd(s) }) ||
		a.hasStaleQuorum(combined.Commit)
	a.Loss = combined.Loss(replayed)
	lacksRaftState := slices.ContainsFunc(a.members, func(s *Survivor) bool { return s.Raft == nil })
	a.hasMetadataGaps = a.hasMetadataGaps || (combined.OpenEnded && lacksRaftState)
	return a, nil
}

// combineLogs fills the gaps of the best log from the other logs of its recovery epoch, and replays the result.
func combineLogs(best *Survivor, all []*Survivor) (*raftdump.IntactLog, *raftdump.Replayed, error) {
	combined := best.Log().intactLog()
	// Only an index that was committed counts as lost. A log can end in entries that a later leader has overwritten.
	combined.Highest = max(combined.Last, combined.Commit, raftlog.BootstrapIndex)
	for _, s := range all {
		if s.Log() == nil || s.isBefore(best) {
			continue
		}
		if s != best && s.Log().Intact != nil {
			combined.Complete(s.Log().intactLog())
		}
		for _, c := range s.Partitions {
			combined.Highest = max(combined.Highest, c.RaftIndex)
		}
	}
	replayed, err := combined.Replay(combined.Highest)
	return combined, replayed, err
}

// isBefore reports whether the survivor is known to have missed a recovery that the other one has had.
func (s *Survivor) isBefore(other *Survivor) bool {
	log := s.Log()
	return log != nil && !log.MetadataLost && log.Epoch < other.Log().Epoch
}

// chooseBestLog returns the survivor with the most up-to-date Raft log, which would win an election among the
// survivors if no file were damaged. A higher recovery epoch takes precedence over term and index.
func chooseBestLog(all []*Survivor) (*Survivor, error) {
	var best *Survivor
	for i, s := range all {
		if s.ClusterID != all[0].ClusterID {
			return nil, fmt.Errorf("%w: %s belongs to cluster %s, but %s belongs to cluster %s; give only the "+
				"directories of one cluster", ErrRefused,
				all[0].Path, all[0].ClusterID, s.Path, s.ClusterID)
		}
		for _, other := range all[:i] {
			if other.Directory == s.Directory {
				return nil, fmt.Errorf("%w: %s and %s are the same data directory, that of node %d; if one is a "+
					"copy that has replaced another node's files, move it aside and leave that node's directory empty",
					ErrRefused, other.Path, s.Path, s.Node)
			}
		}
		if s.Log() != nil && (best == nil || s.hasBetterLog(best)) {
			best = s
		}
	}
	if best == nil {
		return nil, fmt.Errorf("%w: no survivor has usable metadata in these files; collect them again with this "+
			"release, which also reads damaged Raft state", ErrRefused)
	}
	return best, nil
}

func (s *Survivor) hasBetterLog(other *Survivor) bool {
	if s.isBefore(other) || other.isBefore(s) {
		return other.isBefore(s)
	}
	own, others := s.Log(), other.Log()
	order := cmp.Or(cmp.Compare(own.LastTerm, others.LastTerm), cmp.Compare(own.Last, others.Last))
	if order != 0 {
		return order > 0
	}
	return s.Raft != nil && other.Raft == nil
}

// isMember reports whether a survivor belongs to the cluster. The directory decides, because a node that has begun to
// rejoin has a member ID that the quorum does not know yet.
func (a *Assessment) isMember(s *Survivor) bool {
	if b := a.state.Image().Brokers[s.Node]; b != nil && b.Directory != [16]byte{} {
		return ident.Hex(b.Directory) == s.Directory
	}
	// The entries that added the member may be among the lost ones.
	return slices.Contains(a.conf.allMembers(), s.Member.Member) || (a.hasMetadataGaps && !s.isBefore(a.best))
}

// mayBeReplacement reports whether a directory that the metadata does not list may have replaced the listed one of its
// node. Without Raft state of its own, nothing shows which of the two is newer, so its partitions must count.
func (a *Assessment) mayBeReplacement(s *Survivor, all []*Survivor) bool {
	isRival := func(other *Survivor) bool { return other != s && other.Node == s.Node }
	return s.Log() != nil && s.Log().MetadataLost && len(s.Partitions) > 0 && !slices.ContainsFunc(all, isRival)
}

// IsUnlisted reports whether a survivor counts as a member although the metadata lists another directory for its node.
// The ISRs then say nothing about its replicas.
func (a *Assessment) IsUnlisted(s *Survivor) bool { return slices.Contains(a.unlisted, s) }

// IsJoining reports whether a directory has joined the quorum in place of a lost one, and has not registered yet.
func (a *Assessment) IsJoining(s *Survivor) bool {
	return slices.Contains(a.Strangers, s) && slices.Contains(a.conf.Learners, s.Member.Member)
}

// survivorOf returns the survivor that has a Raft member ID, or nil.
func (a *Assessment) survivorOf(member ID) *Survivor {
	for _, s := range a.members {
		if s.Member.Member == member {
			return s
		}
	}
	return nil
}

// findAbsent sets Absent.
func (a *Assessment) findAbsent() {
	seen := map[int32]bool{}
	for _, s := range a.members {
		seen[s.Node] = true
	}
	add := func(m Member) {
		if (m.Node < 0 || !seen[m.Node]) && !slices.Contains(a.Absent, m) {
			seen[m.Node] = true
			a.Absent = append(a.Absent, m)
		}
	}
	image := a.state.Image()
	for _, id := range a.conf.allMembers() {
		// A member without a registration has no partitions, and matters only if it votes. With lost registrations, it
		// may also be the earlier member ID of a survivor.
		m := lookUpMember(image, id)
		matters := m.Node >= 0 || (!a.hasMetadataGaps && !slices.Contains(a.conf.Learners, id))
		if matters && a.survivorOf(id) == nil {
			add(m)
		}
	}
	// A broker may be registered without being in the Raft configuration.
	for node, b := range image.Brokers {
		add(Member{Node: node, Member: ID(b.Member), Directory: ident.Hex(b.Directory)})
	}
	for _, s := range a.members {
		for _, node := range s.OtherNodes {
			if a.hasMetadataGaps {
				add(Member{Node: node})
			}
		}
	}
	slices.SortFunc(a.Absent, func(x, y Member) int {
		return cmp.Or(cmp.Compare(x.Node, y.Node), cmp.Compare(x.Member, y.Member))
	})
}

// IsRolledBack reports whether a survivor's Raft state is older than its node or another one knows it to have been.
func (a *Assessment) IsRolledBack(s *Survivor) bool {
	log := s.Log()
	hasNoticedRollback := s.Rollback != nil && s.Rollback.Raft
	if hasNoticedRollback && (log == nil || log.Epoch <= s.Rollback.RecoveryEpoch) {
		return true
	}
	return log != nil && slices.ContainsFunc(a.members, func(other *Survivor) bool {
		return other != s && other.PeerIndexes[s.Directory] > log.Last
	})
}

// IsWALRolledBack reports whether a survivor's WAL is older than its node or another one knows it to have been.
func (a *Assessment) IsWALRolledBack(s *Survivor) bool {
	if s.Rollback != nil || slices.Contains(a.behind, s) {
		return true
	}
	return s.LSN > 0 && slices.ContainsFunc(a.members, func(other *Survivor) bool {
		// The WAL may have grown since the other node last heard of it.
		end := s.LSN
		next, hasStarted := s.Starts.FindNext(other.PeerIndexes[s.Directory])
		if next.LSN == datadir.RollbackKnown {
			return false
		} else if hasStarted {
			end = min(end, next.LSN)
		}
		return other != s && other.PeerLSNs[s.Directory] > end
	})
}

// findBehind finds the members with an intact in-sync replica that ends below the high watermark of another one. That
// reveals a rollback although the other node has lost PeerLSNs with its WAL.
func (a *Assessment) findBehind() {
	if a.Obstacle != "" {
		return // the ISRs may be older than the high watermarks
	}
	image := a.Image()
	isInSync := func(s *Survivor, r *Replica) bool {
		t := image.TopicsByID[parseID(r.TopicID)]
		return t != nil && r.Partition >= 0 && int(r.Partition) < len(t.Partitions) &&
			slices.Contains(t.Partitions[r.Partition].ISR, s.Node)
	}
	committed := map[partitionKey]int64{}
	for _, other := range a.members {
		for _, r := range other.Partitions {
			if other.LSN == 0 && isInSync(other, &r) {
				committed[r.key()] = max(committed[r.key()], r.HighWatermark)
			}
		}
	}
	for _, s := range a.members {
		isBehind := func(r Replica) bool { return r.Problem == "" && r.End < committed[r.key()] && isInSync(s, &r) }
		if slices.ContainsFunc(s.Partitions, isBehind) {
			a.behind = append(a.behind, s)
		}
	}
}

// CanVote reports whether a survivor takes part in elections if it is started. One whose Raft state is damaged or
// rolled back keeps its partitions, but cannot vote. One that has diverged or missed a recovery does not start.
func (a *Assessment) CanVote(s *Survivor) bool {
	return s != nil && s.Raft != nil && !s.Diverged && !s.isBefore(a.best) && !a.IsRolledBack(s)
}

// knowsEnd reports whether a survivor's files show the last entry that it has acknowledged.
func (a *Assessment) knowsEnd(s *Survivor) bool {
	log := s.Log()
	if log == nil {
		return false
	}
	isOpenEnded := log.Intact != nil && log.Intact.OpenEnded
	return !isOpenEnded && !s.Diverged && !a.IsRolledBack(s)
}

// isMajority reports whether a condition holds for most voters of a list. It gets nil for a voter that is absent.
func (a *Assessment) isMajority(voters []ID, holds func(*Survivor) bool) bool {
	count := 0
	for _, id := range voters {
		if holds(a.survivorOf(id)) {
			count++
		}
	}
	return count > len(voters)/2
}

// isQuorum reports whether the voters for which a condition holds can elect a leader. During a joint configuration,
// that needs a majority of both the new and the outgoing voters.
func (a *Assessment) isQuorum(conf *RaftState, holds func(*Survivor) bool) bool {
	return a.isMajority(conf.Voters, holds) && (len(conf.Outgoing) == 0 || a.isMajority(conf.Outgoing, holds))
}

// hasStaleQuorum reports whether a member that lacks committed entries could win an election. It needs the votes of its
// own configuration, which may be as stale as its log.
func (a *Assessment) hasStaleQuorum(commit uint64) bool {
	return slices.ContainsFunc(a.members, func(candidate *Survivor) bool {
		votesForIt := func(s *Survivor) bool { return a.CanVote(s) && !s.hasBetterLog(candidate) }
		return a.CanVote(candidate) && candidate.Raft.Last < commit && a.isQuorum(candidate.Raft, votesForIt)
	})
}

func (a *Assessment) isAnyMajority(holds func(*Survivor) bool) bool {
	return a.isMajority(a.conf.Voters, holds) || a.isMajority(a.conf.Outgoing, holds)
}

// judgeElection sets Starts and Obstacle. commit is the highest index that any survivor knows to be committed.
func (a *Assessment) judgeElection(commit uint64) {
	a.Starts = a.isQuorum(a.conf, a.CanVote)
	switch {
	case !a.Starts:
		a.Obstacle = "too few voters have intact Raft state"
		a.Starts = a.canResume()
	case slices.ContainsFunc(a.members, func(s *Survivor) bool { return s.isBefore(a.best) }):
		a.Obstacle = "a recovery was applied to only some of its survivors"
	case a.hasStaleQuorum(commit):
		a.Obstacle = fmt.Sprintf("a majority of the voters has lost committed entries up to index %d, and could elect "+
			"an active controller without them", commit)
	}
	if a.Obstacle == "" && a.possiblyBegunEpoch > 0 {
		a.Obstacle = "a recovery was interrupted, and may have been applied to another node"
	}
}

// canResume reports whether voters that were rolled back vote again, as they do if all voters run and the best log is
// intact.
func (a *Assessment) canResume() bool {
	return a.CanVote(a.best) && !a.hasMetadataGaps && !slices.ContainsFunc(a.conf.Voters, func(id ID) bool {
		s := a.survivorOf(id)
		if s == nil || s.Diverged {
			return true
		}
		return s.Raft == nil && !s.Stale
	})
}

// Best returns the survivor with the most up-to-date Raft log.
func (a *Assessment) Best() *Survivor { return a.best }

// Image returns the newest metadata that the survivors have together.
func (a *Assessment) Image() *metadata.Image { return a.state.Image() }

// CompareWithArchive returns what the archive adds to Image. w may be nil.
func (a *Assessment) CompareWithArchive(w *archive.KnownMetadata) (raftdump.ArchivedMetadata, error) {
	return a.combined.CompareWithArchive(a.replayed, w)
}
