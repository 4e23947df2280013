//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"chronik.dev/chronik/test/support/harness/node"
)

// useKeys writes the key file of a node from the named keys, which it creates if necessary.
func useKeys(n *node.Node, names ...string) error {
	var keys []byte
	for _, name := range names {
		path := n.Dir + "-" + name + ".key"
		if _, err := os.Stat(path); err != nil {
			if out, err := exec.Command(n.Bin, "archive", "keygen", path).CombinedOutput(); err != nil {
				return fmt.Errorf("create %s: %w: %s", path, err, out)
			}
		}
		key, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		keys = append(keys, key...)
	}
	return os.WriteFile(keyFileOf(n), keys, 0o600)
}

func keyFileOf(n *node.Node) string { return n.Dir + ".key" }

// tierTopic creates a topic on the tiered node, and waits until only the archive has its record.
func (c *cluster) tierTopic(ctx context.Context, name string) error {
	n := c.tiered
	err := errors.Join(
		commandAt(ctx, n, "topic create --set remote.storage.enable=true --set local.retention.ms=1 "+
			"--set segment.ms=1 "+name),
		commandAt(ctx, n, "produce "+name+" value"))
	if err != nil {
		return err
	}
	return c.retry(func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, n.Bin, "topic", "describe", name, "--bootstrap", n.Listen).Output()
		if !strings.Contains(string(out), "only in the archive") {
			return errors.Join(err, fmt.Errorf("the record of %s is still on the disk", name))
		}
		return commandAt(ctx, n, "archive status --wait 12s")
	})
}

// withoutArchive returns the settings with which the tiered node drops its archive on purpose.
func withoutArchive(label string) []string {
	return append([]string{
		"chronik.accept.dropping=backup:" + label, "chronik.admin.token.file=" + os.Getenv(adminTokenVariable),
	}, node.SmallFiles...)
}

// restartTiered kills the tiered node, makes a change, and starts the node again.
func (c *cluster) restartTiered(change func(n *node.Node) error) error {
	if err := errors.Join(c.tiered.Kill(), change(c.tiered)); err != nil {
		return err
	}
	return c.startNode(c.tiered)
}

// rollBackTieredNode puts back a copy of the data directory that lacks one of two tiered topics, which stops the
// archive. The node also gets a new key, for dropOldKey.
func rollBackTieredNode(ctx context.Context, c *cluster) error {
	saved := c.tiered.Dir + "-saved"
	if err := c.tierTopic(ctx, "kept"); err != nil {
		return err
	}
	if err := c.restartTiered(func(n *node.Node) error { return os.CopyFS(saved, os.DirFS(n.Dir)) }); err != nil {
		return err
	}
	if err := c.tierTopic(ctx, "forgotten"); err != nil {
		return err
	}
	// The node would wait for a recovery, unless it has served without its store.
	settings := c.tiered.Settings
	err := c.restartTiered(func(n *node.Node) error {
		n.Settings = withoutArchive("rollback")
		entries, err := os.ReadDir(n.Dir)
		for _, e := range entries {
			err = errors.Join(err, os.RemoveAll(filepath.Join(n.Dir, e.Name())))
		}
		return errors.Join(err, os.CopyFS(n.Dir, os.DirFS(saved)), useKeys(n, "new", "old"))
	})
	if err != nil {
		return err
	}
	return c.restartTiered(func(n *node.Node) error {
		n.Settings = settings
		return nil
	})
}

// takeOverTieredArchive continues the archive, which has the history of the topic that the node has forgotten.
func takeOverTieredArchive(_ context.Context, c *cluster) error {
	return c.retry(func(ctx context.Context) error {
		return errors.Join(commandAt(ctx, c.tiered, "archive take-over --apply"),
			commandAt(ctx, c.tiered, "archive status --wait 10s"))
	})
}

// dropOldKey removes the key of the history packs, once the node needs no manifest with that key any more.
func dropOldKey(_ context.Context, c *cluster) error {
	// Every 60th manifest has the whole catalog, and a node also reads the catalog before the newest one.
	const manifestsNeeded = 62
	countManifests := func() int {
		names, _ := filepath.Glob(filepath.Join(archiveOf(c.tiered), "manifests", "*", "*")) // the pattern is valid
		return len(names)
	}
	wanted := countManifests() + manifestsNeeded
	err := c.retry(func(ctx context.Context) error {
		// The plan flushes the new record to the archive, and then fails because it finds no deleted records.
		err := errors.Join(commandAt(ctx, c.tiered, "produce filler --create value"),
			commandAt(ctx, c.tiered, "undelete records filler"))
		if countManifests() < wanted {
			return errors.Join(errors.New("the archive has too few new manifests"), err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return c.restartTiered(func(n *node.Node) error { return useKeys(n, "new") })
}

func dropArchiveURL(_ context.Context, c *cluster) error {
	return c.restartTiered(func(n *node.Node) error {
		n.Settings = withoutArchive("end")
		return nil
	})
}
