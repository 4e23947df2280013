package metadata

import (
	"maps"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/metadata/metapb"
	"chronik.dev/chronik/internal/ident"
)

// ArchivedTopic is what an archive knows of a topic that has history. Its JSON travels between nodes.
type ArchivedTopic struct {
	ID        [16]byte          `json:"id"`
	Name      string            `json:"name"`
	Tiering   map[string]string `json:"tiering,omitempty"` // the settings for which IsTieringKey holds
	Histories map[int32]History `json:"histories"`         // by partition
	// Missing is the number of offsets in Histories for which the store has no object.
	Missing int64 `json:"missing,omitempty"`
}

// IsTieringKey reports whether a setting of a topic belongs to tiered storage.
func IsTieringKey(key string) bool {
	return strings.HasPrefix(key, "remote.") || strings.HasPrefix(key, "local.retention.")
}

// AdoptHistories gives a state that has lost commands the histories and the tiering settings that its archive knows. It
// skips the partitions that the state lacks, and those whose history it has ended. It is for the offline tools.
func (s *State) AdoptHistories(topics []ArchivedTopic) {
	if len(topics) == 0 {
		return
	}
	next := *s.image.Load()
	// The histories prove that the cluster had finalized the feature.
	next.Format = max(next.Format, metapb.HistoryFormat)
	next.Features = maps.Clone(next.Features)
	next.Features[BackupVersion] = max(next.Features[BackupVersion], 2)
	next.Archive = new(*next.Archive)
	next.Archive.Histories = copyMap(next.Archive.Histories)
	next.cloneTopics()
	for _, archived := range topics {
		t := next.TopicsByID[archived.ID]
		if t == nil || t.Mirror.IsFed() {
			continue
		}
		t = new(*t)
		t.Partitions = slices.Clone(t.Partitions)
		for i := range int32(len(t.Partitions)) {
			id := ident.TopicPartition{TopicID: t.ID, Partition: i}
			_, hasEnded := next.Archive.EndedHistories[id]
			if h, exists := archived.Histories[i]; exists && !hasEnded {
				next.Archive.Histories[id] = mergeHistories(h, next.Archive.Histories[id])
				// A replica whose records are all in the history shows no leader epoch.
				t.Partitions[i].LeaderEpoch = max(t.Partitions[i].LeaderEpoch, h.EndEpoch)
			}
		}
		if next.HasHistory(t) && !t.IsTiered() {
			t = withTiering(*t, archived.Tiering)
		}
		next.putTopic(t)
	}
	s.image.Store(&next)
}

// mergeHistories combines two states of one history, of which either may be the newer one.
func mergeHistories(h, other History) History {
	if other.UndeletedMS > h.UndeletedMS || (other.UndeletedMS == h.UndeletedMS && other.Start > h.Start) {
		h.Start = other.Start
		h.UndeletedMS = other.UndeletedMS
	}
	if other.End > h.End || (other.End == h.End && h.EndEpoch < 0) {
		h.End = other.End
		h.EndEpoch = other.EndEpoch
	}
	if other.Branches.DescendsFrom(h.Branches) {
		h.Branches = other.Branches
	}
	if h.IsEmpty() {
		h.EndEpoch = -1
	}
	return h
}

// withTiering returns a topic with more settings, and without those that a topic with history cannot have had.
func withTiering(t Topic, tiering map[string]string) *Topic {
	settings := map[string]string{}
	maps.Copy(settings, t.Configs)
	maps.Copy(settings, tiering)
	for key, required := range map[string]string{"cleanup.policy": "delete", "chronik.archive.enable": "true"} {
		if settings[key] != "" {
			settings[key] = required
		}
	}
	t.Configs = settings
	return &t
}
