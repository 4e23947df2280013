package store

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Operation is the kind of a request to a store.
type Operation string

// The operations.
const (
	Put    Operation = "PUT"
	Get    Operation = "GET"
	List   Operation = "LIST"
	Delete Operation = "DELETE"
)

// Operations lists the kinds of requests.
var Operations = []Operation{Put, Get, List, Delete}

// Usage is the sum of the requests of one kind.
type Usage struct {
	Requests int64
	Failures int64 // the requests that the store did not answer; a missing object is an answer
	Bytes    int64 // of the successful requests
}

// Counters counts the requests to a store. The zero value is ready to use, and it is safe for concurrent use.
type Counters struct {
	mu    sync.Mutex
	usage map[Operation]Usage
}

// Usage returns the counts of one kind of request.
func (c *Counters) Usage(op Operation) Usage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.usage[op]
}

func (c *Counters) add(op Operation, bytes int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.usage == nil {
		c.usage = map[Operation]Usage{}
	}
	u := c.usage[op]
	u.Requests++
	if err == nil {
		u.Bytes += int64(bytes)
	} else if !IsUnusable(err) && !errors.Is(err, context.Canceled) {
		u.Failures++
	}
	c.usage[op] = u
}

type counted struct {
	store    Store
	counters *Counters
}

// Count returns a store that adds its requests to c.
func Count(s Store, c *Counters) Store {
	if l, ok := s.(*late); ok {
		count := func(s Store) (Store, error) { return Count(s, c), nil }
		return &late{open: func() (Store, error) { return use(l, count) }}
	}
	// Encryption can turn one read into two requests, so the counting goes below it.
	if e, ok := s.(*encrypted); ok {
		wrapped := *e
		wrapped.Store = Count(e.Store, c)
		return &wrapped
	}
	return counted{s, c}
}

func (c counted) Put(ctx context.Context, name string, data []byte) error {
	err := c.store.Put(ctx, name, data)
	c.counters.add(Put, len(data), err)
	return err
}

func (c counted) Get(ctx context.Context, name string, offset, length int64) ([]byte, error) {
	data, err := c.store.Get(ctx, name, offset, length)
	c.counters.add(Get, len(data), err)
	return data, err
}

func (c counted) List(ctx context.Context, dir string) ([]Entry, error) {
	entries, err := c.store.List(ctx, dir)
	c.counters.add(List, 0, err)
	return entries, err
}

func (c counted) Delete(ctx context.Context, name string) error {
	err := c.store.Delete(ctx, name)
	c.counters.add(Delete, 0, err)
	return err
}

// Now counts as a listing, which it is on S3.
func (c counted) Now(ctx context.Context) (time.Time, error) {
	now, err := c.store.Now(ctx)
	c.counters.add(List, 0, err)
	return now, err
}
