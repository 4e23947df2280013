package clusterplan

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/metadata"
	"chronik.dev/chronik/broker/refill"
	"chronik.dev/chronik/broker/storage/inventory"
	"chronik.dev/chronik/broker/storage/logstate"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
	"chronik.dev/chronik/raftdump"
)

// askForOffers adds what the archive and Kafka's files have for the partitions that lack something. Each goes to the
// node whose log continues, because that node will do the copying.
func (p *planner) askForOffers(ctx context.Context) {
	byNode := map[*plannedNode][]*partitionEvidence{}
	for _, e := range p.partitions {
		if e.layout != nil && e.result.Obstacle == inventory.UnreadArchive {
			n := cmp.Or(p.find(e.result.Last.Node), p.chooseArchiveReader())
			byNode[n] = append(byNode[n], e)
		}
	}
	var damagedPack string
	for _, n := range where(p.nodes, func(n *plannedNode) bool { return byNode[n] != nil }) {
		r := &request{Op: opOffers, Archive: p.locateArchive(p.image), IsBrief: p.isRecount}
		if r.Archive != nil && p.image.Archive.MayHaveForked() {
			r.Archive.EndsAtHead = true
		}
		for _, e := range byNode[n] {
			r.Lacks = append(r.Lacks, p.describeLack(e))
		}
		resp := p.askAboutArchive(ctx, n, r)
		if resp == nil || len(resp.Offers) != len(r.Lacks) {
			continue
		}
		damagedPack = cmp.Or(damagedPack, resp.DamagedPack)
		for i, e := range byNode[n] {
			if o := resp.Offers[i]; o != nil {
				e.addOffer(o)
			}
		}
	}
	if damagedPack != "" {
		p.tally.addUnread("damaged or missing objects of the archive, such as %s; if you can put them back, plan again",
			damagedPack)
	}
}

// skipArchivedOffsets raises the used ends of a plan that goes back on purpose. It takes no records from the archive,
// but consumers may have read them, so new records must not get their offsets.
func (p *planner) skipArchivedOffsets(ctx context.Context) {
	if !p.hasGoneBack || !p.choice.WithoutArchive {
		return
	}
	limited, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	query := &request{Op: opArchived, Archive: &archiveLocation{ClusterID: p.ClusterID}}
	r, err := p.chooseArchiveReader().ask(limited, query)
	if err != nil || len(r.Ends) == 0 {
		p.note("The archive does not tell which offsets were used, so new records may get those of backed-up ones.")
		return
	}
	used := map[ident.TopicPartition]int64{}
	for _, end := range r.Ends {
		used[inventory.ParseID(end.TopicID, end.Partition)] = end.Offset
	}
	for _, e := range p.partitions {
		e.result.UsedEnd = max(e.result.UsedEnd, used[e.want.ID()])
	}
}

// planBackup sets archiveManifest if the plan loses metadata, and with it the name of the archive's newest manifest.
// The lost metadata may also have known of history, so the plan needs the archive even if no log lacks a record.
func (p *planner) planBackup(ctx context.Context) (isUnreadable bool) {
	if !p.losesMetadata || p.choice.WithoutArchive {
		return false
	}
	query := &request{Op: opOffers, Archive: &archiveLocation{ClusterID: p.ClusterID}}
	switch r, err := p.chooseArchiveReader().ask(ctx, query); {
	case err != nil:
		p.archiveFailure = cmp.Or(p.archiveFailure, err.Error())
		return true
	case !p.hasNewClusterID:
		p.archiveManifest = r.Manifest
	}
	return false
}

// noteArchivedHistory says what becomes of the history in the archive, if the plan does not read it or loses metadata.
func (p *planner) noteArchivedHistory(ctx context.Context) {
	var unread []string
	for _, e := range p.partitions {
		if h := e.History; h.IsUnread && h.Start < h.End {
			unread = append(unread, fmt.Sprintf("%s (%d to %d)", e.PartitionName, h.Start, h.End-1))
		}
	}
	if len(unread) > 0 {
		p.note("Clients cannot read the archived offsets of %s without the archive. A replica that ends among them "+
			"moves its records to evidence/, and continues after them.", humanize.FirstFew(unread, 3))
	}
	if p.archiveManifest == 0 || p.loadImage(ctx) != nil {
		return
	}
	query := &request{Op: opArchived, Archive: &archiveLocation{ClusterID: p.ClusterID}}
	// After an error, the take-over still reports the history that the metadata lacks.
	if r, err := p.chooseArchiveReader().ask(ctx, query); err == nil {
		for _, line := range raftdump.DescribeArchivedTopics(p.image, r.ArchivedTopics) {
			p.note("%s.", strings.ToUpper(line[:1])+line[1:])
		}
	}
}

// findClusterIDInArchive sets ClusterID if no directory has it, and the archive has a topic of one of these nodes.
func (p *planner) findClusterIDInArchive(ctx context.Context, nodes []*plannedNode) {
	for _, n := range nodes {
		if p.ClusterID != "" || p.choice.WithoutArchive {
			return
		}
		if r, err := n.ask(ctx, &request{Op: opArchiveOwner}); err == nil {
			p.ClusterID = r.ClusterID
		}
	}
}

// warnOfNewerArchive replaces the all-clear of a plan if the archive has manifests that the metadata does not know.
// If all disks have gone back in time, nothing else shows that.
func (p *planner) warnOfNewerArchive(ctx context.Context) {
	if p.choice.WithoutArchive || p.hasPlanForArchive(ctx) {
		return
	}
	limited, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	query := &request{Op: opOffers, Archive: &archiveLocation{ClusterID: p.ClusterID}}
	r, err := p.chooseArchiveReader().ask(limited, query)
	if err != nil {
		p.ArchiveNote = "The archive could not be compared with the nodes: " + err.Error()
		p.note("%s", p.ArchiveNote)
	}
	// The metadata is read second, so that a cluster which is writing has at most one manifest to commit.
	if err != nil || r.Manifest == 0 || p.loadImage(ctx) != nil {
		return
	}
	if head, _, _ := archive.ParseManifestName(p.image.Archive.Head); r.Manifest > head+1 {
		p.IsBehindArchive = true
		p.Diagnosis = "The archive is newer than these nodes, and may have records that they lack. Their disks have " +
			"gone back in time, or another copy of the cluster writes to the archive."
		p.Next = []string{"to get those records, keep producers away, and restore the archive: docs/guide/backup.md"}
		if len(p.serving()) > 0 {
			p.Next = append(p.Next, "to list them, or to continue the backup without them: chronik archive take-over")
		}
	}
}

// hasPlanForArchive reports whether an earlier plan has dealt with an archive that is newer than the metadata.
func (p *planner) hasPlanForArchive(ctx context.Context) bool {
	if !slices.ContainsFunc(p.nodes, func(n *plannedNode) bool { return n.HasFollowUp }) {
		return p.AwaitsStart
	}
	// A plan for one member has not seen the metadata of the others.
	w := p.survey.findFollowUp(ctx)
	return w == nil || len(w.Nodes) > 1 || len(p.nodes) == 1 || w.ArchiveManifest > 0 || w.WithoutArchive
}

func (p *planner) chooseArchiveReader() *plannedNode {
	i := slices.IndexFunc(p.nodes, func(n *plannedNode) bool { return n.hasReplicas() && !n.startsEmpty() })
	return p.nodes[max(i, 0)]
}

// locateArchive returns nil if the operator does without the archive.
func (p *planner) locateArchive(image *metadata.Image) *archiveLocation {
	if p.choice.WithoutArchive {
		p.tally.addUnread("the archive, because of --without-archive")
		return nil
	}
	at := &archiveLocation{ClusterID: cmp.Or(image.ClusterID, p.ClusterID), Head: image.Archive.Head}
	at.EndsAtHead = image.Archive.IsAbandoned || p.hasDroppedBranch()
	// The nodes read no manifest after the head of an abandoned archive, even if its own writer has put it.
	if !image.Archive.IsAbandoned {
		at.Writers = image.Archive.Writers
	}
	return at
}

// askAboutArchive sends a request that reads the archive. If that fails, it records why, and returns nil.
func (p *planner) askAboutArchive(ctx context.Context, n *plannedNode, r *request) *response {
	resp, err := n.ask(ctx, r)
	if err == nil {
		p.archivePoint = max(p.archivePoint, resp.Point)
	}
	isExpected := r.Archive != nil && r.Archive.Head != ""
	switch {
	case err != nil:
		p.archiveFailure = cmp.Or(p.archiveFailure, err.Error())
	case resp.LacksArchiveURL && isExpected && p.isOffline:
		p.tally.addUnread("the cluster's archive; name it with --archive URL or --config FILE")
	case resp.LacksArchiveURL && isExpected:
		p.tally.addUnread("the cluster's archive, because %s has no chronik.archive.url", n)
	case r.Archive != nil && !resp.LacksArchiveURL && resp.Manifest == 0 && p.losesMetadata:
		// The lost metadata would have shown that an archive exists.
		p.archiveFailure = cmp.Or(p.archiveFailure, "the store has no archive of this cluster; check that it is mounted")
	}
	return resp
}

func (p *planner) describeLack(e *partitionEvidence) lack {
	last := e.result.Last
	l := lack{Topic: e.Topic, Open: last.Open, Holes: e.result.Lost.Within(inventory.Range{End: last.End})}
	l.Log = refill.NewLog(p.image, e.topic, e.Partition, e.want.IsCompacted)
	l.Log.Start = last.Start
	l.Log.End = last.End
	l.Log.HighWatermark = min(last.HighWatermark, last.End)
	l.Log.Epochs = logstate.TrimEpochs(last.Epochs, 0, last.End)
	l.Log.HasHoles = len(l.Holes) > 0
	l.Log.MayContinue = e.result.UnknownFrom != nil || e.result.UsedEnd > last.End
	return l
}

func (e *partitionEvidence) addOffer(o *offer) {
	last := e.result.Last
	if e.result.UnknownFrom == nil && o.Place == inventory.InArchive && e.result.UsedEnd < o.End {
		e.Cause = fmt.Sprintf("the disk of node %d has gone back in time, perhaps in other topics too", last.Node)
	}
	// Records that contradict the history give way to it even if they are committed, because clients read that history.
	for i := range e.Copies {
		if c := &e.Copies[i]; c.Place == inventory.OnReplica && o.Keep < min(last.End, last.HighWatermark) {
			c.End = min(c.End, o.Keep)
		}
	}
	// The plan never states less than the repair of the files loses.
	o.Holes = append(o.Holes, e.discarded...)
	e.Copies = append(e.Copies, o.Copy)
	e.History.Missing = o.MissingHistory
	e.state = e.state.continueWith(o.State)
}
