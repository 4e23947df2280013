package executor

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/zeebo/xxh3"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/internal/vfs"
	kafkadir "chronik.dev/chronik/walinspect/kafka/logdir"
)

// FileState identifies the content of a file. It has at least one of the hashes.
type FileState struct {
	Size   int64  `json:"size"`
	SHA256 string `json:"sha256,omitempty"`
	XXH3   string `json:"xxh3,omitempty"`
	// Zeros is the number of zero bytes at the end of an oversized file. They are neither hashed nor backed up.
	Zeros int64 `json:"zeros,omitempty"`
}

// contentSize returns the number of bytes that the hashes cover.
func (s *FileState) contentSize() int64 { return s.Size - s.Zeros }

// maxRegularFile is the size in bytes above which a file is oversized. No segment is larger.
const maxRegularFile = 2 << 30

// measureFile returns the size of a file, and its FileState.Zeros.
func measureFile(f vfs.File) (size, zeros int64, err error) {
	size, err = f.Size()
	if err == nil && size > maxRegularFile {
		zeros, err = vfs.CountTrailingZeros(f, size)
	}
	return size, zeros, err
}

// largeFile is the size in bytes from which a file is identified by XXH3, because SHA-256 can be slower than the disk.
// A CRC-32C would not do: it is the same for all blocks of one size that end with their own CRC-32C.
const largeFile = 1 << 20

// copyChunk is the size in bytes of the buffers for reading and copying files.
const copyChunk = 256 << 10

// stateHasher computes the FileState of the bytes that are written to it. A hash that is nil is not computed.
type stateHasher struct {
	size   int64
	zeros  int64 // see FileState.Zeros; they are not written
	sha256 hash.Hash
	xxh3   hash.Hash
}

// newStateHasher returns the hasher for a file of a new plan.
func newStateHasher(size int64, alwaysSHA256 bool) *stateHasher {
	h := &stateHasher{}
	if size >= largeFile {
		h.xxh3 = xxh3.New()
	}
	if size < largeFile || alwaysSHA256 {
		h.sha256 = sha256.New()
	}
	return h
}

// newVerifier returns the fastest hasher whose result can be compared with the state.
func (s *FileState) newVerifier() *stateHasher {
	if s.XXH3 != "" {
		return &stateHasher{xxh3: xxh3.New()}
	}
	return &stateHasher{sha256: sha256.New()}
}

// matches compares the state with the result of its verifier.
func (s *FileState) matches(got *FileState) bool {
	if got.Size != s.Size || got.XXH3 != s.XXH3 {
		return false
	}
	// The SHA-256 counts only for a state that has no XXH3.
	return s.XXH3 != "" || got.SHA256 == s.SHA256
}

func (s *FileState) String() string {
	if s.XXH3 != "" {
		return fmt.Sprintf("%d bytes with XXH3 %s", s.Size, s.XXH3)
	}
	return fmt.Sprintf("%d bytes with SHA-256 %s", s.Size, s.SHA256)
}

// Write implements io.Writer. It never fails.
func (h *stateHasher) Write(p []byte) (int, error) {
	h.size += int64(len(p))
	if h.sha256 != nil {
		h.sha256.Write(p)
	}
	if h.xxh3 != nil {
		h.xxh3.Write(p)
	}
	return len(p), nil
}

func (h *stateHasher) state() *FileState {
	s := &FileState{Size: h.size + h.zeros, Zeros: h.zeros}
	if h.sha256 != nil {
		s.SHA256 = hex.EncodeToString(h.sha256.Sum(nil))
	}
	if h.xxh3 != nil {
		s.XXH3 = hex.EncodeToString(h.xxh3.Sum(nil))
	}
	return s
}

// HashFile returns the state of a file for a new plan.
func HashFile(fsys vfs.FS, name string, alwaysSHA256 bool) (*FileState, error) {
	return readState(fsys, name, func(size int64) *stateHasher { return newStateHasher(size, alwaysSHA256) })
}

// hashFileLike returns the state of a file in the form that want.matches takes.
func hashFileLike(fsys vfs.FS, name string, want *FileState) (*FileState, error) {
	return readState(fsys, name, func(int64) *stateHasher { return want.newVerifier() })
}

func readState(fsys vfs.FS, name string, newHasher func(size int64) *stateHasher) (*FileState, error) {
	f, err := fsys.OpenFile(name, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, zeros, err := measureFile(f)
	if err != nil {
		return nil, err
	}
	h := newHasher(size)
	h.zeros = zeros
	content := io.NewSectionReader(f, 0, size-zeros)
	if _, err := io.CopyBuffer(h, content, make([]byte, min(size+1, copyChunk))); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return h.state(), nil
}

// WithProgress returns a view of a file system for reading, which reports the bytes read so far to progress. It
// returns fsys itself if progress is nil. total is an estimate, or 0 if there is none.
func WithProgress(fsys vfs.FS, total int64, progress func(done, total int64)) vfs.FS {
	if progress == nil {
		return fsys
	}
	var done atomic.Int64
	return vfs.ReadOnly(fsys, func(n int) { progress(done.Add(int64(n)), total) })
}

// readInput returns the current state of the file or directory that in names. It calls hash for a file.
func readInput(fsys vfs.FS, dir string, in Input, hash func(path string) (*FileState, error)) (Input, error) {
	name := filepath.Join(dir, filepath.FromSlash(in.Name))
	info, err := fsys.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return Input{Name: in.Name, Absent: true}, nil
	}
	if err != nil {
		return in, err
	}
	if !info.IsDir() {
		state, err := hash(name)
		if err != nil {
			return in, err
		}
		return fileInput(in.Name, state), nil
	}
	infos, err := fsys.ReadDir(name)
	if err != nil {
		return in, err
	}
	h := sha256.New()
	for _, child := range infos {
		// What applying a plan creates must not make the plan stale.
		own := []string{
			datadir.RepairsDir, datadir.UnfinishedDir, kafkadir.LockFile, datadir.RecoveryKeyFile, datadir.AdminKeyFile,
		}
		if in.Name != "." || !slices.Contains(own, child.Name()) {
			fmt.Fprintln(h, child.Name())
		}
	}
	return Input{Name: in.Name, Dir: true, SHA256: hex.EncodeToString(h.Sum(nil))}, nil
}
