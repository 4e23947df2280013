package admin

import (
	"crypto/hmac"
	"crypto/rand"
	"errors"
	"os"
	"syscall"
	"time"

	"chronik.dev/chronik/broker/api/adminv1"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/internal/waitlock"
)

// keyLifetime is how long a key stays in the data directory if no command uses it.
const keyLifetime = time.Minute

// RecoveryKey makes the right to read a node's data directory a credential. The node writes a random key there when it
// is asked to, which only its own user can read. A key serves for one order.
type RecoveryKey struct {
	fs   vfs.FS
	path string

	mu     waitlock.Mutex // guards the fields below
	key    []byte         // nil if there is none
	expiry *time.Timer
}

// NewRecoveryKey returns a key whose file has an absolute path. It removes the file of an earlier process.
func NewRecoveryKey(fsys vfs.FS, path string) *RecoveryKey {
	if exists, _ := vfs.Exists(fsys, path); exists {
		_ = fsys.Remove(path) // issue reports a file that cannot be replaced
	}
	return &RecoveryKey{fs: fsys, path: path}
}

// issue writes a key unless there is one, so that a stranger cannot replace the key that an operator is reading.
func (k *RecoveryKey) issue() adminv1.Challenge {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.key != nil {
		return adminv1.Challenge{KeyFile: k.path}
	}
	key := []byte(rand.Text())
	if err := writeKey(k.fs, k.path, key, vfs.Private); err != nil {
		return adminv1.Challenge{KeyFile: k.path, Error: err.Error(), IsDiskFull: errors.Is(err, syscall.ENOSPC)}
	}
	k.key, k.expiry = key, time.AfterFunc(keyLifetime, k.Discard)
	return adminv1.Challenge{KeyFile: k.path}
}

// writeKey writes a file that other users cannot read. With the flag vfs.Private, the node's group cannot either.
func writeKey(fsys vfs.FS, path string, key []byte, flags int) error {
	// The file is always a new one, because one that exists may be readable by others.
	_ = fsys.Remove(path)
	f, err := fsys.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY|flags)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(key, 0)
	return errors.Join(err, f.Close())
}

// redeem reports whether a proof is valid, and then discards the key.
func (k *RecoveryKey) redeem(proof string, order []byte) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.key == nil || !hmac.Equal([]byte(proof), []byte(adminv1.Proof(k.key, order))) {
		return false
	}
	k.discardLocked()
	return true
}

// Discard makes the present key invalid, and removes its file.
func (k *RecoveryKey) Discard() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.discardLocked()
}

func (k *RecoveryKey) discardLocked() {
	if k.key != nil {
		k.key = nil
		k.expiry.Stop()
		_ = k.fs.Remove(k.path) // the content is worthless now
	}
}
