package mirror

import "testing"

func TestEstimateRespectsTheRateLimit(t *testing.T) {
	for limit, want := range map[int64]int64{0: 9, 1_000_000: 9, 100: 90} {
		s := newSituation(t)
		s.add("topic", []string{"t", "mirroring"})
		s.add("partition", []string{"t", "End=10", "Bytes=1000", "HasCaughtUp=false"})
		s.image.Link.Rate, s.report.BytesPerSecond = limit, 1000
		if got := estimateProgress(s.image, []report{s.report}); got == nil || got.SecondsLeft != want {
			t.Errorf("with a limit of %d: %+v, want %d seconds", limit, got, want)
		}
	}
}
