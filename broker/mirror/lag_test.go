package mirror

import (
	"testing"
	"time"
)

func TestLagIsZeroOnlyWithFreshContact(t *testing.T) {
	var m lagMeter
	m.observe(10, testTime)
	if _, isKnown := m.lag(testTime); isKnown {
		t.Error("the lag is known before the copy has caught up")
	}
	m.advance(10)
	if lag, isKnown := m.lag(testTime.Add(freshContact / 2)); lag != 0 || !isKnown {
		t.Errorf("the lag at the end is %v, known %v", lag, isKnown)
	}
	if lag, _ := m.lag(testTime.Add(time.Minute)); lag != time.Minute {
		t.Errorf("the lag after a minute without contact is %v", lag)
	}
}
