package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/internal/ident"
)

const (
	// Width is the greatest length of a line of Describe.
	Width = 100
	// DefaultLines is the greatest number of lines of Describe.
	DefaultLines = 9
	// AllLines makes DescribeWithin leave nothing out.
	AllLines = math.MaxInt

	maxNamed = 3 // groups or partitions in one sentence
)

const offsetsTopic = "__consumer_offsets"

// internalContents says what the coordinators' topics hold. Their records mean nothing to an operator.
var internalContents = map[string]string{
	offsetsTopic: "committed offsets", "__transaction_state": "transactions", "__share_group_state": "share groups",
}

func isInternal(topic string) bool { return internalContents[topic] != "" }

// Headline returns the total in a few words.
func (l *Loss) Headline() string {
	switch known := l.CountKnown(); {
	case l.Total == 0 && l.describeMissingHistory() != "":
		return "the plan discards nothing, but archived offsets are missing"
	case l.Total == 0:
		return "nothing"
	case l.Total > 0:
		return fmt.Sprintf("%d in total", l.Total)
	case known > 0:
		return "at least " + countRecords(known) + "; the total is unknown"
	}
	return "the total is unknown"
}

func countRecords(n int64) string {
	if n == 1 {
		return "1 record"
	}
	return humanize.Thousands(n) + " records"
}

// Describe returns a table of the topics, and sentences about the rest, in at most DefaultLines lines. They are safe
// for a terminal.
func (l *Loss) Describe() []string { return l.DescribeWithin(DefaultLines) }

// DescribeWithin is Describe with another limit, which must be at least 4. It says what it leaves out.
func (l *Loss) DescribeWithin(limit int) []string {
	var sentences [][]string
	needed := 0
	for _, text := range l.listSentences() {
		sentences = append(sentences, Wrap(text))
		needed += len(sentences[len(sentences)-1])
	}
	lines := l.DescribeTable(max(limit-needed-1, 2))
	for i, sentence := range sentences {
		if len(lines)+needed > limit && len(lines)+len(sentence) >= limit {
			return append(lines, fmt.Sprintf("The JSON output has %s about the loss.",
				humanize.Count(len(sentences)-i, "more statement")))
		}
		lines = append(lines, sentence...)
		needed -= len(sentence)
	}
	return lines
}

// Wrap escapes a sentence for a terminal, and breaks it into lines of at most Width columns. It breaks no word.
func Wrap(text string) []string { return wrapWords(advice.Escape(text), Width) }

// Rewrap breaks the sentences in the lines of Wrap and Describe at another width. It keeps the rows of a table.
func Rewrap(lines []string, width int) (wrapped []string) {
	unwrapped := strings.ReplaceAll(strings.Join(lines, "\n"), "\n"+continuation, " ")
	for line := range strings.Lines(unwrapped) {
		if line = strings.TrimSuffix(line, "\n"); strings.HasPrefix(line, " ") {
			wrapped = append(wrapped, line)
		} else {
			wrapped = append(wrapped, wrapWords(line, width)...)
		}
	}
	return wrapped
}

// continuation begins the further lines of a sentence. The rows of a table begin with a single space.
const continuation = "  "

func wrapWords(text string, width int) []string {
	lines := humanize.Wrap(strings.Fields(text), width, continuation, humanize.CountBytes)
	if lines == nil {
		return []string{""}
	}
	return lines
}

// listSentences returns what the table does not say, the most important first.
func (l *Loss) listSentences() (sentences []string) {
	var unread []string
	for _, name := range l.Unread {
		unread = append(unread, "not read: "+name)
	}
	records := []string{l.describeGone(), l.describeMissingHistory(), l.describeCause(), l.describeForks()}
	state := []string{l.describeAborted(), l.describeInternal()}
	for _, text := range slices.Concat(records, unread, l.Other, l.DescribeGroups(), state) {
		if text != "" {
			sentences = append(sentences, strings.ToUpper(text[:1])+text[1:]+".")
		}
	}
	return sentences
}

func (l *Loss) describeGone() string {
	var names []string
	for _, t := range l.Topics {
		for _, number := range t.Gone {
			if !isInternal(t.Topic) {
				names = append(names, fmt.Sprintf("%s-%d", shorten(nameTopic(t.Topic), Width/2), number))
			}
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "no copy remains in service of " + humanize.FirstFew(names, maxNamed) + ", so any records there are lost"
}

func (l *Loss) describeMissingHistory() string {
	var names []string
	var offsets int64
	for i := range l.Partitions {
		if p := &l.Partitions[i]; len(p.MissingHistory) > 0 {
			names = append(names, fmt.Sprintf("%s-%d", shorten(nameTopic(p.Topic), Width/2), p.Partition))
			offsets += p.MissingHistory.Len()
		}
	}
	if offsets == 0 {
		return ""
	}
	return fmt.Sprintf("the store lacks the archived offsets of %s in %s, which may be lost too; put its objects "+
		"back, or run %s after the recovery", countRecords(offsets), humanize.FirstFew(names, maxNamed),
		advice.Command("archive check").Quoted())
}

// describeForks names the partitions that keep records of which no file shows that they were the committed ones.
func (l *Loss) describeForks() string {
	var names []string
	for i := range l.Partitions {
		if p := &l.Partitions[i]; p.UnknownFrom != nil && *p.UnknownFrom < p.KeptEnd && !isInternal(p.Topic) {
			names = append(names, fmt.Sprintf("%s from offset %d", p.PartitionName, *p.UnknownFrom))
		}
	}
	if len(names) == 0 {
		return ""
	}
	return "consumers may have read other records than the kept ones in " + humanize.FirstFew(names, maxNamed)
}

// describeCause says why records cannot be counted. It names the most frequent cause.
func (l *Loss) describeCause() string {
	counts := map[string]int{}
	for i := range l.Partitions {
		if p := &l.Partitions[i]; p.UnknownFrom != nil && !isInternal(p.Topic) {
			counts[p.Cause]++
		}
	}
	if len(counts) == 0 {
		return ""
	}
	cause := slices.MaxFunc(slices.Sorted(maps.Keys(counts)), func(a, b string) int { return counts[a] - counts[b] })
	if len(counts) > 1 {
		cause = "in most partitions, " + cause
	}
	return "newer records cannot be counted: " + cause
}

// DescribeGroups returns a clause for each way in which the loss affects groups.
func (l *Loss) DescribeGroups() (sentences []string) {
	misses, ahead, stranded := map[string]int64{}, map[string]int64{}, map[string]int64{}
	for i := range l.Partitions {
		p := &l.Partitions[i]
		for _, g := range p.Groups {
			misses[g.Group] += g.Misses
			if g.IsAhead && g.Offset > p.UsedEnd {
				stranded[g.Group] += g.Offset - p.UsedEnd
			} else if g.IsAhead {
				ahead[g.Group] += g.Offset - p.KeptEnd
			}
		}
	}
	add := func(format string, counts map[string]int64) {
		var names []string
		for _, group := range slices.Sorted(maps.Keys(counts)) {
			if n := counts[group]; n > 0 {
				names = append(names, fmt.Sprintf("%s (%s)", shorten(group, Width/2), humanize.Thousands(n)))
			}
		}
		if len(names) > 0 {
			sentences = append(sentences, fmt.Sprintf(format, humanize.FirstFew(names, maxNamed)))
		}
	}
	add("groups that stay past the end, and need a reset: %s", stranded)
	add("groups that had not read lost records: %s", misses)
	add("groups past the kept records, which continue with the next new one: %s", ahead)
	add("groups that read records again: %s", l.Rereads)
	return sentences
}

func (l *Loss) describeAborted() string {
	if len(l.Aborted) == 0 {
		return ""
	}
	var names []string
	producers := map[int64]bool{}
	for _, t := range l.Aborted {
		producers[t.Producer] = true
		names = append(names, fmt.Sprintf("%s-%d", shorten(t.Topic, Width/2), t.Partition))
	}
	return fmt.Sprintf("the plan aborts %s whose result is lost, in %s", humanize.Count(len(producers), "transaction"),
		humanize.FirstFew(slices.Compact(names), maxNamed))
}

func (l *Loss) describeInternal() string {
	var contents []string
	for _, t := range l.Topics {
		content := internalContents[t.Topic]
		if t.Topic == offsetsTopic && len(l.Groups) > 0 {
			content += " (" + shorten(humanize.FirstFew(l.Groups, maxNamed), Width/2) + ")"
		}
		if content != "" {
			contents = append(contents, content)
		}
	}
	if len(contents) == 0 {
		return ""
	}
	return "these may go back or be missing: " + strings.Join(contents, ", ")
}

// row is the sum of the affected partitions of one topic, or of several.
type row struct {
	name                               string
	kept, fromArchive, fromKafka, lost int64
	isOpenEnded                        bool
	newest                             time.Time
}

func (r *row) add(other row) {
	r.kept += other.kept
	r.fromArchive += other.fromArchive
	r.fromKafka += other.fromKafka
	r.lost += other.lost
	r.isOpenEnded = r.isOpenEnded || other.isOpenEnded
	if other.newest.After(r.newest) {
		r.newest = other.newest
	}
}

func (r *row) cells() []string {
	lost, newest := humanize.Thousands(r.lost), "-"
	switch {
	case r.isOpenEnded && r.lost > 0:
		lost = "at least " + lost
	case r.isOpenEnded && r.kept == 0:
		lost = "unknown"
	case r.isOpenEnded:
		lost = "none known"
	}
	if !r.newest.IsZero() {
		newest = r.newest.UTC().Format(time.RFC3339)
	}
	return []string{
		advice.Escape(nameTopic(r.name)), humanize.Thousands(r.kept), humanize.Thousands(r.fromArchive),
		humanize.Thousands(r.fromKafka), lost, newest,
	}
}

// listRows returns at most limit rows, the greatest loss first. The last one may stand for several topics.
func (l *Loss) listRows(limit int) (rows []row) {
	for i := range l.Partitions {
		p := &l.Partitions[i]
		if isInternal(p.Topic) {
			continue
		}
		if n := len(rows); n == 0 || rows[n-1].name != p.Topic {
			rows = append(rows, row{name: p.Topic})
		}
		rows[len(rows)-1].add(row{
			kept: p.Kept, fromArchive: p.FromArchive + p.InHistory, fromKafka: p.FromKafka, lost: p.LostRecords,
			isOpenEnded: p.UnknownFrom != nil, newest: p.NewestKept,
		})
	}
	slices.SortStableFunc(rows, func(a, b row) int {
		return cmp.Or(cmp.Compare(b.lost, a.lost), cmp.Compare(b.fromArchive, a.fromArchive))
	})
	if len(rows) <= limit {
		return rows
	}
	rest := row{name: fmt.Sprintf("(%d more topics)", len(rows)-limit+1)}
	for _, r := range rows[limit-1:] {
		rest.add(r)
	}
	return append(rows[:limit-1], rest)
}

// DescribeTable returns a header and at most maxRows rows. It omits the columns of places that supply nothing.
func (l *Loss) DescribeTable(maxRows int) (lines []string) {
	table := [][]string{{"TOPIC", "KEPT", "FROM THE ARCHIVE", "FROM KAFKA", "LOST", "NEWEST KEPT RECORD"}}
	var total row
	for _, r := range l.listRows(maxRows) {
		table = append(table, r.cells())
		total.add(r)
	}
	if len(table) == 1 {
		return nil
	}
	isShown := []bool{true, true, total.fromArchive > 0, total.fromKafka > 0, true, true}
	widths := make([]int, len(isShown))
	excess := -Width
	for column := range widths {
		for _, cells := range table {
			widths[column] = max(widths[column], len(cells[column]))
		}
		if isShown[column] {
			excess += widths[column] + 2
		}
	}
	widths[0] = max(widths[0]-max(excess, 0), len(table[0][0]))
	for _, cells := range table {
		var line strings.Builder
		for column, cell := range cells {
			if isShown[column] {
				fmt.Fprintf(&line, " %-*s ", widths[column], shorten(cell, widths[column]))
			}
		}
		lines = append(lines, strings.TrimRight(line.String(), " "))
	}
	return lines
}

// nameTopic returns the name by which an operator knows a topic, which may be in the trash.
func nameTopic(stored string) string {
	if name, _, isHidden := strings.Cut(stored, ident.HiddenInfix); isHidden {
		return name + " (deleted)"
	}
	return stored
}

func shorten(text string, width int) string {
	if runes := []rune(text); len(runes) > width {
		return string(runes[:width-3]) + "..."
	}
	return text
}
