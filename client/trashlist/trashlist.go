// Package trashlist lists the deletions that a chronik cluster can undo. `chronik undelete` and `chronik top` use it.
package trashlist

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/session"
)

// DeletedTopic is a hidden topic, summed up over the nodes.
type DeletedTopic struct {
	Topic      string    `json:"topic"`
	ID         string    `json:"topic_id"`
	Restoring  bool      `json:"restoring,omitempty"`
	Deleted    time.Time `json:"deleted"` // or when its restore began
	LeftMS     int64     `json:"left_ms"`
	Partitions int       `json:"partitions"`
	Leaderless int       `json:"leaderless_partitions"`
	Bytes      *int64    `json:"bytes"` // of one replica; nil unless the leaders of all partitions responded
	// Stranded counts the partitions with a replica on a node that has been removed.
	Stranded int `json:"stranded_partitions,omitempty"`

	OpenTransactions int `json:"-"`
}

// Inventory holds what can be undeleted.
type Inventory struct {
	Topics []DeletedTopic           `json:"topics"`
	Groups []operation.SavedOffsets `json:"groups"`
	// Unknown has the errors of the nodes that did not respond. Their groups are missing.
	Unknown []string `json:"unknown,omitempty"`
}

// Collect queries all live nodes. It fails only if none responds.
func Collect(s *session.Session, what operation.Listing) (Inventory, error) {
	all := Inventory{Topics: []DeletedTopic{}, Groups: []operation.SavedOffsets{}}
	brokers, err := s.Admin.ListBrokers(s.Ctx)
	if err != nil {
		return all, s.RequestError("list the nodes", err)
	}
	parts, errs := session.OperateOnEach[operation.Deleted](s, "list the trash", brokers.NodeIDs(),
		operation.ListDeleted, what)
	if len(parts) == 0 {
		return all, cmp.Or(append(errs, errors.New("no node is live; run "+s.Quoted("cluster status")))...)
	}
	for _, err := range errs {
		all.Unknown = append(all.Unknown, err.Error())
	}
	totals := map[string]operation.HiddenTopic{}
	for _, part := range parts {
		all.Groups = append(all.Groups, part.Groups...)
		for _, t := range part.Topics {
			if sum, ok := totals[t.ID]; ok {
				t.Led += sum.Led
				t.Bytes += sum.Bytes
				t.LeftMS = min(t.LeftMS, sum.LeftMS)
				t.OpenTransactions += sum.OpenTransactions
			}
			totals[t.ID] = t
		}
	}
	for _, first := range parts[0].Topics {
		t := totals[first.ID]
		d := DeletedTopic{
			Topic: t.Name, ID: t.ID, Restoring: t.Restoring, Deleted: t.Hidden, LeftMS: t.LeftMS,
			Partitions: t.Partitions, Leaderless: t.Leaderless, OpenTransactions: t.OpenTransactions,
			Stranded: t.Stranded,
		}
		if t.Led == t.Partitions {
			d.Bytes = &t.Bytes
		}
		all.Topics = append(all.Topics, d)
	}
	slices.SortFunc(all.Groups, func(x, y operation.SavedOffsets) int {
		return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.ID, y.ID))
	})
	return all, nil
}
