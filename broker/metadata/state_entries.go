package metadata

import (
	"maps"
	"slices"

	"chronik.dev/chronik/broker/metadata/metapb"
)

// A command carries the hold on deletions and the state of a node as entries of an AlterConfigs, and a mark of the
// archive as the ID in a BeginArchiveWriter. Every node of a cluster at the floor can apply those. The state machine
// turns them into fields, and nothing else reads them.
//
// Below metapb.StateFormat, a snapshot also stores this state as entries, and all nodes must produce the same bytes. So
// the image keeps the entries beside the fields, until the format is raised. New state gets its own command and field.

// The keys of the entries.
const (
	DeletionHoldKey = "chronik.deletion.hold" // of DefaultBroker; the value is the reason
	DemotionKey     = "chronik.demotion"      // the value is a Demotion as JSON
	GapsKey         = "chronik.accepted.gaps" // the value is the result of FormatGaps
	StaticCordonKey = "chronik.cordon.static"
)

// IsStateKey reports whether a key of an AlterConfigs, or of the broker configuration in a stored snapshot, is state of
// the cluster and no setting.
func IsStateKey(key string) bool {
	return key == DeletionHoldKey || key == DemotionKey || key == StaticCordonKey || key == GapsKey
}

// applyStateEntry changes the field that a key stands for, if any. An empty value clears it.
func (im *Image) applyStateEntry(node int32, key, value string) {
	s := im.StateOf(node)
	switch {
	case key == DeletionHoldKey && node == DefaultBroker:
		im.DeletionHold = value
		return
	case key == DemotionKey:
		s.Demotion = ParseDemotion(value)
	case key == GapsKey:
		s.Gaps = parseGaps(value)
	case key == StaticCordonKey:
		s.HasStaticCordon = value != ""
	default:
		return
	}
	im.putNodeState(node, s)
}

// storedConfigs returns the settings of a node, and below metapb.StateFormat also its entries.
func (im *Image) storedConfigs(node int32) map[string]string {
	all := map[string]string{}
	maps.Copy(all, im.BrokerConfigs[node])
	if im.Format < metapb.StateFormat {
		maps.Copy(all, im.stateEntries[node])
	}
	return all
}

// putStoredConfigs is the inverse of storedConfigs. It does not change the fields.
func (im *Image) putStoredConfigs(node int32, all map[string]string) {
	settings, entries := maps.Clone(all), maps.Clone(all)
	maps.DeleteFunc(settings, func(key, _ string) bool { return IsStateKey(key) })
	maps.DeleteFunc(entries, func(key, _ string) bool { return !IsStateKey(key) || im.Format >= metapb.StateFormat })
	im.BrokerConfigs = withConfigs(im.BrokerConfigs, node, settings)
	im.stateEntries = withConfigs(im.stateEntries, node, entries)
}

func withConfigs(old map[int32]map[string]string, node int32, configs map[string]string) map[int32]map[string]string {
	all := maps.Clone(old)
	all[node] = configs
	if len(configs) == 0 {
		delete(all, node)
	}
	return all
}

// encodeBrokerState stores the settings of the brokers, the hold on deletions and the states of the nodes.
func encodeBrokerState(im *Image, p *metapb.Snapshot) {
	nodes := slices.AppendSeq(slices.Collect(maps.Keys(im.BrokerConfigs)), maps.Keys(im.stateEntries))
	slices.Sort(nodes)
	for _, node := range slices.Compact(nodes) {
		if configs := EncodeConfigs(im.storedConfigs(node)); len(configs) > 0 {
			p.BrokerConfigs = append(p.BrokerConfigs, &metapb.BrokerConfigs{NodeId: node, Configs: configs})
		}
	}
	if im.Format >= metapb.StateFormat {
		p.DeletionHold = im.DeletionHold
		p.NodeStates = encodeNodeStates(im)
	}
}

func decodeBrokerState(im *Image, p *metapb.Snapshot) {
	im.DeletionHold = p.DeletionHold
	for _, s := range p.NodeStates {
		im.NodeStates[s.NodeId] = decodeNodeState(s)
	}
	for _, c := range p.BrokerConfigs {
		im.putStoredConfigs(c.NodeId, DecodeConfigs(c.Configs))
		for _, entry := range c.Configs {
			im.applyStateEntry(c.NodeId, entry.Key, entry.Value)
		}
	}
}

// The marks, as the IDs of a BeginArchiveWriter.
const (
	RolledBackMark = "rolled-back"
	DepartedMark   = "departed"
	AbandonedMark  = "abandoned"
)

// RecoveredWriter precedes DepartedMark if the cluster has lost metadata, and not its place in the archive. It is an
// ordinary ID, which writes no manifest.
const RecoveredWriter = "recovered"

// addEntry adds a writer or a mark. It modifies a, but no slice that a shares.
func (a *Archive) addEntry(id string, format uint32) {
	if format < metapb.StateFormat {
		a.setEntries(appendWriter(a.entries, id), format)
		return
	}
	a.isWriterDeposed = true
	switch id {
	case RolledBackMark:
		a.wasFoundAhead = true
	case DepartedMark:
		a.HasDeparted = true
	case AbandonedMark:
		a.IsAbandoned = true
	default:
		a.Writers = appendWriter(a.Writers, id)
		a.isWriterDeposed = false
	}
}

// setEntries replaces all writers and marks.
func (a *Archive) setEntries(ids []string, format uint32) {
	a.Writers, a.entries = nil, nil
	a.wasFoundAhead, a.HasDeparted, a.IsAbandoned, a.isWriterDeposed = false, false, false, false
	for _, id := range ids {
		a.addEntry(id, metapb.StateFormat)
	}
	if format < metapb.StateFormat {
		a.entries = ids
	}
}

// dropStateEntries completes the migration to metapb.StateFormat.
func (e *edit) dropStateEntries() {
	e.stateEntries = map[int32]map[string]string{}
	if e.Archive.entries != nil {
		e.changeArchive().entries = nil
	}
}
