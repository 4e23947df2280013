package definitions

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"chronik.dev/chronik/broker/config"
)

// throttleKeys belong to a reassignment, which sets and removes them. No file has them, and no plan touches them.
var throttleKeys = []string{
	config.LeaderThrottledReplicas, config.FollowerThrottledReplicas, config.LeaderThrottledRate,
	config.FollowerThrottledRate, config.ThrottleAutoRemove,
}

var keyTypes = sync.OnceValue(func() map[string]config.Type {
	types := map[string]config.Type{}
	for _, k := range slices.Concat(config.BrokerKeys(), config.TopicKeys()) {
		types[k.Name] = k.Type
	}
	return types
})

// canonicalValue returns one spelling for all that mean the same. A broker may report another one than it was given,
// which would otherwise be drift that no run removes.
func canonicalValue(key, value string) string {
	value = strings.TrimSpace(value)
	switch keyTypes()[key] {
	case config.Boolean:
		return strings.ToLower(value)
	case config.Int, config.Short, config.Long:
		if n, err := strconv.ParseInt(value, 10, 64); err == nil {
			return strconv.FormatInt(n, 10)
		}
	case config.Double:
		// Several defaults are the largest double, which has 309 digits without an exponent.
		if n, err := strconv.ParseFloat(value, 64); err == nil && math.Abs(n) >= 1e21 {
			return strconv.FormatFloat(n, 'g', -1, 64)
		} else if err == nil {
			return strconv.FormatFloat(n, 'f', -1, 64)
		}
	case config.List:
		var items []string
		for item := range strings.SplitSeq(value, ",") {
			if item = strings.TrimSpace(item); !slices.Contains(items, item) {
				items = append(items, item)
			}
		}
		return strings.Join(items, ",")
	}
	return value
}

type unit struct {
	name string
	size int64
}

var (
	timeUnits = []unit{{"d", 86_400_000}, {"h", 3_600_000}, {"m", 60_000}, {"s", 1000}}
	sizeUnits = []unit{{"TiB", 1 << 40}, {"GiB", 1 << 30}, {"MiB", 1 << 20}, {"KiB", 1 << 10}}
)

// maxDurationMs is 100 years. A time.Duration, through which a duration is read, ends at 292 years.
const maxDurationMs = 100 * 365 * 86_400_000

// withUnit writes a time or a size with the largest unit that keeps it exact.
func withUnit(key, value string) string {
	n, err := strconv.ParseInt(value, 10, 64)
	var units []unit
	switch {
	case err != nil || n <= 0:
		return value
	case strings.HasSuffix(key, ".ms") && n <= maxDurationMs:
		units = timeUnits
	case strings.HasSuffix(key, ".bytes"):
		units = sizeUnits
	}
	for _, u := range units {
		if n%u.size == 0 {
			return strconv.FormatInt(n/u.size, 10) + u.name
		}
	}
	return value
}
