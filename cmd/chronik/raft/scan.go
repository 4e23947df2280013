package raft

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/cmd/chronik/cli/inspect"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/cmd/chronik/cli/usage"
	"chronik.dev/chronik/walinspect"
)

func newRaftScan(a *output.App) *cobra.Command {
	o := &raftOptions{fs: a.Host.FS}
	cmd := &cobra.Command{
		Use:   "scan DIR",
		Short: "List the files of the Raft state with their indexes and terms",
		Long: `List the segments of the Raft log with their ranges of indexes and terms, both copies of the
HardState, and the snapshots. A scan does not check the files against each other;
'chronik raft verify' does.`,
		Example: `  chronik raft scan ./chronik-data
  chronik raft scan -o json ./saved/raft`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			files := &inspect.Options{FS: a.Host.FS, Format: "auto", Live: o.live}
			target, err := files.Open(args[0], nil)
			if err != nil {
				return err
			}
			if target.IsFile() {
				return needsDirectoryError(target)
			}
			scan, err := target.ScanRaft()
			if err != nil {
				return fmt.Errorf("cannot scan %s: %w", args[0], err)
			}
			return output.PrintDocument(a, "raft-scan", scan, func(scan *walinspect.RaftScan, w io.Writer) error {
				return inspect.WriteRaftScan(w, scan, true)
			})
		},
	}
	o.addFlags(cmd)
	return usage.Declare(a, cmd, usage.ReadOnly)
}
