package output

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"

	"chronik.dev/chronik/broker/archive"
	"chronik.dev/chronik/broker/archive/restore"
	"chronik.dev/chronik/broker/archive/restorer"
	"chronik.dev/chronik/broker/archive/store"
	"chronik.dev/chronik/broker/cluster/consensus"
	"chronik.dev/chronik/broker/cluster/raftlog"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair"
	"chronik.dev/chronik/repair/quorum"
)

// The exit codes, which package exit defines.
const (
	ExitClean       = exit.Clean
	ExitFailed      = exit.Failed
	ExitUsage       = exit.Usage
	ExitCorrupt     = exit.Corrupt
	ExitTorn        = exit.Torn
	ExitRunning     = exit.Running
	ExitIO          = exit.IO
	ExitRefused     = exit.Refused
	ExitStale       = exit.Stale
	ExitNoSpace     = exit.NoSpace
	ExitAmbiguous   = exit.Ambiguous
	ExitUnreachable = exit.Unreachable
	ExitNotFound    = exit.NotFound
	ExitDenied      = exit.Denied
	ExitTimeout     = exit.Timeout
	ExitVersion     = exit.Version
)

// exitTable describes the exit codes for `chronik help exit-codes`.
var exitTable = []struct {
	code    int
	meaning string
}{
	{ExitClean, "success; no damage found"},
	{ExitFailed, "failure; see the error message"},
	{ExitUsage, "usage error: invalid command, flag or argument"},
	{ExitCorrupt, "corruption found"},
	{
		ExitTorn,
		"only a torn tail was found: an interrupted write that was never acknowledged; the node truncates " +
			"it at its next startup",
	},
	{ExitRunning, "a running node has locked the data directory (read-only commands accept --live)"},
	{ExitIO, "I/O error: the device or file system failed to read or write"},
	{ExitRefused, "refused by a safety check"},
	{ExitStale, "stale plan: its input files have changed"},
	{ExitNoSpace, "out of disk space"},
	{
		ExitAmbiguous,
		"only ambiguous (\"undecided\") damage was found: either an interrupted write, or damage to a " +
			"write that may have been acknowledged",
	},
	{ExitUnreachable, "unreachable: cannot connect to the address"},
	{ExitNotFound, "not found"},
	{ExitDenied, "permission denied, or authentication failed"},
	{ExitTimeout, "timed out"},
	{ExitVersion, "unknown format version: written by a newer version of chronik"},
}

// ExitError is an error with an exit code.
type ExitError = exit.Error

// Errorf is like fmt.Errorf, but the command exits with the given code.
func Errorf(code int, format string, args ...any) error {
	return exit.Errorf(code, format, args...)
}

// Refusedf returns an error for an action that a safety check rejected.
func Refusedf(format string, args ...any) error {
	return exit.Refusedf(format, args...)
}

// exitCauses maps errors to exit codes. An error can wrap several of them. The first match wins, so the order matters.
var exitCauses = []struct {
	cause error
	code  int
}{
	{fs.ErrPermission, ExitDenied}, // first: an unreadable file can also look missing or corrupt
	{archive.ErrNoArchive, ExitNotFound},
	{archive.ErrNoPoint, ExitNotFound},
	{archive.ErrNewerVersion, ExitVersion},
	{store.ErrKey, ExitDenied},
	{store.ErrOffline, ExitDenied},
	{store.ErrCorrupt, ExitCorrupt},
	{store.ErrNotFound, ExitCorrupt}, // an object is read only if the archive refers to it
	{recovery.ErrFormat, ExitVersion},
	{repair.ErrVersion, ExitVersion},
	{quorum.ErrVersion, ExitVersion},
	{quorum.ErrRefused, ExitRefused},
	{repair.ErrStale, ExitStale},
	{repair.ErrRefused, ExitRefused},
	{datadir.ErrRepairInterrupted, ExitRefused},
	{repair.ErrNoSpace, ExitNoSpace},
	{repair.ErrUnknownRepair, ExitNotFound},
	{raftlog.ErrVersion, ExitVersion},
	{recovery.ErrUnreadable, ExitIO},
	{recovery.ErrNoWAL, ExitCorrupt},
	{raftlog.ErrMissing, ExitCorrupt},
	{recovery.ErrNoCheckpoint, ExitCorrupt},
	{datadir.ErrNoIdentity, ExitCorrupt},
	{writer.ErrNoSpace, ExitNoSpace},
	{restorer.ErrNoRoom, ExitNoSpace},
	{vfs.ErrLocked, ExitRunning},
	{syscall.ENOSPC, ExitNoSpace},
	{syscall.EIO, ExitIO},
	{syscall.ECONNREFUSED, ExitUnreachable},
	{fs.ErrNotExist, ExitNotFound},
	{syscall.EROFS, ExitDenied},
	{wal.ErrManifest, ExitCorrupt}, // after the I/O errors, which it may wrap
	{consensus.ErrLogRolledBack, ExitRefused},
	{datadir.ErrOtherNode, ExitRefused},
	{consensus.ErrNoTransport, ExitRefused},
	{datadir.ErrOtherCluster, ExitRefused},
	{datadir.ErrForeign, ExitRefused},
}

// ExitCode maps an error to its exit code. All commands share this mapping.
func ExitCode(err error) int {
	var exitErr *ExitError
	if errors.As(err, &exitErr) {
		return exitErr.Code
	}
	var versionErr *statefile.VersionError
	var raftDamage *raftlog.DamageError
	var badStateFile *statefile.UnusableError
	var refusal *node.PermanentError
	var rejectedRestore *restore.RejectedError
	var ambiguousTime *archive.AmbiguousTimeError
	switch {
	case errors.As(err, &versionErr):
		return ExitVersion
	case errors.As(err, &raftDamage), errors.As(err, &badStateFile) && badStateFile.Unwrap() == nil:
		return ExitCorrupt
	case errors.As(err, &refusal), errors.As(err, &rejectedRestore), errors.As(err, &ambiguousTime):
		return ExitRefused
	}
	for _, c := range exitCauses {
		if errors.Is(err, c.cause) {
			return c.code
		}
	}
	return exit.Code(err)
}

// ExitCodes returns the list of exit codes and their meanings.
func ExitCodes() string {
	var text strings.Builder
	for _, e := range exitTable {
		fmt.Fprintf(&text, "  %2d  %s\n", e.code, e.meaning)
	}
	return text.String()
}
