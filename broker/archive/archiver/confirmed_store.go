package archiver

import (
	"context"
	"fmt"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/store"
)

// confirmedStore checks that each pack and metadata object has gone to the store that holds the archive. A directory
// accepts writes while its file system is not mounted, and they disappear when it is mounted again. A manifest that
// named such an object would make every later point impossible to restore.
type confirmedStore struct {
	store.Store
	head func() string // the name of the newest manifest
}

// unconfirmedError means that the store lacks the head or the new object after a write. It does not wrap its cause,
// which must not count as damage of the archive, because the next attempt may succeed.
type unconfirmedError struct{ cause error }

func (e *unconfirmedError) Error() string {
	return fmt.Sprintf("after a write, %v; check that the archive's file system is mounted", e.cause)
}

// Put implements store.Store. checkSuccession confirms manifests.
func (s confirmedStore) Put(ctx context.Context, name string, data []byte) error {
	if err := s.Store.Put(ctx, name, data); err != nil {
		return err
	}
	if _, _, isManifest := archive.ParseManifestName(name); isManifest {
		return nil
	}
	// The head is read first. If the file system has come back since the PUT, the second read fails.
	for _, expected := range []string{s.head(), name} {
		if _, err := s.Get(ctx, expected, 0, 1); archive.IsDamage(err) {
			return &unconfirmedError{err}
		} else if err != nil {
			return err
		}
	}
	return nil
}
