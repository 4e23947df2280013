package dataloss

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/operation"
	"chronik.dev/chronik/client/groupstate"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/client/trashlist"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
)

// Overdue is what the current settings delete as soon as a hold on deletions ends.
type Overdue struct {
	*RetentionReport
	Settings     map[string][]string `json:"settings,omitempty"`      // by topic: those that delete its records
	Groups       []string            `json:"groups,omitempty"`        // whose committed offsets expire
	Trash        []string            `json:"trash,omitempty"`         // deleted topics that expire
	SavedOffsets []string            `json:"saved_offsets,omitempty"` // groups whose saved offsets expire
}

// AssessOverdue returns what the end of a hold deletes.
func AssessOverdue(s *session.Session) *Overdue {
	report, err := assessRetention(s, everyBroker, nil, 0, func(t kadm.TopicDetail, v values) (tightening, bool) {
		if t.IsInternal {
			return noTightening, true // its compaction removes only the state that a coordinator has replaced
		}
		current, known := v.policy()
		return compare(policy{ms: unlimited, bytes: unlimited}, current), known
	})
	if report == nil {
		report = &RetentionReport{Report: newReport(nil, nil)}
	}
	o := &Overdue{RetentionReport: report, Settings: report.causes}
	o.addUnknown(err)
	o.addUnknown(o.findExpiredGroups(s))
	o.addUnknown(o.findExpiredTrash(s))
	return o
}

func (o *Overdue) addUnknown(err error) {
	if err != nil {
		o.Unknown = append(o.Unknown, err.Error())
	}
}

// findExpiredGroups sets o.Groups.
func (o *Overdue) findExpiredGroups(s *session.Session) error {
	const action = "read the expiry of committed offsets"
	groups, err := groupstate.List(s)
	if err != nil {
		return s.RequestError(action, err)
	}
	for chunk := range slices.Chunk(groups, operation.MaxExpiryQueries) {
		req := kmsg.NewPtrOffsetFetchRequest()
		for _, g := range chunk {
			query := kmsg.NewOffsetFetchRequestGroup()
			query.Group = g.Group
			operation.RequestOffsetExpiry(&query)
			req.Groups = append(req.Groups, query)
		}
		resp, failure := req.RequestWith(s.Ctx, s.Client)
		if failure != nil {
			return s.RequestError(action, failure)
		}
		for _, g := range resp.Groups {
			// A group that is not found was deleted meanwhile, or is a share group, whose offsets do not expire.
			if g.ErrorCode != 0 && g.ErrorCode != kerr.GroupIDNotFound.Code {
				err = s.RequestError(action, kerr.ErrorForCode(g.ErrorCode))
			}
			if left, expires := operation.OffsetExpiry(&g); expires && left == 0 {
				o.Groups = append(o.Groups, g.Group)
			}
		}
	}
	slices.Sort(o.Groups)
	return err
}

// findExpiredTrash sets o.Trash and o.SavedOffsets.
func (o *Overdue) findExpiredTrash(s *session.Session) error {
	trash, err := trashlist.Collect(s, operation.Listing{Groups: true})
	for _, t := range trash.Topics {
		if !t.Restoring && t.LeftMS <= 0 {
			o.Trash = append(o.Trash, t.Topic)
		}
	}
	for _, saved := range trash.Groups {
		if saved.Expires.Before(time.Now()) {
			o.SavedOffsets = append(o.SavedOffsets, saved.Group)
		}
	}
	slices.Sort(o.SavedOffsets)
	o.SavedOffsets = slices.Compact(o.SavedOffsets)
	o.Unknown = append(o.Unknown, trash.Unknown...)
	return err
}

// Lines returns a line for each topic that loses records, and for each other kind of loss.
func (o *Overdue) Lines() (lines []string) {
	for _, t := range o.Topics {
		lines = append(lines, fmt.Sprintf("topic %s: %s %s, by %s%s", t.Topic, o.qualifier(),
			humanize.Count(t.Records, "record"), strings.Join(o.Settings[t.Topic], " and "), o.unreadClause(t)))
	}
	add := func(format, noun string, names []string) {
		if len(names) == 0 {
			return
		}
		list := strings.Join(names[:min(len(names), maxNamed)], ", ")
		if len(names) > maxNamed {
			list += " and others, which -o json lists"
		}
		lines = append(lines, fmt.Sprintf(format, humanize.Count(len(names), noun), advice.Escape(list)))
	}
	add("committed offsets of %s, by offsets.retention.minutes: %s", "group", o.Groups)
	add("%s in the trash, by chronik.undelete.ms: %s", "topic", o.Trash)
	add("saved offsets of %s, by chronik.undelete.ms: %s", "group", o.SavedOffsets)
	if len(o.Unknown) > 0 {
		return append(lines, "an unknown amount of other data"+o.unknownClause())
	}
	if len(lines) == 0 {
		return []string{"no records and no committed offsets now"}
	}
	return lines
}
