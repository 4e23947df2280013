package replica

import "slices"

// A consumer that has read a record which is then lost would skip a new record with the same offset. When an operator
// has accepted a loss, the leader therefore skips the offsets that any replica knows to have been used. An empty batch
// in the leader's own epoch takes them, so a replica that has the lost records diverges there, and saves them before it
// truncates its log.

// IsLossAccepted reports whether an operator has accepted the loss of the end of the log, either in the current leader
// epoch or at a replica that has since handed its leadership over.
func (s *Survey) IsLossAccepted(a Assignment) bool {
	return s.Accepted(MissingTail) || (a.UncleanEpoch != 0 && a.UncleanEpoch == a.LeaderEpoch) ||
		slices.ContainsFunc(s.Others, func(o Summary) bool { return o.LossAccepted })
}

// hasUnseenReplica reports whether a replica is absent or still being scanned.
func (s *Survey) hasUnseenReplica() bool {
	return (len(s.Absent) > 0 && !s.Accepted(AbsentReplica)) ||
		slices.ContainsFunc(s.Others, func(o Summary) bool { return o.Scanning })
}

// UsedEnd returns the offset after the last one that was used by records whose loss an operator has accepted. It is not
// above the end of the leader's log if no such record is missing there.
func UsedEnd(a Assignment, s Survey) (end int64) {
	accepted := s.IsLossAccepted(a)
	// A replica that is absent or still being scanned may have the records, and can take over without a loss only as
	// long as the leader has appended nothing. An earlier unclean election is no reason to forgo that.
	if s.hasUnseenReplica() && !accepted {
		return 0
	}
	for _, o := range slices.Concat(s.Others, []Summary{s.Own}) {
		// An unclean election or a quorum recovery has discarded whatever an older log has beyond the leader's.
		if accepted || (a.UncleanEpoch != 0 && o.lastEpoch() < a.UncleanEpoch) {
			end = max(end, o.End, o.Expected, o.HighWatermark)
		}
	}
	return end
}

// endBeforeLeading returns the offset to which an elected replica must skip before it leads, or 0 if it has nothing to
// skip or would not lead yet. s.Own must be up to date.
func (r *Replica) endBeforeLeading(s Survey) int64 {
	s.Committed = r.committed
	known := s
	known.Own.Expected = max(s.Own.Expected, r.committed, r.discardedEnd)
	end := max(UsedEnd(r.assignment, known), s.Promised)
	if end > s.Own.End && Decide(r.assignment, s).Action == Lead {
		return end
	}
	return 0
}

// skipLostOffsets extends the log to an offset, unless it is that long already. The caller does not hold mu.
func (rl *replicatedLog) skipLostOffsets(end int64, leaderEpoch int32) {
	switch first, err := rl.log.SkipTo(end, leaderEpoch); {
	case err != nil:
		rl.mu.Lock()
		defer rl.mu.Unlock()
		rl.warnLocked("a leader cannot skip the offsets of lost records yet", err)
	case first >= 0:
		rl.m.opts.Logger.Warn("a leader skips the offsets of lost records", "partition", rl.log.Name(),
			"first_offset", first, "last_offset", end-1)
	}
}
