package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/rebuild"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/internal/vfs"
)

var incidentClasses = map[finding.Verdict]datadir.Class{
	finding.Torn: datadir.Torn, finding.Ambiguous: datadir.Ambiguous, finding.Corrupt: datadir.Corrupt,
}

// recordIncident adds an incident to the incident log, if there is one, and returns its ID.
func (r *recoverer) recordIncident(i datadir.Incident) (string, error) {
	if r.opts.Report == nil || r.readOnly {
		return "", nil
	}
	id, err := r.opts.Report(i)
	// A full disk must not keep the node down for the sake of an incident that tells of no loss.
	isHarmless := i.Class == datadir.Torn || i.Class == datadir.Repaired
	if err != nil && !(isHarmless && vfs.IsResourceExhausted(err)) {
		return id, fmt.Errorf("recover %s: %w", r.dir, err)
	}
	return id, nil
}

// saveEvidence copies every corrupted range of the WAL to evidence/, before anything is truncated. It returns the ID of
// the incident at which the WAL will be truncated.
func (r *recoverer) saveEvidence() (truncationIncident string, err error) {
	for i := range r.report.Findings {
		f := &r.report.Findings[i]
		if _, ok := incidentClasses[f.Verdict]; !ok {
			continue
		}
		// The bytes are saved before the incident is recorded, so that an incident never names a missing file.
		if f.Length > 0 {
			name := fmt.Sprintf("%s.at-%d", r.relativePath(f.File), f.Offset)
			f.EvidenceFile, err = r.copyRange(name, f.File, f.Offset, f.Length, f.Verdict == finding.Torn)
			if err != nil && r.opts.Policy != TakeOffline {
				return "", fmt.Errorf("recover %s: %w", r.dir, err)
			}
			r.unsavedDamage = cmp.Or(r.unsavedDamage, err)
		}
		if f.Incident, err = r.recordFinding(f); err != nil {
			return "", err
		}
		// Findings are in WAL order, so the last one is where the WAL ends.
		truncationIncident = f.Incident
	}
	return truncationIncident, nil
}

// recordFinding records the incident of a finding in the WAL, and returns its ID.
func (r *recoverer) recordFinding(f *WALFinding) (string, error) {
	return r.recordIncident(datadir.Incident{
		Class: incidentClasses[f.Verdict], File: r.relativePath(f.File), Offset: f.Offset, Length: f.Length,
		FirstLSN: f.FirstLSN, LastLSN: f.LastLSN, Reason: f.Reason, Evidence: f.EvidenceFile,
		Message: fmt.Sprintf("%s: %s", f.Record, f.Evidence), Next: r.doctorCommand().Line(),
	})
}

// reportPartitions adds the partitions to the report, and records the incidents that an operator must know about.
func (r *recoverer) reportPartitions() error {
	for _, p := range r.parts {
		out, err := r.reportPartition(p)
		if err != nil {
			return err
		}
		if r.checkOpts.Partition != nil && !p.Dropped {
			r.checkOpts.Partition(p.buildOutcome(&out))
		}
		if out.Status != OK || p.frames > 0 || len(out.Findings) > 0 {
			r.report.Partitions = append(r.report.Partitions, out)
		}
	}
	return nil
}

func (r *recoverer) reportPartition(p *partitionRecovery) (PartitionReport, error) {
	out := PartitionReport{Topic: p.Topic(), TopicID: ident.Hex(p.TopicID), Partition: p.Partition, Status: OK,
		Replayed: p.frames, Discarded: p.discarded,
		LogStart: p.State.LogStart, End: p.State.End}
	if p.replay != nil {
		st := p.replay.State()
		out.LogStart, out.End = st.LogStart, st.End
		for _, f := range p.replay.Findings() {
			out.Findings = append(out.Findings, FileFinding{f})
		}
	}
	setStatus := func(s Status, class datadir.Class, why string, next advice.Step) (err error) {
		out.Status = s
		out.Reason = why
		out.Next = next.Line()
		out.Incident, err = r.recordIncident(datadir.Incident{
			Class: class, Topic: out.Topic, TopicID: out.TopicID, Partition: p.Partition, FirstOffset: p.State.End,
			Evidence: out.ParkedFile,
			Message:  fmt.Sprintf("partition %s %s: %s", out.Name(), s, why), Next: out.Next,
		})
		return err
	}
	// More than one condition can hold. The cases are ordered by precedence, and the first one sets the status.
	switch {
	case p.Dropped:
		out.Status = Dropped
		return out, nil
	case p.offlineErr != nil:
		out.ParkedFile, out.Code = p.parkedFile, p.offlineCode()
		var damage *rebuild.DamageError
		if errors.As(p.offlineErr, &damage) {
			out.File = damage.File
		}
		return out, setStatus(Offline, datadir.Offline, p.offlineErr.Error(), r.doctorCommand())
	case p.acceptedLoss != "":
		return out, setStatus(LossAccepted, datadir.Truncated, strings.Join(append(p.filledGaps, p.acceptedLoss), "; "),
			r.doctorCommand())
	case len(p.filledGaps) > 0:
		return out, setStatus(LossAccepted, datadir.Truncated, strings.Join(p.filledGaps, "; "), r.doctorCommand())
	case p.Adopted != nil && len(p.discarded) > 0:
		return out, setStatus(LossAccepted, datadir.Truncated, p.Adopted.Reason, r.verifyCommand())
	case p.filesAheadOfWAL:
		out.Code = finding.TailTruncated
		err := r.reportRepairs(&out, datadir.Ambiguous)
		if err == nil {
			err = setStatus(Ambiguous, datadir.Ambiguous, p.ambiguousLoss, r.doctorCommand())
		}
		return out, err
	case p.ambiguousLoss != "":
		out.Code = finding.PartitionPossibleLoss
		return out, setStatus(Ambiguous, datadir.Ambiguous, p.ambiguousLoss, r.doctorCommand())
	}
	err := r.reportRepairs(&out, datadir.Torn)
	if p.Adopted != nil && out.Status == OK {
		out.Status = Adopted
	}
	return out, err
}

// offlineCode classifies why a partition is offline, as far as that changes what the operator should do.
func (p *partitionRecovery) offlineCode() finding.Code {
	var damage *rebuild.DamageError
	switch {
	case p.awaitsRepair():
		return p.State.OfflineCode()
	case errors.As(p.offlineErr, &damage) && (damage.Code == finding.FilesShort || damage.Code == finding.Denied):
		return damage.Code
	}
	return finding.PartitionOffline
}

// reportRepairs records incidents for records that were recovered from the segment files, blocks that were restored
// from the WAL, and bytes that were saved and truncated. truncationClass is the incident class of a truncation.
func (r *recoverer) reportRepairs(out *PartitionReport, truncationClass datadir.Class) error {
	for i := range out.Findings {
		f := &out.Findings[i]
		first, last := f.offsets()
		i := datadir.Incident{
			Class: datadir.Repaired, File: r.relativePath(f.File), Offset: f.Offset, Length: f.Length, Topic: out.Topic,
			TopicID:   out.TopicID,
			Partition: out.Partition, FirstOffset: first, LastOffset: last, Reason: f.Reason, Evidence: f.EvidenceFile,
			Message: fmt.Sprintf("partition %s: %s", out.Name(), f.Evidence), Next: r.doctorCommand().Line(),
		}
		switch f.Code {
		case finding.RecordsRestored:
			out.Status = Repaired
		case finding.BlockRestored:
		case finding.TailTruncated:
			i.Class = truncationClass
		default:
			// These bytes were lost from the page cache and rewritten from the WAL, which is normal after a crash.
			continue
		}
		id, err := r.recordIncident(i)
		if err != nil {
			return err
		}
		out.Incident = id
	}
	return nil
}
