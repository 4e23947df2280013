package compare

import (
	"fmt"

	"chronik.dev/chronik/bench/internal/rig"
	"chronik.dev/chronik/bench/load"
)

// measurement is one turn of one broker. The costs are those of all its nodes.
type measurement struct {
	Broker         string      `json:"broker"`
	Workload       string      `json:"workload"`
	Result         load.Result `json:"result"`
	CPUSeconds     float64     `json:"cpu_s"`
	SystemCalls    float64     `json:"system_calls"`
	WrittenBytes   float64     `json:"written_bytes"`
	StartupSeconds float64     `json:"startup_s,omitempty"`
}

type metric struct {
	name  string
	value func(measurement) float64
}

var (
	recordRate = metric{"records/s", func(m measurement) float64 { return m.Result.RecordsPerSec }}
	byteRate   = metric{"MB/s", func(m measurement) float64 { return m.Result.MBPerSec }}
	median     = metric{"median latency, ms", func(m measurement) float64 { return m.Result.P50 }}
	p99        = metric{"p99 latency, ms", func(m measurement) float64 { return m.Result.P99 }}
	startup    = metric{"startup, s", func(m measurement) float64 { return m.StartupSeconds }}
)

// withCosts adds the costs of a record, which depend less on the machine's neighbours than rates and latencies do.
func withCosts(metrics ...metric) []metric {
	perRecord := func(name string, total func(measurement) float64) metric {
		return metric{name, func(m measurement) float64 { return total(m) / float64(m.Result.Records) }}
	}
	return append(metrics,
		perRecord("CPU µs/record", func(m measurement) float64 { return m.CPUSeconds * 1e6 }),
		perRecord("system calls/record", func(m measurement) float64 { return m.SystemCalls }),
		perRecord("bytes written/record", func(m measurement) float64 { return m.WrittenBytes }))
}

// values returns a metric's value in each round.
func (t *trial) values(m metric) []float64 {
	values := make([]float64, len(t.turns))
	for i, turn := range t.turns {
		values[i] = m.value(turn)
	}
	return values
}

// printRatios prints each broker's means and chronik's ratios to them.
func printRatios(trials []*trial) {
	for _, m := range trials[0].metrics {
		own := trials[0].values(m)
		if rig.Mean(own) == 0 {
			continue // nothing was written, or system calls cannot be counted
		}
		for i, t := range trials {
			values := t.values(m)
			fmt.Printf("  %-21s %-18s %10.2f", m.name, t.broker.name, rig.Mean(values))
			if i > 0 && rig.Mean(values) > 0 {
				fmt.Printf("  %s", rig.PairedRatio(own, values))
			}
			fmt.Println()
		}
	}
}

// printFootprints prints each broker's startup time and memory.
func (c *comparison) printFootprints() error {
	fmt.Println()
	for _, b := range c.brokers {
		if b.kind == minimalBroker {
			continue
		}
		u, err := rig.ReadUsage(b.pids...)
		if err != nil {
			return err
		}
		fmt.Printf("%s: startup on an empty directory %d ms; resident memory idle %.0f MiB, peak %.0f MiB\n",
			b.name, b.startup.Milliseconds(), b.idle.ResidentKiB/1024, u.PeakKiB/1024)
	}
	return nil
}
