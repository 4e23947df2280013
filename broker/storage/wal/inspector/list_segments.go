package inspector

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/broker/storage/wal"
)

// candidate is a file that may be a live segment, as described by its name and its header.
type candidate struct {
	id       uint64 // segment ID from the file name
	name     string
	size     int64    // bytes to inspect
	skipped  int64    // bytes after those; see limitSize
	spare    bool     // the file has a spare's name
	head     wal.Head // head of the group at block 0, if start > 0
	header   wal.Header
	headerOK bool
	start    uint32 // first block after the header; 0 if the header is destroyed
	intact   bool   // the header is undamaged
	use      wal.FileUse
	missing  bool // the manifest lists it, but the file is missing
	version  error
	err      error
}

// listSegments lists the directory and returns the live segments in order.
func (in *inspector) listSegments() ([]*candidate, error) {
	if in.o.Files != nil {
		return in.listGivenFiles()
	}
	infos, err := in.o.FS.ReadDir(in.o.Dir)
	if err != nil {
		return nil, err
	}
	in.loadManifest()
	var files []*candidate
	for _, info := range infos {
		name := filepath.Join(in.o.Dir, info.Name())
		switch class := wal.Classify(info.Name()); class {
		case wal.SegmentFile, wal.SpareFile:
			c := &candidate{name: name, size: info.Size(), spare: class == wal.SpareFile}
			c.id, _ = wal.ParseSegmentName(info.Name())
			in.inv.maxID = max(in.inv.maxID, c.id)
			in.readHeader(c)
			// A running node has renamed or removed the file since the directory was listed.
			if errors.Is(c.err, fs.ErrNotExist) {
				in.inv.Changed = true
				continue
			}
			files = append(files, c)
		case wal.ReserveFile:
			in.checkReserve(name, info.Size())
		case wal.TempFile:
			in.inv.Spares = append(in.inv.Spares, SpareInfo{
				File: name, Size: info.Size(), Description: "a temporary file that a crash has left",
			})
		case wal.UnknownFile:
			in.inv.Unknown = append(in.inv.Unknown, name)
			in.report(Damage{Finding: finding.Finding{
				Code:     finding.UnknownFile,
				Verdict:  finding.Notice,
				File:     name,
				Length:   info.Size(),
				Record:   "file",
				Evidence: "chronik does not create a file with this name here",
			}})
		}
	}
	// A second listing detects a running node, whose changes could otherwise be reported as damage.
	if again, err := in.o.FS.ReadDir(in.o.Dir); err == nil {
		same := func(a, b fs.FileInfo) bool { return a.Name() == b.Name() }
		in.inv.Changed = in.inv.Changed || !slices.EqualFunc(infos, again, same)
	}
	return in.liveSegments(files), nil
}

// listGivenFiles returns the live segments among Options.Files, in order.
func (in *inspector) listGivenFiles() ([]*candidate, error) {
	var files []*candidate
	for _, name := range in.o.Files {
		info, err := in.o.FS.Stat(name)
		if err != nil {
			return nil, err
		}
		c := &candidate{name: name, size: info.Size(), spare: wal.Classify(info.Name()) == wal.SpareFile}
		in.readHeader(c)
		// A segment that was saved under another name has its ID only in its header.
		id, _ := wal.ParseSegmentName(info.Name())
		c.id = cmp.Or(id, c.head.Segment)
		// The first header decides which files are foreign.
		if c.headerOK && in.o.DirID == [16]byte{} {
			in.o.DirID = c.header.DirID
		}
		for _, other := range files {
			if c.headerOK && other.use.Generation == c.use.Generation {
				return nil, fmt.Errorf("%s and %s are the same segment; specify only one of them", other.name, name)
			}
		}
		files = append(files, c)
	}
	return in.liveSegments(files), nil
}

// readHeader reads the group at block 0, using its head or the copy in its trailer.
func (in *inspector) readHeader(c *candidate) {
	f, err := in.o.FS.OpenFile(c.name, os.O_RDONLY)
	if err != nil {
		c.err = err
		return
	}
	defer f.Close()
	defer c.limitSize(f)
	r := &blockReader{f: f, size: c.size, window: headerWindow}
	h, err := wal.DecodeHead(r.view(0, 1))
	var version *wal.VersionError
	if errors.As(err, &version) {
		c.version = err
	}
	if err == nil && !headerFits(&h, c.size) {
		err = wal.ErrHead
	}
	if err != nil {
		h, err = findHeader(r)
	}
	for _, failed := range r.failed {
		// The file may be a live segment, so the read error must be reported.
		if err != nil && !c.spare {
			c.err = failed
			return
		}
	}
	if err != nil {
		return
	}
	// A valid header was found, so any version error above came from a damaged first sector.
	c.version = nil
	c.head, c.start = h, h.Blocks
	c.use = wal.FileUse{
		Generation: h.Generation, Previous: h.PreviousGeneration(), Growing: h.Kind == wal.HeaderGroup &&
			h.PrewrittenBlocks() == 0,
	}
	info := &SegmentInfo{ID: h.Segment, File: c.name}
	sc := &scanner{reader: r, use: c.use, log: h.Log, info: info}
	it := sc.readGroup(h, 0)
	c.intact = it.intact
	if it.HasRanges && h.Kind == wal.HeaderGroup {
		c.header, c.headerOK = wal.DecodeHeader(&h, it.payload)
	}
}

// headerFits reports whether h can be the head of the first group in a file of the given size.
func headerFits(h *wal.Head, size int64) bool {
	return (h.Kind == wal.HeaderGroup || h.Kind == wal.FillGroup) && h.Start == 0 && h.Plausible() &&
		int64(h.Blocks)*wal.BlockSize <= size
}

// maxHeaderBlocks is enough for the ranges of 400,000 partitions.
const maxHeaderBlocks = 4096

// findHeader looks for the trailer of a header whose first sector is damaged.
func findHeader(r *blockReader) (wal.Head, error) {
	for b := range min(r.blockCount(), maxHeaderBlocks) {
		raw := r.view(b, 1)
		if len(raw) < wal.BlockSize {
			break
		}
		h, _, err := wal.DecodeTrailer(raw[wal.BlockSize-wal.SectorSize:])
		if err == nil && headerFits(&h, r.size) && h.Blocks == b+1 {
			return h, nil
		}
		if h, err := wal.DecodeHead(raw); err == nil && h.Start == b && b > 0 {
			// This block starts the first group, so the header cannot extend any further.
			break
		}
	}
	return wal.Head{}, wal.ErrHead
}

// liveSegments returns the live segments, including missing ones, and lists or reports the other files.
func (in *inspector) liveSegments(files []*candidate) []*candidate {
	m := in.inv.manifest
	var list []*candidate
	used := map[uint64]bool{} // generations of spares that were found or used
	slices.SortFunc(files, func(a, b *candidate) int {
		if a.id != b.id {
			return int(int64(a.id) - int64(b.id))
		}
		return slices.Compare([]byte(a.name), []byte(b.name))
	})
	for _, c := range files {
		if in.isLive(c, list) {
			list = append(list, c)
			used[c.use.Previous] = true
		} else {
			in.classifyOtherFile(c, used)
		}
	}
	if m == nil {
		return list
	}
	// A segment that the manifest lists stays in the list even without a file, so that its loss is reported.
	for _, s := range m.Segments {
		if !slices.ContainsFunc(list, func(c *candidate) bool { return c.id == s.ID }) {
			list = append(list, &candidate{
				id:      s.ID,
				name:    filepath.Join(in.o.Dir, wal.SegmentName(s.ID)),
				missing: true,
				use:     wal.FileUse{Generation: s.Generation, Previous: s.Previous},
			})
		}
	}
	slices.SortFunc(list, func(a, b *candidate) int { return int(int64(a.id) - int64(b.id)) })
	for _, g := range m.Spares {
		if !used[g] && !in.inv.Changed {
			in.report(Damage{Finding: finding.Finding{
				Code:     finding.SpareMissing,
				Verdict:  finding.Notice,
				File:     filepath.Join(in.o.Dir, wal.SpareName(g)),
				Record:   "spare",
				Evidence: "the manifest lists this spare; it holds no data",
			}})
		}
	}
	return list
}

// isLive reports whether a file is a live segment. It is live if the manifest lists it, or if the chain of footers and
// headers reaches it from the last segment in list, which holds the earlier live segments. If the header of a live
// segment is destroyed or foreign, its generation is taken from the manifest or the previous footer.
func (in *inspector) isLive(c *candidate, list []*candidate) bool {
	if c.spare {
		return false
	}
	m := in.inv.manifest
	sameDirectory := !c.headerOK || in.o.DirID == [16]byte{} || c.header.DirID == in.o.DirID
	headerMatches := c.start > 0 && c.head.Kind == wal.HeaderGroup && c.head.Segment == c.id &&
		c.head.Log == in.o.Kind && sameDirectory
	if m != nil {
		if s := m.Segment(c.id); s != nil {
			if !headerMatches {
				c.assumeGeneration(s.Generation, s.Previous, s.Previous == 0)
			} else if c.head.Generation != s.Generation {
				in.reportRolledBack(c, s.Generation)
				c.assumeGeneration(s.Generation, s.Previous, s.Previous == 0)
			}
			return true
		}
		// The segment was freed. Its file remains because it awaits reuse, or because a crash preceded its removal.
		if len(m.Segments) > 0 && c.id < m.Segments[0].ID {
			return false
		}
	}
	// With a manifest, the first live segment is always listed in it. Without one, the first valid header starts the
	// chain.
	if len(list) == 0 {
		return headerMatches && m == nil
	}
	// The manifest is stored in the background after a roll, so the newest segments may not be listed yet. Such a
	// segment is live if the previous footer names it or its own header names the previous segment.
	previous := list[len(list)-1]
	next, generation := in.readSuccessor(previous)
	if !headerMatches {
		if next == c.id {
			c.assumeGeneration(generation, 0, false)
		}
		return next == c.id
	}
	if next == c.id && generation == c.head.Generation {
		return true
	}
	reached := c.head.Predecessor() == previous.id && (!c.headerOK || c.header.Predecessor == previous.use.Generation)
	switch {
	case !reached && m != nil:
		// Neither the manifest nor the chain of headers leads to this file.
		return false
	case in.isInterruptedResume(c):
		// The originals of the moved frames are still in the previous segment.
		return false
	}
	// A damaged header without any group after it was left by a crash during a segment roll.
	return c.intact || !in.isEmptySegment(c)
}

// readSuccessor returns the ID and generation of the segment after c, according to the footer at the end of c's file.
// It returns zeros if there is no such footer or successor.
func (in *inspector) readSuccessor(c *candidate) (id, generation uint64) {
	f, err := in.o.FS.OpenFile(c.name, os.O_RDONLY)
	if err != nil {
		return 0, 0
	}
	defer f.Close()
	if c.size < wal.BlockSize || c.size%wal.BlockSize != 0 {
		return 0, 0
	}
	var sector [wal.SectorSize]byte
	if _, err := f.ReadAt(sector[:], c.size-wal.SectorSize); err != nil {
		return 0, 0
	}
	h, _, err := wal.DecodeTrailer(sector[:])
	if err != nil || h.Kind != wal.FooterGroup || h.Generation != c.use.Generation || h.Segment != c.id {
		return 0, 0
	}
	return h.Successor()
}

// isInterruptedResume reports whether a segment that the manifest does not list was left by a crash during Resume. Such
// a segment holds only moved groups.
func (in *inspector) isInterruptedResume(c *candidate) bool {
	return c.header.Resumed && in.hasOnlyMovedGroups(c)
}

// hasOnlyMovedGroups reports whether a segment holds no groups other than moved ones.
func (in *inspector) hasOnlyMovedGroups(c *candidate) bool {
	f, err := in.o.FS.OpenFile(c.name, os.O_RDONLY)
	if err != nil {
		return false
	}
	defer f.Close()
	moved := true
	r := &blockReader{f: f, size: c.size}
	sc := &scanner{
		reader: r, use: c.use, log: in.o.Kind, info: &SegmentInfo{ID: c.head.Segment, File: c.name},
		limit: r.blockCount(),
	}
	sc.emit = func(it *item) error {
		// The LSNs in this file must not be reused, even if the file turns out not to be live.
		if it.hasHead {
			in.reserveLSN(it.head.LastLSN())
		}
		if it.isData() && it.head.Flags&wal.GroupMoved == 0 {
			moved = false
		}
		sc.recycle(it)
		return nil
	}
	if err := sc.run(c.start); err != nil {
		return false
	}
	return moved
}

// reportRolledBack reports a file whose generation differs from the one in the manifest.
func (in *inspector) reportRolledBack(c *candidate, generation uint64) {
	in.report(Damage{Finding: finding.Finding{
		Code:       finding.SegmentRolledBack,
		Verdict:    finding.Corrupt,
		File:       c.name,
		Length:     c.size,
		Record:     "segment",
		Incomplete: true,
		Evidence: fmt.Sprintf("the file holds generation %016x of the segment; the manifest names %016x",
			c.head.Generation, generation),
	}})
}

// assumeGeneration sets the generation of a file whose header is destroyed or belongs to another generation.
func (c *candidate) assumeGeneration(generation, previous uint64, growing bool) {
	c.start, c.headerOK = 0, false
	c.use = wal.FileUse{Generation: generation, Previous: previous, Growing: growing}
}
