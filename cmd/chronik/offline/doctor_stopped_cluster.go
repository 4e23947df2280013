package offline

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/cmd/chronik/usage"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/repair/clusterdoctor"
	"chronik.dev/chronik/walinspect"
)

// selectsStoppedCluster reports whether the paths of doctor are those of a stopped cluster.
func selectsStoppedCluster(fsys vfs.FS, paths []string) bool {
	if len(paths) != 1 {
		return len(paths) > 1
	}
	return strings.HasSuffix(paths[0], ".json") && isRegularFile(fsys, paths[0])
}

func isRegularFile(fsys vfs.FS, path string) bool {
	info, err := fsys.Stat(path)
	return err == nil && !info.IsDir()
}

// runOnStoppedCluster implements `doctor` for data directories and files of `recover collect`.
func (o *doctorOptions) runOnStoppedCluster(a *output.App, paths []string) error {
	var nodes []*clusterdoctor.Node
	for _, path := range paths {
		some, err := o.examineStopped(a, filepath.Clean(path))
		if errors.Is(err, clusterdoctor.ErrNotNode) {
			return usage.Errorf("%s is %v", path, err)
		}
		if errors.Is(err, vfs.ErrLocked) {
			return exit.Errorf(exit.Running, "a node is running on %s; stop all nodes, or ask the running "+
				"cluster with 'chronik doctor'", path)
		}
		if err != nil {
			return fmt.Errorf("cannot examine %s: %w", path, err)
		}
		nodes = append(nodes, some...)
	}
	d, err := clusterdoctor.Diagnose(a.Host.FS, nodes)
	if err != nil {
		return err
	}
	if err := output.PrintDocument(a, "doctor-stopped-cluster", d, stoppedClusterText); err != nil {
		return err
	}
	return verdictError(d.Verdict)
}

func (o *doctorOptions) examineStopped(a *output.App, path string) ([]*clusterdoctor.Node, error) {
	if isRegularFile(a.Host.FS, path) {
		if o.deep {
			return nil, usage.Errorf("--deep needs the node's directory")
		}
		return clusterdoctor.Load(a.Host.FS, path)
	}
	bar := a.NewProgress()
	defer bar.Clear()
	n, err := clusterdoctor.Examine(walinspect.Options{FS: a.Host.FS, Path: path, Progress: bar.Update},
		levelOf(false, o.deep))
	return []*clusterdoctor.Node{n}, err
}

func stoppedClusterText(d *clusterdoctor.Diagnosis, w io.Writer) error {
	printf(w, "%s\n\n", d.Diagnosis)
	table := &output.Table{To: w, Headers: []string{"NODE", "DIRECTORY", "FILES", "RAFT STATE"}}
	for _, n := range d.Nodes {
		id := "?"
		if n.NodeID != nil {
			id = fmt.Sprint(*n.NodeID)
		}
		files := string(n.Verdict)
		if n.StartsEmpty && len(n.Problems) == 0 {
			files = "none"
		}
		if err := table.Row(id, n.Target, files, n.Raft); err != nil {
			return err
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	fmt.Fprintln(w)
	for _, n := range d.Nodes {
		writeStoppedNode(w, n)
	}
	for _, line := range d.MayLose {
		printLine(w, "may be lost: %s", line)
	}
	if len(d.MayLose) > 0 && slices.ContainsFunc(d.Nodes, func(n *clusterdoctor.Node) bool { return n.HasArchive }) {
		fmt.Fprintln(w, archiveNote)
	}
	for _, note := range d.Notes {
		printLine(w, "%s", note)
	}
	for _, step := range d.Next {
		if err := printf(w, "next: %s\n", step); err != nil {
			return err
		}
	}
	return nil
}

// writeStoppedNode prints what is wrong with one node. It omits advice that assumes the other nodes to be intact.
func writeStoppedNode(w io.Writer, n *clusterdoctor.Node) {
	if n.StartsEmpty && len(n.Problems) == 0 {
		printLine(w, "%s: %s", n.Target, n.Diagnosis.Diagnosis)
	}
	for _, p := range n.Problems {
		switch {
		case p.Code == "notice":
		case p.LeftToPeers:
			printLine(w, "%s: %s: %s", n.Target, p.Code, p.Evidence[0])
		default:
			printLine(w, "%s: %s: %s", n.Target, p.Code, p.Diagnosis)
			printLine(w, "  evidence: %s", p.Evidence[0])
		}
	}
}
