package rig

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// AwaitFiles waits until each partition of a topic has its first segment in the log directories. chronik creates most
// of these after its response.
func AwaitFiles(ctx context.Context, topic string, partitions int, logDirs ...string) error {
	for _, dir := range logDirs {
		for p := 0; p < partitions && ctx.Err() == nil; {
			if _, err := os.Stat(filepath.Join(dir, fmt.Sprintf("%s-%d/%020d.log", topic, p, 0))); err == nil {
				p++
			} else {
				time.Sleep(100 * time.Millisecond)
			}
		}
	}
	return ctx.Err()
}
