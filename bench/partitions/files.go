package partitions

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// awaitFiles waits until every replica has its first segment. chronik creates most of them after its response.
func (m *benchmark) awaitFiles(ctx context.Context) error {
	for _, dir := range m.cluster.LogDirs {
		for i, topic := range m.topics {
			for p := 0; p < m.count(i) && ctx.Err() == nil; {
				if _, err := os.Stat(filepath.Join(dir, fmt.Sprintf("%s-%d/%020d.log", topic, p, 0))); err == nil {
					p++
				} else {
					time.Sleep(100 * time.Millisecond)
				}
			}
		}
	}
	return ctx.Err()
}
