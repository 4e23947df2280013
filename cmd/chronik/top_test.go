package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"chronik.dev/chronik/tui/live"
)

// scrapeMetrics returns the value of each series in /metrics.
func scrapeMetrics(t *testing.T, admin string) map[string]float64 {
	t.Helper()
	resp, err := adminClient().Get("http://" + admin + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	body, err := io.ReadAll(resp.Body)
	if err := errors.Join(err, resp.Body.Close()); err != nil {
		t.Fatal(err)
	}
	all := map[string]float64{}
	for _, l := range strings.Split(string(body), "\n") {
		if at := strings.LastIndexByte(l, ' '); at > 0 && l[0] != '#' {
			v, err := strconv.ParseFloat(l[at+1:], 64)
			if err != nil {
				t.Fatal(err)
			}
			all[l[:at]] = v
		}
	}
	return all
}

// scrapeStableMetrics reads /metrics until two consecutive scrapes agree on all of chronik's counters, which means that
// the node has finished the work of the clients that disconnected.
func scrapeStableMetrics(t *testing.T, admin string) map[string]float64 {
	t.Helper()
	for before := scrapeMetrics(t, admin); ; {
		time.Sleep(100 * time.Millisecond)
		now := scrapeMetrics(t, admin)
		same := true
		for name, v := range now {
			if strings.HasPrefix(name, "chronik_") && (strings.Contains(name, "_total") ||
				strings.Contains(name, "_count") || strings.HasPrefix(name, "chronik_kafka_connections")) {
				same = same && before[name] == v
			}
		}
		if same {
			return now
		}
		before = now
	}
}

// TestTopEqualsMetrics checks that `chronik top` shows the same numbers as /metrics, in JSON and as text, on a node
// that has served traffic.
func TestTopEqualsMetrics(t *testing.T) {
	t.Parallel()
	inVirtualTime(t, testTopEqualsMetrics)
}

func testTopEqualsMetrics(t *testing.T) {
	_, kafka, admin := runningNode(t)
	generateTraffic(t, kafka)
	want := scrapeStableMetrics(t, admin)
	if want["chronik_produced_records_total"] != 60 ||
		want[`chronik_consumer_group_lag_records{group="billing",topic="orders"}`] != 23 {
		t.Fatalf("the traffic is not in /metrics: %v", want)
	}
	out := mustRunChronik(t, "top -o json --admin "+admin)
	var document struct {
		Kind string
		Data live.Snapshot
	}
	if err := json.Unmarshal([]byte(out), &document); err != nil || document.Kind != "chronik/top" {
		t.Fatalf("top printed %s (decoding: %v), want a document of kind chronik/top", out, err)
	}
	s := &document.Data
	n := s.Overview.Node
	got := map[string]float64{
		"chronik_produced_records_total":                                     float64(n.Traffic.ProducedRecords),
		"chronik_produced_bytes_total":                                       float64(n.Traffic.ProducedBytes),
		"chronik_fetched_records_total":                                      float64(n.Traffic.FetchedRecords),
		"chronik_fetched_bytes_total":                                        float64(n.Traffic.FetchedBytes),
		"chronik_kafka_connections":                                          float64(n.Connections),
		"chronik_kafka_connections_accepted_total":                           float64(n.ConnectionsTotal),
		"chronik_journal_syncs_total":                                        float64(n.WAL.Syncs),
		"chronik_journal_bytes_total":                                        float64(n.WAL.Bytes),
		"chronik_journal_live_bytes":                                         float64(n.WAL.LiveBytes),
		"chronik_journal_frames_total":                                       float64(n.WAL.Frames),
		"chronik_journal_synced_lsn":                                         float64(n.WAL.SyncedLSN),
		"chronik_journal_sync_duration_seconds_count":                        float64(n.WAL.SyncLatency.Count()),
		"chronik_journal_sync_duration_seconds_sum":                          n.WAL.SyncLatency.Sum,
		"chronik_journal_queue_duration_seconds_count":                       float64(n.WAL.QueueLatency.Count()),
		"chronik_tail_memory_bytes":                                          float64(n.TailBytes),
		"chronik_disk_size_bytes":                                            float64(n.DiskTotal),
		"chronik_node_start_time_seconds":                                    float64(n.StartedAt) / 1000,
		"chronik_recovery_duration_seconds":                                  n.RecoverySeconds,
		"chronik_checkpoints_total":                                          float64(n.Checkpoint.Total),
		"chronik_raft_term":                                                  float64(n.Raft.Term),
		"chronik_raft_commit_index":                                          float64(n.Raft.Commit),
		"chronik_raft_applied_index":                                         float64(n.Raft.Applied),
		"chronik_raft_last_index":                                            float64(n.Raft.LastIndex),
		`chronik_partitions{state="online"}`:                                 float64(s.Overview.Partitions.Online),
		`chronik_partitions{state="stopped"}`:                                float64(s.Overview.Partitions.Offline),
		`chronik_consumer_group_lag_records{group="billing",topic="orders"}`: float64(s.Groups.Items[0].Lag),
		`chronik_consumer_groups{state="` + s.Groups.Items[0].State + `"}`:   float64(s.Overview.Groups.Total),
	}
	for _, r := range n.Requests {
		got[fmt.Sprintf("chronik_kafka_requests_total{api=%q}", r.API)] = float64(r.Count)
		got[fmt.Sprintf("chronik_kafka_request_duration_seconds_count{api=%q}", r.API)] = float64(r.Latency.Count())
		got[fmt.Sprintf("chronik_kafka_request_duration_seconds_sum{api=%q}", r.API)] = r.Latency.Sum
	}
	for _, topic := range s.Topics.Items {
		got[fmt.Sprintf("chronik_topic_produced_records_total{topic=%q}",
			topic.Name)] = float64(topic.Traffic.ProducedRecords)
		got[fmt.Sprintf("chronik_topic_fetched_bytes_total{topic=%q}",
			topic.Name)] = float64(topic.Traffic.FetchedBytes)
	}
	if len(got) < 45 {
		t.Errorf("only %d values were compared", len(got))
	}
	for name, v := range got {
		if w, ok := want[name]; !ok || w != v {
			t.Errorf("%s: top has %v, /metrics has %v (present: %v)", name, v, w, ok)
		}
	}
	checkTopScreens(t, admin, want)
}

// checkTopScreens compares the text screens of top with the metrics.
func checkTopScreens(t *testing.T, admin string, want map[string]float64) {
	t.Helper()
	screen := func(name string) string {
		// Without a terminal, top behaves as with --once.
		out := mustRunChronik(t, "top --admin "+admin+" --screen "+name)
		if strings.ContainsRune(out, 0x1b) {
			t.Errorf("escape codes in a pipe: %q", out)
		}
		return strings.Join(strings.Fields(out), " ")
	}
	overview := screen("overview")
	for _, text := range []string{
		fmt.Sprintf("partitions %.0f online · %.0f offline", want[`chronik_partitions{state="online"}`],
			want[`chronik_partitions{state="stopped"}`]),
		fmt.Sprintf("term %.0f · commit %.0f · applied %.0f", want["chronik_raft_term"],
			want["chronik_raft_commit_index"], want["chronik_raft_applied_index"]),
		fmt.Sprintf("1 in total, lag %.0f records",
			want[`chronik_consumer_group_lag_records{group="billing",topic="orders"}`]),
	} {
		if !strings.Contains(overview, text) {
			t.Errorf("%q is not in %s", text, overview)
		}
	}
	for api, column := range map[string]string{"Produce": "Produce", "Fetch": "Fetch", "Metadata": "Metadata"} {
		if text := fmt.Sprintf(" %s %.0f ", column, want[fmt.Sprintf("chronik_kafka_requests_total{api=%q}",
			api)]); !strings.Contains(screen("node"), text) {
			t.Errorf("%q is not on the node screen", text)
		}
	}
	if text := fmt.Sprintf("durable LSN %.0f ", want["chronik_journal_synced_lsn"]); !strings.Contains(
		screen("recovery"), text) {
		t.Errorf("%q is not on the recovery screen", text)
	}
	if text := fmt.Sprintf(" orders 1 0 %.0f ",
		want[`chronik_log_high_watermark{partition="0",topic="orders"}`]); !strings.Contains(screen("topics"), text) {
		t.Errorf("%q is not on the topics screen", text)
	}
}
