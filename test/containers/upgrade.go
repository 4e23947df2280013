//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// The states of a pod in checkUpgradeGuard.
const (
	ready    = `{"conditions": [{"type": "Ready", "status": "True"}], ` + runningContainer + `}`
	unready  = `{"conditions": [{"type": "Ready", "status": "False"}], ` + runningContainer + `}`
	crashing = `{"containerStatuses": [{"name": "chronik", "state": {"waiting": {"reason": "CrashLoopBackOff"}}}]}`
	pending  = `{}`
	deleted  = ""

	runningContainer = `"containerStatuses": [{"name": "chronik", "state": {"running": {}}}]`
)

// checkUpgradeGuard checks which upgrades the chart rejects. A copy of the chart gets its pods from a file, in place of
// the Kubernetes API.
func checkUpgradeGuard() error {
	dir, err := os.MkdirTemp("", "chronik-chart")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	installed, err := output("helm", "template", release, chartDir)
	if err != nil {
		return err
	}
	checksum := regexp.MustCompile(`checksum/pod: "?(\w+)`).FindSubmatch(installed)
	if err := os.CopyFS(dir, os.DirFS(chartDir)); err != nil || checksum == nil {
		return fmt.Errorf("copy a chart with the annotation checksum/pod: %v", err)
	}
	const newImage = "image.tag=new"
	for _, c := range []struct {
		pods        [3]string
		change, why string // why is empty if the upgrade is accepted
	}{
		{[3]string{ready, ready, ready}, newImage, ""},
		{[3]string{crashing, ready, ready}, newImage, "events-0 is not ready"},
		{[3]string{ready, deleted, ready}, "settings.a=b", "events-1 is not ready"},
		{[3]string{pending, unready, unready}, "podAnnotations.a=b", "events-0 is not ready"},
		{[3]string{ready, ready, crashing}, newImage, ""},
		{[3]string{crashing, crashing, pending}, newImage, ""},
		{[3]string{crashing, ready, ready}, newImage + ",updateStrategy=OnDelete", ""},
		{[3]string{crashing, ready, ready}, "maintenancePods={0}", ""},
		{[3]string{crashing, ready, ready}, "replicas=5", ""},
	} {
		pods := map[int]json.RawMessage{}
		for ordinal, status := range c.pods {
			if status != deleted {
				pods[ordinal] = fmt.Appendf(nil, `{"metadata": {"annotations": {"checksum/pod": %q}}, "status": %s}`,
					checksum[1], status)
			}
		}
		text, err := json.Marshal(pods)
		if err == nil {
			err = os.WriteFile(filepath.Join(dir, "templates/_livepods.tpl"),
				fmt.Appendf(nil, `{{ define "chronik.livePods" }}{{ %q }}{{ end }}`, text), 0o644)
		}
		if err != nil {
			return err
		}
		_, err = output("helm", "template", release, dir, "--set", c.change)
		if (err == nil) != (c.why == "") || (err != nil && !strings.Contains(err.Error(), c.why)) {
			return fmt.Errorf("an upgrade with %s of the pods %s: got %v, want %q", c.change, text, err, c.why)
		}
	}
	fmt.Println("the chart rejects the upgrades that would stop a second pod")
	return nil
}
