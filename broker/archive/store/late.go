package store

import (
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"time"
)

// MayOpenLater reports whether Open has failed because a file with a secret is missing or unreadable. Such a file is
// often mounted or rendered after the node has started.
func MayOpenLater(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)
}

// OpenEventually is Open for a node that must serve without its store. If the store may open later, each request tries
// that again, and fails until it has succeeded.
func OpenEventually(rawURL string, o Options) (Store, error) {
	s, err := Open(rawURL, o)
	if MayOpenLater(err) {
		return &late{open: func() (Store, error) { return Open(rawURL, o) }}, nil
	}
	return s, err
}

// late is a store that is opened by its first request that can.
type late struct {
	open   func() (Store, error)
	opened atomic.Pointer[Store]
}

func (l *late) get() (Store, error) {
	if l.opened.Load() == nil {
		s, err := l.open()
		if err != nil {
			return nil, err
		}
		l.opened.CompareAndSwap(nil, &s)
	}
	return *l.opened.Load(), nil
}

// use makes a request to the opened store.
func use[T any](l *late, request func(Store) (T, error)) (result T, _ error) {
	s, err := l.get()
	if err != nil {
		return result, err
	}
	return request(s)
}

func (l *late) Put(ctx context.Context, name string, data []byte) error {
	_, err := use(l, func(s Store) (any, error) { return nil, s.Put(ctx, name, data) })
	return err
}

func (l *late) Get(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	return use(l, func(s Store) ([]byte, error) { return s.Get(ctx, name, offset, length) })
}

func (l *late) List(ctx context.Context, dir string) ([]Entry, error) {
	return use(l, func(s Store) ([]Entry, error) { return s.List(ctx, dir) })
}

func (l *late) Delete(ctx context.Context, name string) error {
	_, err := use(l, func(s Store) (any, error) { return nil, s.Delete(ctx, name) })
	return err
}

func (l *late) Now(ctx context.Context) (time.Time, error) {
	return use(l, func(s Store) (time.Time, error) { return s.Now(ctx) })
}
