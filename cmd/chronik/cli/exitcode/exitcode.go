// Package exitcode maps the errors of all packages to the exit codes of the commands.
package exitcode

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
	"chronik.dev/chronik/broker/config"
	"chronik.dev/chronik/broker/node"
	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/recovery"
	"chronik.dev/chronik/broker/storage/statefile"
	"chronik.dev/chronik/broker/storage/wal"
	"chronik.dev/chronik/broker/storage/wal/writer"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/cluster/quorum"
	"chronik.dev/chronik/repair/executor"
)

// exitTable describes the exit codes for `chronik help exit-codes`.
var exitTable = []struct {
	code    int
	meaning string
}{
	{exit.Clean, "success; no damage found"},
	{exit.Failed, "failure; see the error message"},
	{exit.Usage, "usage error: invalid command, flag or argument"},
	{exit.Corrupt, "corruption found"},
	{
		exit.Torn,
		"only a torn tail was found: an interrupted write that was never acknowledged; the node truncates " +
			"it at its next startup",
	},
	{exit.Running, "a running node has locked the data directory (read-only commands accept --live)"},
	{exit.IO, "I/O error: the device or file system failed to read or write"},
	{exit.Refused, "refused by a safety check"},
	{exit.Stale, "stale plan: its input files have changed"},
	{exit.NoSpace, "out of disk space"},
	{
		exit.Ambiguous,
		"only ambiguous (\"undecided\") damage was found: either an interrupted write, or damage to a " +
			"write that may have been acknowledged",
	},
	{exit.Unreachable, "unreachable: cannot connect to the address"},
	{exit.NotFound, "not found"},
	{exit.Denied, "permission denied, or authentication failed"},
	{exit.Timeout, "timed out"},
	{exit.Version, "unknown format version: written by a newer version of chronik"},
	{exit.Drift, "drift: the cluster differs from the files of 'chronik cluster apply'"},
	{exit.Incomplete, "incomplete: the command has done what it could, and the message counts what is missing"},
}

// exitCauses maps errors to exit codes. An error can wrap several of them. The first match wins, so the order matters.
var exitCauses = []struct {
	cause error
	code  int
}{
	{fs.ErrPermission, exit.Denied}, // first: an unreadable file can also look missing or corrupt
	{archive.ErrNoArchive, exit.NotFound},
	{archive.ErrNoPoint, exit.NotFound},
	{archive.ErrNewerVersion, exit.Version},
	{store.ErrKey, exit.Denied},
	{store.ErrOffline, exit.Denied},
	{store.ErrCorrupt, exit.Corrupt},
	{store.ErrNotFound, exit.Corrupt}, // an object is read only if the archive refers to it
	{recovery.ErrFormat, exit.Version},
	{executor.ErrVersion, exit.Version},
	{quorum.ErrVersion, exit.Version},
	{config.ErrDropsSafeguard, exit.Refused},
	{quorum.ErrRefused, exit.Refused},
	{executor.ErrStale, exit.Stale},
	{executor.ErrRefused, exit.Refused},
	{datadir.ErrRepairInterrupted, exit.Refused},
	{executor.ErrNoSpace, exit.NoSpace},
	{executor.ErrUnknownRepair, exit.NotFound},
	{raftlog.ErrVersion, exit.Version},
	{recovery.ErrUnreadable, exit.IO},
	{recovery.ErrNoWAL, exit.Corrupt},
	{raftlog.ErrMissing, exit.Corrupt},
	{recovery.ErrNoCheckpoint, exit.Corrupt},
	{datadir.ErrNoIdentity, exit.Corrupt},
	{datadir.ErrUnfinishedCopy, exit.Corrupt},
	{writer.ErrNoSpace, exit.NoSpace},
	{restorer.ErrNoRoom, exit.NoSpace},
	{vfs.ErrLocked, exit.Running},
	{syscall.ENOSPC, exit.NoSpace},
	{syscall.EIO, exit.IO},
	{syscall.ECONNREFUSED, exit.Unreachable},
	{fs.ErrNotExist, exit.NotFound},
	{syscall.EROFS, exit.Denied},
	{wal.ErrManifest, exit.Corrupt}, // after the I/O errors, which it may wrap
	{consensus.ErrLogRolledBack, exit.Refused},
	{datadir.ErrOtherNode, exit.Refused},
	{consensus.ErrNoTransport, exit.Refused},
	{datadir.ErrOtherCluster, exit.Refused},
	{datadir.ErrForeign, exit.Refused},
}

// Of maps an error to its exit code. All commands share this mapping.
func Of(err error) int {
	var exitErr *exit.Error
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
		return exit.Version
	case errors.As(err, &raftDamage), errors.As(err, &badStateFile) && badStateFile.Unwrap() == nil:
		return exit.Corrupt
	case errors.As(err, &refusal), errors.As(err, &rejectedRestore), errors.As(err, &ambiguousTime):
		return exit.Refused
	}
	for _, c := range exitCauses {
		if errors.Is(err, c.cause) {
			return c.code
		}
	}
	return exit.Code(err)
}

// Describe returns the list of exit codes and their meanings.
func Describe() string {
	var text strings.Builder
	for _, e := range exitTable {
		fmt.Fprintf(&text, "  %2d  %s\n", e.code, e.meaning)
	}
	return text.String()
}
