//go:build !linux

package output

// OnClosedPipe never calls its argument on this system, where a command notices a closed pipe at its next write.
func OnClosedPipe(func()) {}
