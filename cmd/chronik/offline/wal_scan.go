package offline

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/walinspect"
)

func newWalScan(a *output.App) *cobra.Command {
	o := &walOptions{}
	cmd := &cobra.Command{
		Use:   "scan PATH",
		Short: "List the files and what they contain",
		Long: `List every file with its kind, its size, and the range of LSNs or offsets and of timestamps that it
contains. Notes point out spare segments, truncated ranges, orphaned files and unknown files.`,
		Example: `  chronik wal scan ./chronik-data
  chronik wal scan -o ndjson ./chronik-data/wal`,
		Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			return o.withTarget(a, args[0], func(target *walinspect.Target, bar *output.Progress) error {
				p := a.NewPrinter("wal-scan", &output.Tabular[*walinspect.Entry, *walinspect.ScanSummary]{
					Headers: scanHeaders, Row: scanRow, End: scanEnd,
				})
				sum, err := target.Scan(func(e *walinspect.Entry) error { return p.Item(e) })
				if err != nil {
					return fmt.Errorf("cannot scan %s: %w", args[0], err)
				}
				bar.Clear()
				return p.Close(sum)
			})
		},
	}
	o.addFlags(cmd)
	usage.FormatFlag(a, cmd)
	return usage.WithEffect(cmd, usage.ReadOnly)
}

var scanHeaders = []string{"file", "kind", "size", "range", "newest", "note"}

func scanRow(e *walinspect.Entry) []string {
	return []string{e.File, e.Kind, humanize.Size(e.Size), e.Range(), timeText(e.LastTime), e.Note}
}

func scanEnd(sum *walinspect.ScanSummary, w io.Writer) error {
	return printf(w, "%s (%s): %s, %s\n", sum.Target, sum.Kind, output.Pluralize(sum.Files, "file"),
		humanize.Size(sum.Size))
}
