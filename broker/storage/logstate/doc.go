// Package logstate defines the values that describe a partition log, and their encodings: its identity and directory
// name, its configuration, its leader epochs, its State in a Checkpoint, and the payloads of its WAL frames.
//
// The package knows nothing about open logs or segment files, so the offline tools can use it on its own. The formats
// are specified in docs/internals/format/checkpoint.md and docs/internals/format/journal-frames.md.
package logstate
