package offline

import (
	"errors"
	"fmt"
	"io"
	"sort"
	"strings"

	"github.com/spf13/cobra"

	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/humanize"
	"chronik.dev/chronik/walinspect"
)

type walVerifyOptions struct {
	walOptions
	fast, deep bool
	bitflip    bool
}

func newWalVerify(a *output.App) *cobra.Command {
	o := &walVerifyOptions{walOptions: walOptions{fs: a.Host.FS}}
	cmd := &cobra.Command{
		Use:   "verify [PATH...]",
		Short: "Check all files for damage and explain each finding",
		Long: `Read all files under PATH (a data directory, a partition directory, one segment, or a Kafka log
directory) and report every finding: the file and byte position, which partitions and offsets were
stored there, the evidence, and the command to run next. Verification continues after damage.

With several paths, or with a folder that has directories of brokers up to three levels below it,
each is verified, and the exit code is the most severe one.

` + defaultPathHelp + `

Each finding has one of these verdicts:
  torn       an interrupted write that was never acknowledged
  undecided  ambiguous: damage to data that may have been acknowledged
  corrupt    damage to acknowledged data
  io-error   the disk failed to read
  denied     this user has no permission to read the file
  notice     no action is needed

--fast checks only checksums. The default also compares the partition logs with
the checkpoint and the WAL, and reads the small metadata files. --deep also decompresses and decodes
every record, and checks every index against the batches.

Exit codes: 0 clean, 3 corrupt, 4 torn, 5 the node is running, 6 I/O error, 10
undecided, 13 denied, 15 unknown format version.`,
		Example: `  chronik wal verify ./chronik-data
  chronik wal verify node1/data node2/data node3/data
  chronik wal verify --deep -o json ./chronik-data
  chronik wal verify --format kafka /var/lib/kafka/data`,
		Args: cobra.ArbitraryArgs,
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) > 1 {
				return o.verifySeveral(a, args)
			}
			return o.withOptionalTarget(a, args, func(target *walinspect.Target, bar *output.Progress) error {
				target.Bitflip = o.bitflip
				return printFindings(a, "wal-verify", target, levelOf(o.fast, o.deep), bar)
			})
		},
	}
	o.addFlags(cmd)
	cmd.Flags().BoolVar(&o.fast, "fast", false, "check only checksums")
	cmd.Flags().BoolVar(&o.deep, "deep", false, "also decode every record and check every index")
	cmd.Flags().BoolVar(&o.bitflip, "bitflip", false, "report the flipped bit if a single one explains the damage")
	cmd.MarkFlagsMutuallyExclusive("fast", "deep")
	usage.FormatFlag(a, cmd)
	return usage.WithEffect(cmd, usage.ReadOnly)
}

// printFindings verifies a target and prints every finding. The most severe one determines the exit code.
func printFindings(
	a *output.App, kind string, target *walinspect.Target, level walinspect.Level, bar *output.Progress,
) error {
	p := a.NewPrinter(kind, output.Prose[*finding.Finding, *walinspect.Verification]{
		Each: findingText,
		End:  func(s *walinspect.Verification, w io.Writer) error { return verificationText(target, s, w) },
	})
	sum, err := target.Verify(level, func(f *finding.Finding) error {
		bar.Clear()
		return p.Item(f)
	})
	if err != nil && !errors.Is(err, walinspect.ErrNodeStarted) {
		return fmt.Errorf("cannot verify %s: %w", target.Path, err)
	}
	bar.Clear()
	if printErr := p.Close(sum); printErr != nil {
		return printErr
	}
	if err != nil {
		return nodeStartedError(target.Path, "findings after its checkpoint were omitted; ", err)
	}
	return verdictError(sum.Verdict)
}

// verdictCode returns the exit code for a verdict.
func verdictCode(v finding.Verdict) int {
	switch v {
	case finding.Torn:
		return exit.Torn
	case finding.Ambiguous:
		return exit.Ambiguous
	case finding.Corrupt:
		return exit.Corrupt
	case finding.NoAccess:
		return exit.Denied
	case finding.IOError:
		return exit.IO
	case finding.UnknownVersion:
		return exit.Version
	}
	return exit.Clean
}

// findingText writes a finding as a short paragraph, because findings are too wide for a table.
func findingText(f *finding.Finding, w io.Writer) error {
	where := fmt.Sprintf("%s byte %d", f.File, f.Offset)
	if f.Length > 0 {
		where += fmt.Sprintf(", %d bytes", f.Length)
	}
	printf(w, "%s: %s: %s\n", colored(f.Verdict), where, f.Headline())
	if f.Rule != "" {
		printf(w, "  rule:     %s\n", f.Rule)
	}
	if f.Topic != "" {
		holds := f.Topic
		if f.Partition != nil {
			holds += fmt.Sprintf("-%d", *f.Partition)
		}
		if f.FirstOffset != nil && f.LastOffset != nil {
			holds += fmt.Sprintf(" offsets %d-%d", *f.FirstOffset, *f.LastOffset)
		}
		printf(w, "  in:       %s\n", holds)
	}
	if f.LastLSN < f.FirstLSN {
		printf(w, "  LSN:      from %d on\n", f.FirstLSN)
	} else if f.FirstLSN != 0 {
		printf(w, "  LSN:      %d-%d\n", f.FirstLSN, f.LastLSN)
	}
	for _, l := range f.Lost {
		printLine(w, "  %s", describeLost(l.String(), f.Verdict == finding.Torn))
	}
	if f.Incomplete {
		fmt.Fprintln(w, "  lost:     possibly more data that cannot be identified")
	}
	if f.Bitflip != nil {
		printf(w, "  bitflip:  %s\n", f.Bitflip)
	}
	return printf(w, "  evidence: %s\n  next:     %s\n", f.Evidence, f.Next)
}

// describeLost returns the line for something that damage has destroyed. A torn write is no loss.
func describeLost(what string, isTorn bool) string {
	if isTorn {
		return "content:  " + what + ", never acknowledged"
	}
	return "lost:     " + what
}

func verificationText(target *walinspect.Target, s *walinspect.Verification, w io.Writer) error {
	err := writeVerification(s, w)
	if needsDoctor(s) {
		err = printf(w, "next: %s\n", target.DoctorCommand())
	}
	return err
}

func needsDoctor(s *walinspect.Verification) bool {
	return (s.Kind == walinspect.DataDir || s.Kind == walinspect.KafkaDir) && s.Verdict != finding.Clean
}

func writeVerification(s *walinspect.Verification, w io.Writer) error {
	var counts []string
	for v, n := range s.Findings {
		counts = append(counts, fmt.Sprintf("%d %s", n, v))
	}
	sort.Strings(counts)
	if len(counts) == 0 {
		counts = []string{"no findings"}
	}
	printf(w, "%s: %s (%s): %s\n", s.Target, colored(s.Verdict), s.Kind,
		strings.Join(counts, ", "))
	return printf(w, "%s read in %.1f s (%s)%s\n", humanize.Size(s.Bytes), s.Seconds, s.Level, s.Scope())
}
