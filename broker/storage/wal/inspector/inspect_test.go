package inspector

import (
	"fmt"
	"sync"
	"testing"

	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/vfs"
)

// BenchmarkInspect reads a WAL of 64 MiB from the page cache.
func BenchmarkInspect(b *testing.B) {
	for _, size := range []int{1 << 10, 64 << 10} {
		b.Run(fmt.Sprintf("%dKiB", size>>10), func(b *testing.B) {
			o := writer.Options{FS: vfs.OS, Dir: b.TempDir() + "/wal", Kind: wal.KindWAL, Buffered: true, Spares: -1}
			l, err := writer.Create(o)
			must(b, err)
			frames := []wal.Frame{testFrame(1, 1, size)}
			var wg sync.WaitGroup
			for range 64 << 20 / size {
				wg.Add(1)
				l.Append(frames, func(error) { wg.Done() })
			}
			wg.Wait()
			must(b, l.Close())
			b.ReportAllocs()
			b.ResetTimer()
			for b.Loop() {
				inv, err := Inspect(inspectOptions(o), nil)
				must(b, err)
				if len(inv.Findings) > 0 {
					b.Fatalf("Inspect of an intact WAL reports %+v, want no finding", inv.Findings)
				}
				b.SetBytes(inv.Bytes)
			}
		})
	}
}
