package offline

import (
	"errors"
	"io"
	"slices"

	"chronik.dev/chronik/broker/storage/datadir"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect"
)

// codesBySeverity orders the exit codes of `wal verify`, with the most severe last. A path that could not be checked
// ranks above a torn write, which loses nothing, and below any known damage.
var codesBySeverity = []int{
	exit.Clean, exit.Torn, exit.Running, exit.NotFound, exit.Refused, exit.Failed, exit.Ambiguous, exit.Corrupt,
	exit.Denied, exit.IO, exit.Version,
}

func rankCode(code int) int {
	if rank := slices.Index(codesBySeverity, code); rank >= 0 {
		return rank
	}
	return rankCode(exit.Failed)
}

// targetFinding is a finding in one of several paths.
type targetFinding struct {
	Target string `json:"target"`
	*finding.Finding
}

// targetResult is the outcome for one of several paths.
type targetResult struct {
	Target                   string `json:"target"`
	ExitCode                 int    `json:"exit_code"`
	Error                    string `json:"error,omitempty"` // why the path was not checked completely
	*walinspect.Verification        // nil after an error

	opened *walinspect.Target
}

// severalResults is the summary for several paths.
type severalResults struct {
	ExitCode int            `json:"exit_code"`
	Targets  []targetResult `json:"targets"`

	fs vfs.FS
}

// verifySeveral prints one document for all paths. It continues after a path that cannot be checked.
func (o *walVerifyOptions) verifySeveral(a *output.App, paths []string) error {
	if err := usage.CheckOneOf("--format", o.format, "auto", "chronik", "kafka"); err != nil {
		return err
	}
	p := a.NewPrinter("wal-verify-several", output.Prose[targetFinding, *severalResults]{
		Each: func(f targetFinding, w io.Writer) error {
			printf(w, "%s: ", f.Target)
			return findingText(f.Finding, w)
		},
		End: (*severalResults).writeText,
	})
	all := &severalResults{fs: o.fs}
	for _, path := range paths {
		result := o.verifyOne(a, p, path)
		all.Targets = append(all.Targets, result)
		if rankCode(result.ExitCode) > rankCode(all.ExitCode) {
			all.ExitCode = result.ExitCode
		}
	}
	if err := p.Close(all); err != nil || all.ExitCode == exit.Clean {
		return err
	}
	return &exit.Error{Code: all.ExitCode}
}

func (o *walVerifyOptions) verifyOne(a *output.App, p *output.Printer, path string) targetResult {
	result := targetResult{Target: path}
	err := o.withTarget(a, path, func(target *walinspect.Target, bar *output.Progress) (err error) {
		target.Bitflip = o.bitflip
		result.opened = target
		result.Verification, err = target.Verify(levelOf(o.fast, o.deep), func(f *finding.Finding) error {
			bar.Clear()
			return p.Item(targetFinding{path, f})
		})
		if errors.Is(err, walinspect.ErrNodeStarted) {
			return nodeStartedError(path, "", err)
		}
		return err
	})
	if err != nil {
		return targetResult{Target: path, ExitCode: output.ExitCode(err), Error: err.Error()}
	}
	result.ExitCode = verdictCode(result.Verdict)
	return result
}

func (all *severalResults) writeText(w io.Writer) error {
	var nodes []string
	var next []advice.Step
	clean := 0
	for _, r := range all.Targets {
		if r.Error != "" {
			printLine(w, "%s: not checked: %s", r.Target, r.Error)
			continue
		}
		writeVerification(r.Verification, w)
		if r.Kind == walinspect.DataDir && !r.Live {
			nodes = append(nodes, r.Target)
		}
		if r.ExitCode == exit.Clean {
			clean++
		} else if needsDoctor(r.Verification) {
			next = append(next, r.opened.DoctorCommand())
		}
	}
	// The advice for one member assumes that the others are intact, so the members are diagnosed together.
	if len(next) > 0 && len(nodes) == len(all.Targets) && all.isOneCluster() {
		next = []advice.Step{advice.Command("doctor", nodes)}
	}
	err := printLine(w, "clean: %d of %d", clean, len(all.Targets))
	for _, step := range next {
		err = printf(w, "next: %s\n", step)
	}
	return err
}

// isOneCluster reports whether the data directories are those of different nodes of one cluster.
func (all *severalResults) isOneCluster() bool {
	clusters := map[string]bool{}
	nodes := map[int32]bool{}
	for _, r := range all.Targets {
		info, err := datadir.Inspect(all.fs, r.Target)
		if err != nil {
			continue // doctor reports the damaged identity
		}
		if nodes[info.Identity.NodeID] {
			return false
		}
		nodes[info.Identity.NodeID] = true
		clusters[info.Identity.ClusterID] = true
	}
	return len(clusters) == 1
}
