package tui

import (
	"math"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/admin"
	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/tui/live"
)

// overview is the first screen. Its sections are ordered by how urgently an operator needs them.
type overview struct {
	view
	unlimited bool // show everything, regardless of height
}

// chartRow is one metric in a section with charts.
type chartRow struct {
	name   string
	now    [2]string // the two current values
	series live.Series
	peak   string
	style  style
}

// drawDiagnostics draws the diagnostics that follow the verdict, as far as they fit in h lines, and counts the rest.
func (o overview) drawDiagnostics(w, h int) []line {
	var out []line
	all := diagnostics(o.history.Last)
	shown := 1
	for i := 1; i < len(all); i++ {
		lines := drawDiagnostic(all[i], w)
		if len(out)+len(lines) > h || (all[i].Next == all[i-1].Next && !o.unlimited) {
			lines = drawDiagnostic(admin.Diagnostic{Level: all[i].Level, Text: all[i].Text}, w)
		}
		if len(out)+len(lines) > h {
			break
		}
		out = append(out, lines...)
		shown++
	}
	if shown < len(all) {
		out = append(out, line{styled(dim, " and %d more; %s prints all", len(all)-shown,
			advice.Command("top").Switch("--once").Quoted())})
	}
	return out
}

// drawState summarizes the partitions, the groups and, on a single node, Raft.
func (o overview) drawState() []line {
	all, n := o.view.overview(), o.node()
	dot := styled(plain, " %s ", o.theme.glyphs().dot)
	count := func(n int, what string, look style) span {
		if n == 0 {
			look = plain
		}
		return styled(look, "%s %s", formatCount(n), what)
	}
	topics := pluralize(all.Topics, "topic")
	if page := o.history.Last.Topics; page != nil && o.cluster() != nil {
		topics = pluralize(page.All, "topic")
	}
	c := o.cluster()
	if c == nil {
		return []line{
			labeledLine("partitions", labelWidth, count(all.Partitions.Online, "online", strong), dot,
				count(all.Partitions.Offline, "offline", bad), dot, styled(plain, "%s", topics)),
			labeledLine("groups", labelWidth, groupSummary(all.Groups, nil)...),
			labeledLine("raft", labelWidth, styled(strong, "%s", roleName(n.Raft.State)), dot,
				styled(plain, "term %s", formatCount(n.Raft.Term)), dot,
				styled(plain, "commit %s", formatCount(n.Raft.Commit)), dot,
				styled(plain, "applied %s", formatCount(n.Raft.Applied))),
		}
	}
	v := c.View
	total := v.Partitions
	if total == 0 { // an older version does not report it
		for i := range v.Nodes {
			total += v.Nodes[i].LeaderCount
		}
		total += v.Offline.Count
	}
	parts := line{count(total, "in "+topics, strong), dot}
	if v.Stale {
		parts = append(parts, styled(warn, "their state is unknown without a quorum"))
	} else {
		parts = append(parts, count(v.Offline.Count, "offline", bad), dot,
			count(v.UnderReplicated.Count, "under-replicated", warn))
	}
	return []line{
		labeledLine("partitions", labelWidth, parts...),
		labeledLine("groups", labelWidth, groupSummary(c.Groups, c.GroupsMissing)...),
	}
}

// drawArchive returns a line about the continuous backup, or nothing if the node has none.
func (o overview) drawArchive() []line {
	r := o.node().Archive
	if r == nil {
		return nil
	}
	look := plain
	if r.Stopped != "" || r.Error != "" || r.NewestWhole() == nil {
		look = warn
	}
	parts := line{styled(look, "%s", r.Summary())}
	if r.Catalog != nil {
		parts = append(parts, styled(plain, " %s %s", o.theme.glyphs().dot, formatBytes(r.Catalog.Bytes)))
	}
	return []line{labeledLine("archive", labelWidth, parts...)}
}

// groupSummary returns the number of groups and their lag. missing lists the nodes whose groups are not counted.
func groupSummary(g admin.GroupCount, missing []int32) line {
	switch {
	case g.Error != "":
		return line{styled(warn, "%s", g.Error)}
	case len(missing) > 0:
		return line{styled(plain, "%s", formatCount(g.Total))}.with(missingNote(missing)...)
	case g.Unknown > 0:
		return line{
			styled(plain, "%s in total, ", formatCount(g.Total)),
			styled(warn, "lag unknown for %s", formatCount(g.Unknown)),
		}
	}
	return line{styled(plain, "%s in total, lag %s records", formatCount(g.Total), formatCount(g.Lag))}
}

const labelWidth = 12

// trafficRows returns the produce and fetch throughput.
func (o overview) trafficRows() []chartRow {
	rate := func(name string, records, bytes func(*admin.Sample) uint64, r style) chartRow {
		s := o.history.ClusterRate(bytes)
		return chartRow{
			name: name,
			now: [2]string{
				withUnit(formatRate(latestValue(o.history.ClusterRate(records))), " rec/s"),
				withUnit(formatBytes(latestValue(s)), "/s"),
			},
			series: s,
			peak:   formatBytes(s.Max()) + "/s",
			style:  r,
		}
	}
	return []chartRow{
		rate("produced",
			func(p *admin.Sample) uint64 { return p.Traffic.ProducedRecords },
			func(p *admin.Sample) uint64 { return p.Traffic.ProducedBytes }, primary),
		rate("fetched",
			func(p *admin.Sample) uint64 { return p.Traffic.FetchedRecords },
			func(p *admin.Sample) uint64 { return p.Traffic.FetchedBytes }, secondary),
	}
}

// withUnit appends the unit to a value, unless the value is unknown.
func withUnit(value, unit string) string {
	if value == noValue {
		return noValue
	}
	return value + unit
}

// latencyRows returns the produce latency and the fsync latency, which is part of it.
func (o overview) latencyRows() []chartRow {
	latencyRow := func(name string, p50, p99 func(*admin.Sample) float64, r style) chartRow {
		slow := o.history.WorstGauge(p99)
		return chartRow{
			name: name,
			now: [2]string{
				o.theme.formatLatency(latestValue(o.history.WorstGauge(p50))),
				o.theme.formatLatency(latestValue(slow)),
			},
			series: slow,
			peak:   o.theme.formatLatency(zeroAsUnknown(slow.Max())),
			style:  r,
		}
	}
	return []chartRow{
		latencyRow("produce",
			func(p *admin.Sample) float64 { return p.ProduceP50 },
			func(p *admin.Sample) float64 { return p.ProduceP99 }, primary),
		latencyRow("fsync",
			func(p *admin.Sample) float64 { return p.SyncP50 },
			func(p *admin.Sample) float64 { return p.SyncP99 }, secondary),
	}
}

func zeroAsUnknown(f float64) float64 {
	if f == 0 {
		return math.NaN()
	}
	return f
}

// drawCharts draws a section of metrics, each with a chart of the given height.
func (o overview) drawCharts(title string, metrics []chartRow, w, height int) []line {
	titles := [2]string{"records", "bytes"}
	note := "last 10 minutes"
	if title == "LATENCY" {
		titles, note = [2]string{"p50", "p99"}, "p99, last 10 minutes"
	}
	if c := o.cluster(); c != nil {
		switch {
		case len(c.Silent) > 0:
			note = "without " + condition.NameNodes(c.Silent)
		case title == "LATENCY":
			note = "worst p99, 10 minutes"
		default:
			note = "all nodes, 10 minutes"
		}
	}
	const name, value, peak = 11, 14, 12
	chart := w - 1 - name - 2*value - 2 - peak
	header := line{span{" ", plain}, styled(heading, "%s", title)}.pad(1 + name)
	header = append(header, alignRight(dim, value, titles[0]), alignRight(dim, value, titles[1]), span{"  ", plain})
	if chart >= 10 {
		header = append(header, line{styled(dim, "%s", note)}.clip(chart, o.theme.glyphs().ellipsis).pad(chart)...)
		header = append(header, alignRight(dim, peak, "peak"))
	}
	out := []line{header}
	for _, f := range metrics {
		rows := make([]string, height)
		if chart >= 10 {
			rows = o.theme.barChart(f.series, chart, height, f.series.Max())
		}
		for i := range height {
			l := line{span{strings.Repeat(" ", 1+name+2*value+2), plain}}
			if i == 0 {
				l = line{span{" ", plain}, styled(plain, "%s", f.name)}.pad(1 + name)
				l = append(l, alignRight(strong, value, f.now[0]), alignRight(strong, value, f.now[1]),
					span{"  ", plain})
			}
			if chart >= 10 {
				l = append(l, span{rows[i], f.style})
				if i == 0 {
					l = append(l, alignRight(dim, peak, f.peak))
				}
			}
			out = append(out, l)
		}
	}
	return out
}

// drawHeadroom draws the resources that can fill up.
func (o overview) drawHeadroom(w int) []line {
	n := o.node()
	bar := max(6, min(24, w-64))
	meterRow := func(name string, share float64, text string) line {
		l := line{span{" ", plain}, styled(plain, "%s", name)}.pad(labelWidth)
		l = append(l, o.theme.meter(share, bar, usageStyle(share))...)
		return append(l, styled(plain, "  %s", text))
	}
	out := []line{sectionTitle("HEADROOM")}
	if o.cluster() != nil {
		out[0] = out[0].with(styled(dim, "  of node %d; n shows the next node", n.NodeID))
	}
	if n.DiskTotal > 0 && n.DiskFree >= 0 {
		text := formatBytes(n.DiskFree) + " free of " + formatBytes(n.DiskTotal)
		if in := o.view.overview().DiskFullIn; in >= 0 && in < 3e8 {
			text += ", full in " + formatDuration(in)
		}
		out = append(out, meterRow("disk", 1-float64(n.DiskFree)/float64(n.DiskTotal), text))
	}
	walText := formatBytes(n.WAL.LiveBytes) + " to replay"
	share := 0.0
	if n.WAL.MaxBytes > 0 {
		share = float64(n.WAL.LiveBytes) / float64(n.WAL.MaxBytes)
		walText += ", limit " + formatBytes(n.WAL.MaxBytes)
	}
	out = append(out, meterRow("WAL", share, walText))
	if n.TailLimit > 0 {
		out = append(out, meterRow("tail cache", float64(n.TailBytes)/float64(n.TailLimit),
			formatBytes(n.TailBytes)+" used of "+formatBytes(n.TailLimit)))
	}
	return out
}

// drawGroups lists the consumer groups with the most lag, in at most h lines.
func (o overview) drawGroups(w, h int) []line {
	page := o.history.Last.Groups
	if page == nil || len(page.Items) == 0 || (o.cluster() == nil && o.view.overview().Groups.Error != "") {
		return nil
	}
	return o.drawTable(titled("GROUPS BY LAG", groupColumns), groupCells(firstRows(page.Items, h)), w)
}

// drawTopics lists the largest topics, in at most h lines.
func (o overview) drawTopics(w, h int) []line {
	page := o.history.Last.Topics
	if page == nil || len(page.Items) == 0 {
		return nil
	}
	return o.drawTable(titled("TOPICS BY SIZE", topicColumns), o.topicCells(firstRows(page.Items, h)), w)
}

// firstRows returns the items that fit in h lines below a header.
func firstRows[T any](items []T, h int) []T { return items[:max(0, min(len(items), h-1))] }

// titled returns the columns of a list for a section of the overview, which cannot be sorted.
func titled(title string, columns []column) []column {
	columns = slices.Clone(columns)
	columns[0].title, columns[0].sort = title, ""
	return columns
}

// drawEvents lists the newest log events.
func (o overview) drawEvents(w int) []line {
	page := o.history.Last.Events
	if page == nil || len(page.Items) == 0 {
		return nil
	}
	out := []line{sectionTitle("EVENTS")}
	if o.cluster() != nil {
		out[0] = out[0].with(styled(dim, "  of node %d", o.node().NodeID))
	}
	for i := range page.Items {
		e := &page.Items[i]
		s, r := statusMarker(levelOf(e.Level))
		if s == "[ok]" {
			s, r = "", plain
		}
		l := line{span{" ", plain}, styled(dim, "%s ", o.formatTimestamp(e.Time))}
		if s != "" {
			l = append(l, span{s + " ", r})
		}
		l = append(l, styled(plain, "%s ", e.Message), styled(dim, "%s", e.Detail))
		out = append(out, l.clip(w, o.theme.glyphs().ellipsis))
	}
	return out
}

// levelOf maps a log level to a diagnostic level.
func levelOf(level string) admin.Level {
	switch level {
	case "ERROR":
		return admin.LevelCritical
	case "WARN":
		return admin.LevelWarning
	}
	return admin.LevelOK
}

// drawDiagnostic draws a diagnostic with its status marker, and the next command below it.
func drawDiagnostic(d admin.Diagnostic, w int) []line {
	s, look := statusMarker(d.Level)
	indent := len(s) + 2
	var out []line
	for i, text := range wrapWords(d.Text, w-indent-1) {
		l := line{span{" ", plain}, span{s, look}}
		if i > 0 {
			l = nil
		}
		body := plain
		if d.Level == admin.LevelCritical {
			body = strong
		}
		out = append(out, append(l.pad(indent+1), styled(body, "%s", text)))
	}
	if d.Next != "" {
		label := "next: "
		for _, text := range wrapCommand(d.Next, w-indent-1-len(label)) {
			out = append(out, append(line{}.pad(indent+1), styled(dim, "%s", label), styled(strong, "%s", text)))
			label = "      "
		}
	}
	return out
}

// wrapCommand breaks a command into lines of w cells. One that fits keeps its spaces.
func wrapCommand(command string, w int) []string {
	if (line{styled(plain, "%s", command)}).width() <= w {
		return []string{command}
	}
	return wrapWords(command, w)
}
