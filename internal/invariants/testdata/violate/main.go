// Command violate breaks an invariant, and tries to recover from the report.
package main

import (
	"errors"

	"chronik.dev/chronik/internal/invariants"
)

func main() {
	defer func() { _ = recover() }()
	invariants.Check(func() error { return errors.New("planted") })
}
