package store

import "context"

type allocatorKey struct{}

// WithAllocator returns a context in which Get may take the memory for its result from a function. Get calls that
// function in the caller's goroutine, perhaps several times, and does not use the memory after it has returned.
func WithAllocator(ctx context.Context, allocate func(size int) []byte) context.Context {
	return context.WithValue(ctx, allocatorKey{}, allocate)
}

// Allocate returns memory for the result of a Get. Its content is undefined.
func Allocate(ctx context.Context, size int) []byte {
	if allocate, exists := ctx.Value(allocatorKey{}).(func(int) []byte); exists {
		return allocate(size)
	}
	return make([]byte, size)
}
