package rig

import (
	"math/rand/v2"
	"testing"
)

// TestPairedRatioCoverage simulates a machine whose speed varies twofold between rounds. About 95 % of the intervals
// must contain the true ratio.
func TestPairedRatioCoverage(t *testing.T) {
	const runs, truth = 4000, 1.3
	random := rand.New(rand.NewPCG(1, 2))
	for _, rounds := range []int{3, 15, 100} {
		covered := 0
		for range runs {
			var a, b []float64
			for range rounds {
				speed := 1 + random.Float64()
				a = append(a, truth*speed*(1+random.NormFloat64()/10))
				b = append(b, speed*(1+random.NormFloat64()/10))
			}
			r := PairedRatio(a, b)
			if r.Low <= truth && truth <= r.High {
				covered++
			}
			if rounds == 100 && (!r.IsWithin(5) || r.IsWithin(1)) {
				t.Fatalf("100 rounds give %v, want an interval of about ±3 %%", r)
			}
		}
		if covered < runs*93/100 || covered > runs*97/100 {
			t.Errorf("%d rounds: %d of %d intervals contain the true ratio", rounds, covered, runs)
		}
	}
}
