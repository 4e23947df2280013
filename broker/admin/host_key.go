package admin

import (
	"bytes"
	"crypto/hmac"
	"crypto/rand"
	"net"
	"net/http"
	"net/netip"
	"net/url"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/waitlock"
)

// HostKey admits those on the node's host who can read its data directory. adminv1.KeyProofHeader describes the
// exchange. Each server has a new key, so a proof is of no use after its endpoint has closed.
type HostKey struct {
	fs   vfs.FS
	path string
	key  []byte

	mu          waitlock.Mutex // guards the file and the field below
	isDiscarded bool
}

// NewHostKey returns a key whose file has an absolute path. It does not write the file yet.
func NewHostKey(fsys vfs.FS, path string) *HostKey {
	return &HostKey{fs: fsys, path: path, key: []byte(rand.Text())}
}

// store writes the file unless it has the key.
func (k *HostKey) store() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isDiscarded || k.isStoredLocked() {
		return nil
	}
	// A backup agent in the node's group must be able to read the whole directory.
	return writeKey(k.fs, k.path, k.key, 0)
}

func (k *HostKey) isStoredLocked() bool {
	stored, err := vfs.ReadFile(k.fs, k.path, int64(len(k.key)))
	return err == nil && bytes.Equal(stored, k.key)
}

// discard removes the file, unless it is that of another process.
func (k *HostKey) discard() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.isDiscarded = true
	if k.isStoredLocked() {
		_ = k.fs.Remove(k.path) // the content is worthless now
	}
}

// isProvedBy reports whether a request has the proof for the address at which it has arrived.
func (k *HostKey) isProvedBy(r *http.Request) bool {
	local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return ok && hmac.Equal([]byte(r.Header.Get(adminv1.KeyProofHeader)), []byte(adminv1.CallerProof(k.key, local)))
}

// challenge tells a caller on this host where the key is, if the caller has asked for that or has an outdated proof.
func (k *HostKey) challenge(w http.ResponseWriter, r *http.Request) error {
	local, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if !ok || r.Header.Get(adminv1.KeyProofHeader) == "" {
		return nil
	}
	own, _ := netip.ParseAddrPort(local.String())
	from, _ := netip.ParseAddrPort(r.RemoteAddr)
	if !isLoopback(r) && from.Addr() != own.Addr() {
		return nil
	}
	if err := k.store(); err != nil {
		return err
	}
	w.Header().Set(adminv1.KeyFileHeader, url.QueryEscape(k.path))
	w.Header().Set(adminv1.KeyProofHeader, adminv1.NodeProof(k.key, local))
	return nil
}
