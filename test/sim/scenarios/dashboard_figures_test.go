package scenarios

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/stats"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/adminapi"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/cmd/chronik/cli/clitest"
	"chronik.dev/chronik/test/sim/world"
	"chronik.dev/chronik/tui"
	"chronik.dev/chronik/tui/live"
	"chronik.dev/chronik/tui/protocol"
)

// These tests compare the figures of the dashboard with what they have done themselves, in virtual time.

const (
	kib         = 1 << 10
	mib         = 1 << 20
	figuresDisk = 1 << 30
)

// figureUnits holds the factors that convert the units of the screens to bytes and seconds.
var figureUnits = map[string]float64{
	"": 1, "B": 1, "KiB": kib, "MiB": mib, "GiB": 1 << 30,
	"µs": 1e-6, "ms": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86400,
}

const (
	termPattern = `([\d,.]+)(?: ([KMG]?i?B|µs|ms|s|min|h|d)\b)?`
	// figurePattern matches a number, a size, a duration in one or two units, or a time of day.
	figurePattern = `(\d\d:\d\d:\d\d|[\d,.]+(?: (?:[KMG]?i?B|µs|ms|s|(?:min|h|d)(?: \d+ (?:s|min|h))?)\b)?)`
)

// parseFigure returns the value of a text that figurePattern has matched.
func parseFigure(text string) (value float64) {
	if at, err := time.Parse(time.TimeOnly, text); err == nil {
		return timeOfDay(at)
	}
	for _, term := range regexp.MustCompile(termPattern).FindAllStringSubmatch(text, -1) {
		number, _ := strconv.ParseFloat(strings.ReplaceAll(term[1], ",", ""), 64) // 0 fails the comparison
		value += number * figureUnits[term[2]]
	}
	return value
}

func timeOfDay(at time.Time) float64 { return float64(3600*at.Hour() + 60*at.Minute() + at.Second()) }

// figure is the range in which a value must be.
type figure struct{ low, high float64 }

func exactly[T int | int32 | int64 | uint64](n T) figure { return figure{float64(n), float64(n)} }

// about allows a relative error.
func about(value, share float64) figure { return figure{value * (1 - share), value * (1 + share)} }

// near allows an absolute error.
func near(value, distance float64) figure { return figure{value - distance, value + distance} }

// clockAt is the time of day of a moment.
func clockAt(moment time.Time) figure { return near(timeOfDay(moment.Local()), 1) }

// ageOf is the time since a moment.
func ageOf(moment time.Time) figure { return near(time.Since(moment).Seconds(), 1) }

// screenText is the text of a screen.
type screenText struct {
	w    *world.World
	text string
}

func (in *incident) printOnce(flags string) screenText {
	in.w.Helper()
	return screenText{in.w, in.MustRun("top --once " + flags)}
}

func (d *dashboard) screenText() screenText { return screenText{d.w, d.expect()} }

// read returns the figures of the first match of a regular expression, in which # stands for a figure and a space for
// any number of spaces.
func (s screenText) read(pattern string) (values []float64) {
	s.w.Helper()
	expression := strings.NewReplacer("#", figurePattern, " ", " +").Replace(pattern)
	match := regexp.MustCompile(expression).FindStringSubmatch(s.text)
	if match == nil {
		s.w.Fatalf("the screen does not match %q:\n%s", pattern, s.text)
	}
	for _, text := range match[1:] {
		values = append(values, parseFigure(text))
	}
	return values
}

// check compares each figure that read returns.
func (s screenText) check(pattern string, want ...figure) screenText {
	s.w.Helper()
	for i, got := range s.read(pattern) {
		if got < want[i].low || got > want[i].high {
			s.w.Errorf("figure %d of %q is %g, want %g to %g:\n%s", i+1, pattern, got, want[i].low, want[i].high,
				s.text)
		}
	}
	return s
}

// checkAbsent checks that a regular expression does not match.
func (s screenText) checkAbsent(pattern string) {
	s.w.Helper()
	if found := regexp.MustCompile(pattern).FindString(s.text); found != "" {
		s.w.Errorf("the screen has %q, and must not match %q:\n%s", found, pattern, s.text)
	}
}

// checkValue compares a value of the JSON output, which must not be null.
func checkValue(w *world.World, name string, got *float64, want figure) {
	w.Helper()
	if got == nil {
		w.Errorf("%s is null, want %g to %g", name, want.low, want.high)
	} else if *got < want.low || *got > want.high {
		w.Errorf("%s is %g, want %g to %g", name, *got, want.low, want.high)
	}
}

// runFigures runs a test on nodes whose disks have a known size. began is when their processes were started.
func runFigures(t *testing.T, size int, test func(in *incident, began time.Time), settings ...string) {
	skipLongTest(t)
	t.Parallel()
	clitest.Run(t, 1, func(w *world.World) {
		w.DiskSize = figuresDisk
		began := time.Now()
		in := newEmptyIncident(w, size, settings...)
		// A node's first interval between samples may be so short that a few orders in it set the scale of a chart.
		time.Sleep(2 * time.Second)
		in.addOrders()
		test(in, began)
	})
}

// openWideDashboard opens the dashboard in a window that has room for all columns.
func (in *incident) openWideDashboard(usesAdmin bool, interval time.Duration) *dashboard {
	config := session.Config{
		Address: in.Bootstrap(), Dialer: &dial.Dialer{Dial: in.w.Host().Dial}, Timeout: time.Minute,
		SoftwareVersion: "test",
	}
	s, err := session.Open(in.w.Context(), config, in.w.ClientOptions()...)
	in.w.Must(err)
	in.w.Cleanup(s.Close)
	d := &dashboard{w: in.w}
	connect := func(*stats.Snapshot) (*session.Session, error) { return s, nil }
	source := &protocol.Source{Address: in.Bootstrap(), Connect: connect}
	if usesAdmin {
		d.nodes = live.NewClusterSource(adminapi.AccessConfig{Dial: in.w.Host().Dial}, in.Addresses(world.AdminPort)...)
		in.w.Cleanup(d.nodes.Close)
		source.Admin = d.nodes
	}
	d.model, err = tui.NewModel(in.w.Context(), tui.Options{Source: source, Theme: tui.Mono, Interval: interval})
	in.w.Must(err)
	d.model.Update(tea.WindowSizeMsg{Width: 130, Height: 60})
	return d.press(" ", " ", " ", " ")
}

// pollAfter polls once after a pause.
func (d *dashboard) pollAfter(pause time.Duration) *dashboard {
	time.Sleep(pause)
	return d.press(" ", " ")
}

// clickStream produces 6 batches of 1 KiB per second to the topic clicks: 1 to partition 0, 2 to partition 1 and 3 to
// partition 2. Each has one record. Two clients read all of them.
type clickStream struct {
	began time.Time
	sent  [3]atomic.Int64 // by partition
}

const clicksPerSecond = 6

// sampled is a rate between two samples, in a unit such as the size of a record. An event at the moment of a sample may
// fall into either interval.
func sampled(events, unit float64) figure { return near(events*unit, 0.55*unit) }

func (in *incident) startClicks() *clickStream {
	in.MustRun("topic create clicks --partitions 3")
	c := &clickStream{began: time.Now()}
	in.keepConsuming("ranking", "clicks")
	reader := in.Client(kgo.ClientID("export"), kgo.ConsumeTopics("clicks"))
	go func() {
		for ctx := in.w.Context(); ctx.Err() == nil && !reader.PollFetches(ctx).IsClientClosed(); {
		}
	}()
	writer := in.Client(kgo.ClientID("web"), kgo.SoftwareNameAndVersion("shop", "1.2"), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	go func() {
		const valueBytes = kib - 70 // the headers of the batch and of the record take the rest
		for i := 0; in.w.Context().Err() == nil; i++ {
			p := []int32{0, 2, 1, 2, 1, 2}[i%clicksPerSecond]
			record := &kgo.Record{Topic: "clicks", Partition: p, Value: make([]byte, valueBytes)}
			writer.TryProduce(in.w.Context(), record, func(_ *kgo.Record, err error) {
				if err == nil {
					c.sent[p].Add(1)
				}
			})
			time.Sleep(time.Second / clicksPerSecond)
		}
	}()
	return c
}

func (c *clickStream) total() float64 {
	return float64(c.sent[0].Load() + c.sent[1].Load() + c.sent[2].Load())
}

// nodeShare is what the metadata assigns to a node.
type nodeShare struct {
	leads, replicas int
	clicks          float64 // records per second in the partitions that it leads
}

// describeShares returns the metadata as a Kafka client sees it, and the share of each node.
func (in *incident) describeShares() (kadm.Metadata, map[int32]*nodeShare) {
	client := in.Client()
	defer client.Close()
	m, err := kadm.NewClient(client).Metadata(in.w.Context())
	in.w.Must(err)
	shares := map[int32]*nodeShare{}
	for _, machine := range in.Machines {
		shares[int32(machine.NodeID)] = &nodeShare{}
	}
	m.Topics.EachPartition(func(p kadm.PartitionDetail) {
		shares[p.Leader].leads++
		for _, id := range p.Replicas {
			shares[id].replicas++
		}
		if p.Topic == "clicks" {
			shares[p.Leader].clicks += float64(p.Partition + 1)
		}
	})
	return m, shares
}

// fsyncDelay lies just above a bound of the WAL's histogram, where an estimate from the buckets alone is worst.
const fsyncDelay = 4200 * time.Microsecond

func TestDashboardFiguresOfSteadyLoad(t *testing.T) {
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			runFigures(t, size, func(in *incident, began time.Time) {
				for _, m := range in.Machines {
					m.SlowDisk(fsyncDelay)
				}
				clicks := in.startClicks()
				time.Sleep(40 * time.Second)
				checkOverviewFigures(in, began)
				checkChartFigures(in, clicks)
				checkTopicFigures(in, clicks)
				checkNodeFigures(in)
				checkClientFigures(in)
				checkProtocolFigures(in, clicks)
			})
		})
	}
}

func checkOverviewFigures(in *incident, began time.Time) {
	_, shares := in.describeShares()
	client := in.Client()
	defer client.Close()
	lags, err := kadm.NewClient(client).Lag(in.w.Context(), "billing")
	in.w.Must(err)
	lag := 0.0
	for _, p := range lags["billing"].Lag.Sorted() {
		if p.Commit.At >= 0 {
			lag += float64(p.Lag)
		}
	}
	s := in.printOnce("")
	s.check(`up # · \S+ # live`, ageOf(began), clockAt(time.Now()))
	// The other group may have one record in flight.
	s.check(`groups # in total, lag # record`, exactly(2), figure{lag, lag + 1})
	free := func(id int32) figure {
		bytes, err := in.node(int(id)).Disk().Free(in.node(int(id)).DataDir())
		in.w.Must(err)
		return near(float64(bytes), mib)
	}
	shown := int32(s.read(`top .*node # `)[0])
	s.check(`disk █░{23} # free of #\n`, free(shown), exactly(figuresDisk))
	s.check(`WAL █░{23} up to .* to replay, limit #`, exactly(2<<30))
	s.check(`tail cache █░{23} .* used of #`, exactly(64*mib))
	document := queryJSON[live.Snapshot](in.w, in.Run("top -o json"))
	if o := document.Overview; o.Topics != 3 || o.Partitions.Online != 8 || o.DiskFullIn != -1 {
		in.w.Errorf("the JSON has %d topics, %d partitions and a disk that is full in %g s, want 3, 8 and -1", o.Topics,
			o.Partitions.Online, o.DiskFullIn)
	}
	if len(in.Machines) == 1 {
		s.check(`Healthy: 8 partitions(?s:.*)partitions 8 online · 0 offline · 3 topics`)
		return
	}
	s.check(`top 3 nodes(?s:.*)3 nodes serve 8 partitions(?s:.*)partitions 8 in 3 topics · 0 offline · 0 under-`)
	for id, share := range shares {
		produced, fetched := sampled(share.clicks, kib), sampled(share.clicks, 2*kib)
		s.check(fmt.Sprintf(`node %d \W*\[ok\] up # \w+ # #/# #/s #/s #`, id), ageOf(began), exactly(share.leads),
			exactly(share.replicas), exactly(share.replicas), produced, fetched, free(id))
		n := &document.Nodes[id-1]
		checkValue(in.w, "produced_bytes_per_second", n.Produced, produced)
		checkValue(in.w, "fetched_bytes_per_second", n.Fetched, fetched)
		checkValue(in.w, "uptime_seconds", n.UptimeSeconds, ageOf(began))
		checkValue(in.w, "disk_free_bytes", new(float64(n.DiskFree)), free(id))
		checkValue(in.w, "leads", new(float64(n.LeaderCount)), exactly(share.leads))
	}
	s.check(fmt.Sprintf(`node %d \* \[ok\] up #`, shown), exactly(int(s.read(`up # ·`)[0])))
	s.checkAbsent(`older bars|without node`)
}

func checkChartFigures(in *incident, clicks *clickStream) {
	s := in.printOnce("--screen charts")
	// The top of the scale may be the first interval, in which the client has also sent what it had queued.
	s.check(`PRODUCED # rec/s #/s\n #/s│`, near(6, 1), near(6*kib, kib), figure{6 * kib, 9 * kib})
	s.check(`FETCHED # rec/s #/s\n`, near(12, 2), near(12*kib, 2*kib))
	fsync := fsyncDelay.Seconds()
	s.check(`FSYNC p99 ~# p50 ~# `, about(fsync, 0.05), about(fsync, 0.05))
	// A request waits for one fsync, and in a cluster also for the network.
	s.check(`LATENCY p99 ~.* p50 ~# `, figure{0.95 * fsync, fsync + 0.004})
	// The 87 bars cover a minute, and those of the top row are the time of the full load.
	bars := regexp.MustCompile(`│ *(\S+)\n`).FindStringSubmatch(s.text)[1]
	seconds := float64(len([]rune(bars))) * 60 / 87
	checkValue(in.w, "the length of the bars", &seconds, near(time.Since(clicks.began).Seconds(), 4))
	s.check(`└-60s └-45s └-30s └-15s now`)
}

func checkTopicFigures(in *incident, clicks *clickStream) {
	metadata, _ := in.describeShares()
	replicas := exactly(len(in.Machines))
	if len(in.Machines) == 1 {
		replicas = exactly(0) // the column OFFLINE is in its place
	}
	s := in.printOnce("--screen topics")
	s.check(`TOPICS 3\n`).check(`clicks 3 # # # #/s #/s`, replicas, near(clicks.total(), 1),
		near(clicks.total()*kib, kib), about(6*kib, 0.03), about(12*kib, 0.03))
	s.check(`orders 3 # 20 .* 0 B/s 0 B/s`, replicas)
	// The group commits all the time, but no client produces to this topic.
	s.check(`__consumer_offsets .*B - 0 B/s`)

	d := in.openWideDashboard(true, 10*time.Second).press("3", "enter")
	for range 4 {
		d.pollAfter(10 * time.Second)
	}
	s = d.screenText()
	s.check(`PRODUCED # rec/s\s+#/s│`, about(6, 0.03), about(6, 0.03)).check(`FETCHED # rec/s`, about(12, 0.05))
	s.check(`0│ █{70,}`) // the 40 seconds have no gaps between the polls
	for _, p := range metadata.Topics["clicks"].Partitions {
		placement := ""
		if len(in.Machines) > 1 {
			placement = fmt.Sprintf(`%d %d,%d,%d [123],[123],[123] `, p.Leader, p.Replicas[0], p.Replicas[1],
				p.Replicas[2])
		}
		sent := float64(clicks.sent[p.Partition].Load())
		s.check(fmt.Sprintf(`%d %s0 # # # # online`, p.Partition, placement), near(sent, 1), near(sent, 1),
			near(sent*kib, kib), exactly(p.LeaderEpoch))
	}
}

func checkNodeFigures(in *incident) {
	s := in.printOnce("--screen node")
	s.check(`REQUESTS since startup\n`).check(`Produce \d+ - ~`).check(`CPU -`)

	metadata, shares := in.describeShares()
	d := in.openWideDashboard(true, 0).press("2")
	s = d.screenText()
	s.check(`NODE 1\n(?s:.*)cluster ` + metadata.Cluster + `\s+kafka ` + in.node(1).Address(world.KafkaPort))
	const counters = `(?s)connections # open · # accepted · # rejected · # malformed.*Produce # `
	before := s.read(counters)
	// One connection stays open, and one is closed by the node.
	for _, request := range []string{"", "\xff\xff\xff\xff"} {
		conn, err := in.w.Host().Dial(in.w.Context(), "tcp", in.node(1).Address(world.KafkaPort))
		in.w.Must(err)
		defer conn.Close()
		_, err = conn.Write([]byte(request))
		in.w.Must(err)
	}
	s = d.pollAfter(4 * time.Second).screenText()
	rate := shares[1].clicks
	s.check(counters, near(before[0]+1, 0), near(before[1]+2, 0), exactly(0), exactly(1), near(before[4]+4*rate, 1))
	s.check(`since the last poll(?s:.*)Produce \d+ #/s ~# `, near(rate, 0.3),
		figure{0.95 * fsyncDelay.Seconds(), fsyncDelay.Seconds() + 0.004})
}

func checkClientFigures(in *incident) {
	// Each request of this client fails, because it asks for an offset after the end.
	const failures = 20
	metadata, _ := in.describeShares()
	client := in.Client(kgo.ClientID("broken"))
	topic := metadata.Topics["clicks"]
	began := time.Now()
	for range failures {
		fetchPastEnd(in.w, client.Broker(int(topic.Partitions[0].Leader)), topic)
		time.Sleep(time.Second)
	}
	d := in.openWideDashboard(true, 0).press("8")
	s := d.screenText()
	// IN includes the headers of the requests.
	s.check(`web .* #/s 0/s #/s 0 B/s #/s shop.1\.2`, about(6, 0.05), figure{6 * kib, 6.4 * kib},
		figure{6 * kib, 6.4 * kib})
	s.check(`export .*/s 0/s 0 B/s #/s #/s`, about(6*kib, 0.03), about(6*kib, 0.03))
	s.check(`broken .* #/s #/s 0 B/s 0 B/s 0 B/s`, figure{0.9, 1.2}, about(1, 0.1))
	s = d.press("/", "broken", "enter", "enter").screenText()
	s.check(`requests # since # · # failed`, figure{failures, failures + 4}, clockAt(began), exactly(failures))
	s.check(`Fetch clicks-0: OFFSET_OUT_OF_RANGE\s+# requests since #, last at #`, exactly(failures), clockAt(began),
		clockAt(began.Add((failures-1)*time.Second)))
	s = d.press("3", "/", "clicks", "enter", "enter").screenText()
	s.check(`writers web \(#/s\)`, about(6*kib, 0.05))
	s.check(`fetchers .*export \(#/s\)`, about(6*kib, 0.05))
}

func fetchPastEnd(w *world.World, leader *kgo.Broker, topic kadm.TopicDetail) {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.FetchOffset = math.MaxInt32
	request := kmsg.NewPtrFetchRequest()
	request.Topics = []kmsg.FetchRequestTopic{
		{Topic: topic.Topic, TopicID: topic.ID, Partitions: []kmsg.FetchRequestTopicPartition{partition}},
	}
	_, err := leader.Request(w.Context(), request)
	w.Must(err)
}

// checkProtocolFigures checks the figures that --no-admin derives from Kafka's protocol.
func checkProtocolFigures(in *incident, clicks *clickStream) {
	_, shares := in.describeShares()
	s := in.printOnce("--no-admin")
	s.check(`partitions 8 in 3 topics · 0 offline · 0 under-replicated`).check(`groups 2 in total`)
	// One poll yields no rate.
	s.check(`PRODUCED -\n`).check(`clicks 3 # # # - online`, exactly(len(in.Machines)), near(clicks.total(), 1),
		near(clicks.total()*kib, kib))
	for id, share := range shares {
		s.check(fmt.Sprintf(`node %d \[ok\] up \w+ # #/# `, id), exactly(share.leads), exactly(share.replicas),
			exactly(share.replicas))
	}
	if p := queryJSON[live.Snapshot](in.w, in.Run("top --no-admin -o json")).Protocol; p.Produced != nil {
		in.w.Errorf("one poll has the rate %g, want null", *p.Produced)
	}
	d := in.openWideDashboard(false, 0)
	for range 6 {
		d.pollAfter(4 * time.Second)
	}
	s = d.screenText()
	s.check(`PRODUCED # rec/s`, about(6, 0.05)).check(`CONSUMED # rec/s`, about(6, 0.05))
	s.check(`clicks 3 .* # rec/s online`, about(6, 0.05)).check(`orders 3 .* 0 rec/s online`)
}
