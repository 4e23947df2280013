package kafkatext

import (
	"math"
	"strconv"
	"strings"

	"chronik.dev/chronik/internal/exit"
)

// byteUnits lists the accepted units. FormatRate uses the first one that fits, so binary units come first.
var byteUnits = []struct {
	unit  string
	bytes float64
}{{"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}, {"GB", 1e9}, {"MB", 1e6}, {"KB", 1e3}, {"kB", 1e3}, {"B", 1}}

// ParseRate parses a number with an optional unit. unit is "B/s", "/s" or "%".
func ParseRate(text, unit string) (float64, error) {
	number, multiplier := strings.TrimSuffix(text, "/s"), 1.0
	if unit == "%" {
		number = strings.TrimSuffix(text, "%")
	}
	if unit == "B/s" {
		for _, u := range byteUnits {
			if n, has := strings.CutSuffix(number, u.unit); has {
				number, multiplier = n, u.bytes
				break
			}
		}
	}
	n, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
	if n *= multiplier; err != nil || n <= 0 || math.IsInf(n, 0) || math.IsNaN(n) {
		example := map[string]string{"%": "50%", "/s": "5/s", "B/s": "10MiB/s"}[unit]
		return 0, exit.Usagef("%q is not a positive rate, for example %s", text, example)
	}
	return n, nil
}

// FormatRate formats a rate so that ParseRate returns the same number.
func FormatRate(n float64, unit string) string {
	if unit == "B/s" {
		for _, u := range byteUnits {
			if n >= u.bytes && math.Mod(n, u.bytes) == 0 {
				return strconv.FormatFloat(n/u.bytes, 'f', -1, 64) + u.unit + "/s"
			}
		}
	}
	return strconv.FormatFloat(n, 'f', -1, 64) + unit
}
