package health

import (
	"context"
	"slices"
	"sync"
	"time"

	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/host"
)

// fencedDialTimeout is short, because the host of a fenced node is often down, and the result only refines the advice.
const fencedDialTimeout = 300 * time.Millisecond

// adviseListeningNodes returns a step for each fenced node whose address still accepts connections. The metadata does
// not tell a stopped node from one that hangs, and starting the latter again would fail.
func adviseListeningNodes(
	ctx context.Context, dial host.DialFunc, nodes []NodeStatus, timeout time.Duration,
) []advice.Step {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	steps := make([]advice.Step, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		if n.Role != roleDown || n.Address == "" {
			continue
		}
		wg.Go(func() {
			if conn, err := dial(ctx, "tcp", n.Address); err == nil {
				_ = conn.Close()
				steps[i] = advice.Manual("node %d is fenced, but %s accepts connections, so it may be starting, "+
					"frozen or cut off from the other nodes: check its process and its log first", n.ID, n.Address)
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(steps, advice.Step.IsZero)
}
