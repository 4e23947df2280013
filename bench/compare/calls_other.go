//go:build !linux

package compare

import "errors"

type callCounter struct{}

func countCalls([]int) (callCounter, error) { return callCounter{}, errors.ErrUnsupported }

func (callCounter) read() float64 { return 0 }
