package partitions

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chronik.dev/chronik/bench/internal/rig"
)

// emptyCluster prints the memory of idle nodes that have no topics.
func (m *benchmark) emptyCluster(context.Context) error {
	time.Sleep(5 * time.Second)
	printRow("idle nodes without topics", "%s", m.used())
	return nil
}

// manyTopics compares a CreateTopics request for 100 topics with one for a single topic. Each topic has one partition.
func (m *benchmark) manyTopics(ctx context.Context) error {
	const rounds, singles, many = 7, 5, 100
	var created []string
	create := func(count int) (milliseconds float64, err error) {
		first := len(created)
		for range count {
			created = append(created, fmt.Sprint("small-", len(created)))
		}
		// The other nodes open their replicas after the previous response, and must not slow this request down.
		time.Sleep(200 * time.Millisecond)
		began := time.Now()
		results, err := m.admin.CreateTopics(ctx, 1, 3, nil, created[first:]...)
		return time.Since(began).Seconds() * 1000, errors.Join(err, results.Error())
	}
	var ones, ratios []float64
	for range rounds {
		var times []float64
		for range singles {
			took, err := create(1)
			if err != nil {
				return err
			}
			times = append(times, took)
		}
		took, err := create(many)
		if err != nil {
			return err
		}
		time.Sleep(time.Second) // the nodes create the remaining files
		ones, ratios = append(ones, rig.Median(times)), append(ratios, took/rig.Median(times))
	}
	printRow("100 topics in one request", "%.1fx %s of one topic, which takes %.1f ms", rig.Median(ratios),
		rig.Spread(ratios), rig.Median(ones))
	results, err := m.admin.DeleteTopics(ctx, created...)
	return errors.Join(err, results.Error())
}
