package dial

import (
	"fmt"
	"io"
	"os"
)

// ReadSecret reads a file of at most limit bytes. The file may be a pipe, as in --password-file <(vault read ...).
func ReadSecret(name string, limit int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	// The file was only read.
	defer func() { _ = f.Close() }()
	text, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err == nil && int64(len(text)) > limit {
		return nil, fmt.Errorf("read %s: the file exceeds the limit of %d bytes", name, limit)
	}
	return text, err
}

// IsRegularFile reports whether a file can be read more than once, which a pipe cannot.
func IsRegularFile(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular()
}
