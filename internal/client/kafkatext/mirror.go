package kafkatext

import (
	"fmt"

	"chronik.dev/chronik/broker/operation"
	"chronik.dev/chronik/internal/humanize"
)

// MirrorAge formats an age in milliseconds, with tenths of a second below ten seconds.
func MirrorAge(ms int64) string {
	if ms < 10_000 {
		return fmt.Sprintf("%g s", float64((ms+50)/100)/10)
	}
	return humanize.Duration(float64(ms) / 1000)
}

// MirrorLag formats the lag of a mirror, which is negative if it is unknown.
func MirrorLag(ms int64) string {
	if ms < 0 {
		return "lag unknown"
	}
	return MirrorAge(ms) + " behind"
}

// CopyProgress describes the progress of a mirror's first copy.
func CopyProgress(p operation.CopyProgress) string {
	text := "first copy: " + humanize.Size(p.Bytes)
	if p.TotalBytes > 0 && p.TotalBytes >= p.Bytes {
		text += fmt.Sprintf(" of about %s (%.0f %%)", humanize.Size(p.TotalBytes),
			min(100*float64(p.Bytes)/float64(p.TotalBytes), 99))
	}
	text += fmt.Sprintf(", %s/s, ", humanize.Size(p.BytesPerSecond))
	if p.SecondsLeft < 0 {
		return text + "time left unknown"
	}
	return text + "about " + humanize.Duration(float64(max(p.SecondsLeft, 1))) + " left"
}
