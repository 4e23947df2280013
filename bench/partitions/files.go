package partitions

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"chronik.dev/chronik/test/harness/node"
)

// createFiles measures the file system's share of the creation: a directory and four files for each replica.
func (m *benchmark) createFiles(context.Context) error {
	began := time.Now()
	err := node.InParallel([]string{"files1", "files2", "files3"}, func(name string) error {
		err := os.Mkdir(filepath.Join(m.dir, name), 0o755)
		for i := 0; i < m.partitions && err == nil; i++ {
			dir := filepath.Join(m.dir, name, strconv.Itoa(i))
			write := func(file string, size int) error {
				return os.WriteFile(filepath.Join(dir, file), make([]byte, size), 0o644)
			}
			err = errors.Join(os.Mkdir(dir, 0o755),
				write("metadata", 43), write("log", 0), write("index", 0), write("timeindex", 0))
		}
		return err
	})
	printRow("create as many directories and files without a broker", "%.1f s", time.Since(began).Seconds())
	return err
}
