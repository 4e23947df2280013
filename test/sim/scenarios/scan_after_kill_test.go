package scenarios

import (
	"strings"
	"testing"

	"chronik.dev/chronik/test/sim/world"
)

func TestScanCountsRecordsInWAL(t *testing.T) {
	runIncident(t, func(in *incident) {
		m := in.node(1)
		m.Stop()
		m.Start()
		in.AwaitHealthy()
		in.produce("orders", 7)
		in.w.Kill(m)
		got := in.w.Exec(world.Command{Line: "wal scan " + m.DataDir()}).Output()
		if !strings.Contains(got, "27 offsets (7 only in the WAL)") {
			in.w.Errorf("wal scan printed\n%s\nwant 27 offsets, 7 of them only in the WAL", got)
		}
	})
}
