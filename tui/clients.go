package tui

import (
	"cmp"
	"slices"
	"strings"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/client/clientlist"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/tui/live"
)

// clientsScreen lists the connected clients and their load.
type clientsScreen struct {
	view
	list *list
	open string // the Name of the client in the detail view, if any
}

func newClientList() *list {
	return &list{columns: []column{
		{title: "CLIENT", sort: "client", text: true, shortensOutliers: true},
		{title: "PRINCIPAL", sort: "principal", text: true, dropOrder: 2},
		{title: "HOST", sort: "host", text: true, dropOrder: 4},
		{title: "TOPICS", text: true, dropOrder: 3},
		{title: "NODES", text: true, dropOrder: 11, cluster: true},
		{title: "CONNS", sort: "connections", dropOrder: 9},
		{title: "REQUESTS", sort: "requests", dropOrder: 7},
		{title: "ERRORS", sort: "errors", dropOrder: 5},
		{title: "IN", sort: "in"},
		{title: "OUT", sort: "out"},
		{title: "LOAD", sort: "load", dropOrder: 8},
		{title: "QUOTA", text: true, dropOrder: 6, optional: true},
		{title: "THROTTLED", sort: "throttled", dropOrder: 1, optional: true},
		{title: "FAILED LOGINS", sort: "failed", dropOrder: 1, optional: true},
		{title: "SOFTWARE", sort: "software", text: true, dropOrder: 10},
	}, sort: 10, descending: true}
}

// activityCell returns a cell for one of the texts of clientlist.DescribeActivity. It is empty if there is nothing.
func activityCell(s style, text string) span {
	switch text {
	case "-":
		return span{}
	case "?":
		return unknownValue
	}
	return styled(s, "%s", text)
}

// Render draws the screen in w cells and h lines.
func (s clientsScreen) Render(w, h int) []line {
	page := s.polls.Last.Clients
	if page == nil {
		return placeholder(s.view)
	}
	if s.open != "" {
		return firstLines(s.drawClient(page.Items, w), h)
	}
	var cells [][]span
	for i := range page.Items {
		c := &page.Items[i]
		requests, errors, in, out, load := noValue, span{noValue, plain}, noValue, noValue, noValue
		if r := c.Rates; r != nil {
			requests, errors.text = perSecond(&r.Requests), perSecond(&r.Errors)
			in, out = byteRate(&r.ProducedBytes), byteRate(&r.FetchedBytes)
			load = byteRate(new(r.ProducedBytes + r.FetchedBytes))
			if r.Errors > 0 {
				errors.style = warn
			}
		}
		t := clientlist.DescribeActivity(c.Activity)
		cells = append(cells, []span{
			styled(plain, "%s", c.Label()), styled(plain, "%s", c.Principal), styled(plain, "%s", c.Host),
			activityCell(plain, t.Topics), {joinIDs(c.Nodes), plain}, {humanize.Thousands(c.Connections), plain},
			{requests, plain}, errors, {in, primary}, {out, secondary}, {load, strong}, activityCell(plain, t.Quotas),
			activityCell(warn, t.Throttled), activityCell(warn, t.FailedLogins), styled(dim, "%s", c.Software),
		})
	}
	s.list.setTotal(page.Total)
	s.list.follow(page.Offset, len(page.Items), func(i int) string { return page.Items[i].Name() })
	title := listTitle("CLIENTS", page.Total, page.All, s.list.filter)
	if c := s.cluster(); c != nil {
		title = partialTitle("CLIENTS", page.Total, page.All, s.list.filter, c.ClientsMissing)
	}
	return append([]line{title}, s.list.drawRows(s.theme, cells, page.Offset, w, h-1)...)
}

// describeRequest returns the API and the resource of an error, such as "Produce orders-2".
func describeRequest(e *adminv1.ClientError) string {
	return strings.TrimSpace(e.API + " " + e.Resource)
}

// drawClient draws the open client with its activity and its errors, the latest first.
func (s clientsScreen) drawClient(all []live.Client, w int) []line {
	at := slices.IndexFunc(all, func(c live.Client) bool { return c.Name() == s.open })
	if at < 0 {
		return []line{nil, {styled(dim, "  No node that responds lists this client any more.")}}
	}
	c := &all[at]
	out := []line{sectionTitle("CLIENT " + sanitize(c.Label()))}
	identity := slices.DeleteFunc([]string{c.Principal, c.Host, c.Software}, func(s string) bool { return s == "" })
	out = append(out, s.wrapItems("identity", w, identity...)...)
	requests := humanize.Thousands(c.Requests) + " since " + s.formatTimestamp(c.FirstSeen)
	out = append(out, s.wrapItems("requests", w, requests, humanize.Thousands(c.Errors)+" failed")...)
	out = append(out, s.drawActivity(c.Activity, w)...)
	errors := slices.SortedStableFunc(slices.Values(c.RecentErrors), func(a, b adminv1.ClientError) int {
		return cmp.Compare(b.Last, a.Last)
	})
	if len(errors) > 0 {
		out = append(out, nil, sectionTitle("ERRORS"))
	}
	for _, e := range errors {
		out = append(out, line{styled(plain, " %s: ", describeRequest(&e)), styled(warn, "%s", e.Error)})
		text := pluralize(int(e.Count), "request") + " since " + s.formatTimestamp(e.Since) + ", last at " +
			s.formatTimestamp(e.Last)
		if e.Message != "" {
			text += ": " + e.Message
		}
		for _, piece := range wrapWords(text, w-4) {
			out = append(out, line{styled(dim, "   %s", piece)})
		}
	}
	return out
}

// drawActivity draws the quotas, failed logins and busiest topics of a client.
func (v view) drawActivity(a *adminv1.ClientActivity, w int) []line {
	if a == nil {
		return v.wrapItems("topics", w, "unknown, like its quotas and failed logins, until all nodes are upgraded")
	}
	t := clientlist.DescribeActivity(a)
	quotas := []string{"none"}
	if len(a.Quotas) > 0 {
		quotas = []string{t.Quotas + " on each node"}
	}
	if a.Throttled > 0 {
		quotas = append(quotas, "throttled "+t.Throttled+" of the time")
	}
	out := v.wrapItems("quota", w, quotas...)
	if a.FailedLogins > 0 {
		logins := []string{
			humanize.Thousands(a.FailedLogins) + " failed", "last at " + v.formatTimestamp(a.LastFailedLogin),
		}
		if a.IsLockedOut {
			logins = append(logins, "locked out")
		}
		out = append(out, v.wrapItems("logins", w, logins...)...)
	}
	var topics []string
	for _, topic := range a.Topics {
		text := topic.Topic
		if topic.ProducedBytes > 0 {
			text += " in " + byteRate(&topic.ProduceRate)
		}
		if topic.FetchedBytes > 0 {
			text += " out " + byteRate(&topic.FetchRate)
		}
		topics = append(topics, text)
	}
	if a.HasMoreTopics {
		topics = append(topics, "and others")
	}
	const maxLines = 6 // leaves room for the errors
	return append(out, v.shortenText(v.wrapItems("topics", w, topics...), maxLines, w)...)
}

// drawTopicClients lists the clients that write a topic, and those that fetch from it, in one line each. It draws
// nothing if the source has no clients.
func (v view) drawTopicClients(topic string, w int) []line {
	page := v.polls.Last.Clients
	if page == nil || condition.IsInternal(topic) {
		return nil
	}
	isComplete := len(page.Items) == page.All && (v.cluster() == nil || len(v.cluster().ClientsMissing) == 0)
	type use struct {
		name string
		rate float64
	}
	var writers, readers []use
	for i := range page.Items {
		c := &page.Items[i]
		isComplete = isComplete && c.Activity != nil && !c.Activity.HasMoreTopics
		t := c.Traffic(topic)
		if t.ProducedBytes > 0 {
			writers = append(writers, use{c.Label(), t.ProduceRate})
		}
		if t.FetchedBytes > 0 {
			readers = append(readers, use{c.Label(), t.FetchRate})
		}
	}
	draw := func(label string, all []use) []line {
		slices.SortStableFunc(all, func(a, b use) int { return cmp.Compare(b.rate, a.rate) })
		var items []string
		for _, u := range all {
			items = append(items, u.name+" ("+byteRate(&u.rate)+")")
		}
		return v.shortenText(v.wrapItems(label, w, completeList(items, isComplete, v.describeNoClient())...), 1, w)
	}
	if len(readers) == 0 {
		return draw("writers", writers) // the line of the groups follows
	}
	return append(draw("writers", writers), draw("fetchers", readers)...)
}

// describeNoClient is the text for an empty list of clients. A node forgets its clients at a restart.
func (v view) describeNoClient() string {
	covered := adminv1.ClientRetention.Seconds()
	if o := v.overview(); o.Node != nil {
		covered = min(covered, float64(o.Time-o.Node.StartedAt)/1000)
	}
	for _, n := range v.polls.Last.Nodes {
		if n.UptimeSeconds == nil {
			return "no client of the nodes that respond"
		}
		covered = min(covered, *n.UptimeSeconds)
	}
	return "no client in the last " + formatDuration(covered)
}
