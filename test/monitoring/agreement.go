//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/test/support/harness/node"
)

// alertKinds maps the alerts that stand for a problem to its kind. The other alerts are about rates and durations,
// which only Prometheus knows.
var alertKinds = map[string]condition.Kind{
	"ChronikNodeDown":                  condition.NodeDown,
	"ChronikNoQuorum":                  condition.NoQuorum,
	"ChronikPeerRejected":              condition.CertificateRejected,
	"ChronikDiskFull":                  condition.DiskIsFull,
	"ChronikNodeSlow":                  condition.NodeDemoted,
	"ChronikDiskSpaceLow":              condition.DiskLow,
	"ChronikFilesDeleted":              condition.FilesDeleted,
	"ChronikClockNotTrusted":           condition.ClockPaused,
	"ChronikAddressDuplicate":          condition.AddressDuplicate,
	"ChronikAddressUnreachable":        condition.AddressUnreachable,
	"ChronikPartitionsOffline":         condition.PartitionsOffline,
	"ChronikPartitionsUnderMinISR":     condition.UnderMinISR,
	"ChronikPartitionsUnderReplicated": condition.UnderReplicated,
	"ChronikReplicaDamaged":            condition.ReplicaOffline,
	"ChronikBatchCorrupt":              condition.BatchCorrupt,
	"ChronikCoordinatorFailed":         condition.CoordinatorFailed,
	"ChronikTopicsUnreplicated":        condition.Unreplicated,
	"ChronikReassignmentStalled":       condition.ReassignmentStalled,
	"ChronikBudgetFull":                condition.BudgetFull,
	"ChronikRecoveryShortfall":         condition.RecoveryShortfall,
	"ChronikPossibleLoss":              condition.PossibleLoss,
	"ChronikDeletionOnHold":            condition.DeletionOnHold,
	"ChronikRetentionBlocked":          condition.RetentionBlocked,
	"ChronikShareGroupDiscarding":      condition.ShareDiscarding,
	"ChronikClientLockedOut":           condition.ClientLockedOut,
	"ChronikArchiveFailing":            condition.ArchiveFailing,
	"ChronikArchiveStopped":            condition.ArchiveStopped,
	"ChronikArchiveDamaged":            condition.ArchiveDamaged,
	"ChronikHistoryUnreadable":         condition.HistoryUnreadable,
	"ChronikHistoryKeyMissing":         condition.HistoryKeyMissing,
	"ChronikHistoryStalled":            condition.HistoryStalled,
	"ChronikHistoryUnclaimed":          condition.HistoryUnclaimed,
	"ChronikMirrorStopped":             condition.MirrorStopped,
	"ChronikMirrorFailing":             condition.MirrorFailing,
	"ChronikMirrorLagging":             condition.MirrorLagging,
	"ChronikTransactionHanging":        condition.TransactionHanging,
	"ChronikSecurityIncomplete":        condition.SigningKeysMissing,
	"ChronikCertificateExpired":        condition.CertificateExpired,
	"ChronikCertificateExpiring":       condition.CertificateExpiring,
}

// problemSet holds the level of each kind of problem that a tool reports.
type problemSet map[condition.Kind]condition.Level

// problem is the part that the problems of all tools have in common.
type problem struct {
	Kind  condition.Kind  `json:"kind"`
	Level condition.Level `json:"level"`
}

// toolOutput holds the problems in the JSON output of `cluster status`, `doctor` and `top`.
type toolOutput struct {
	Data struct {
		Problems []problem `json:"problems"`
		Status   struct {
			Problems []problem `json:"problems"`
		} `json:"status"`
		Overview struct {
			Problems []problem `json:"problems"`
		} `json:"overview"`
		Cluster *struct {
			Problems []problem `json:"problems"`
		} `json:"cluster"`
	} `json:"data"`
}

// agreement checks that all tools report the same problems about one cluster.
type agreement struct {
	nodes  []*node.Node // the commands ask the first one
	agreed problemSet   // the result of the last comparison
}

// checkAgreement waits until the tools agree about each cluster, and report the problems of the given alerts.
func (c *cluster) checkAgreement(ctx context.Context, alerts []string) error {
	// Without a quorum, each later check of doctor lasts as long as the timeout. It is therefore short at first, and
	// grows in case the machine is busy.
	timeout := time.Second
	return waitFor(ctx, func() error {
		timeout = min(timeout+time.Second, requestLimit)
		failures := make([]error, len(c.agreements))
		var checks sync.WaitGroup
		for i, a := range c.agreements {
			checks.Go(func() { failures[i] = a.check(ctx, c, timeout) })
		}
		checks.Wait()
		for _, alert := range alerts {
			kind, known := alertKinds[alert]
			if known && !slices.ContainsFunc(c.agreements, func(a *agreement) bool { return a.agreed[kind] != "" }) {
				failures = append(failures, fmt.Errorf("%s fires, but the tools do not all report %s", alert, kind))
			}
		}
		return errors.Join(failures...)
	})
}

// check compares the commands with the metrics, unless those have not changed since the last comparison.
func (a *agreement) check(ctx context.Context, c *cluster, timeout time.Duration) error {
	want := problemSet{}
	for _, n := range a.nodes {
		if _, running := c.running.Load(n); running {
			if err := addScrapedProblems(ctx, n, want); err != nil {
				return err
			}
		}
	}
	if a.agreed != nil && maps.Equal(want, a.agreed) {
		return nil
	}
	first := a.nodes[0]
	connect := fmt.Sprintf(" --bootstrap %s --timeout %v", first.Listen, timeout)
	lines := []string{"cluster status" + connect, "doctor" + connect, "top --admin " + first.Admin}
	failures := make([]error, len(lines))
	var commands sync.WaitGroup
	for i, line := range lines {
		commands.Go(func() {
			got, err := problemsOf(ctx, first.Bin, line)
			if err == nil && !maps.Equal(got, want) {
				err = fmt.Errorf("chronik %s reports %v, but the metrics report %v", line, got, want)
			}
			failures[i] = err
		})
	}
	commands.Wait()
	if err := errors.Join(failures...); err != nil {
		report("the tools do not agree yet: %v", err)
		return err
	}
	a.agreed = want
	report("cluster status, doctor, top and the metrics of %s report %v", first.Listen, want)
	return nil
}

var problemSeries = regexp.MustCompile(`(?m)^chronik_conditions\{kind="(\w+)"\} [1-9]`)

// addScrapedProblems adds the problems in a node's metrics.
func addScrapedProblems(ctx context.Context, n *node.Node, to problemSet) error {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Admin+"/metrics", nil)
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+adminToken)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	text, err := io.ReadAll(resp.Body)
	for _, match := range problemSeries.FindAllStringSubmatch(string(text), -1) {
		to.add(problem{condition.Kind(match[1]), condition.Kind(match[1]).Level()})
	}
	return errors.Join(err, resp.Body.Close())
}

// add adds a problem. A kind that is reported with two levels gets both, and so equals no consistent set.
func (s problemSet) add(p problem) {
	// On a busy machine, even the fsync of a tmpfs is slow now and then. The problem lasts for one sample.
	if p.Kind != "" && p.Kind != condition.DiskSlow && !strings.Contains(string(s[p.Kind]), string(p.Level)) {
		s[p.Kind] += p.Level
	}
}

// problemsOf runs a command, and returns the problems in its output.
func problemsOf(ctx context.Context, bin, line string) (problemSet, error) {
	cmd := exec.CommandContext(ctx, bin, append(strings.Fields(line), "-o", "json")...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	text, runErr := cmd.Output() // the exit code is 1 unless the cluster is healthy
	var out toolOutput
	if err := json.Unmarshal(text, &out); err != nil {
		return nil, fmt.Errorf("chronik %s: %w: %s", line, errors.Join(runErr, err), &stderr)
	}
	all := slices.Concat(out.Data.Problems, out.Data.Status.Problems, out.Data.Overview.Problems)
	if out.Data.Cluster != nil {
		all = out.Data.Cluster.Problems // of all nodes
	}
	found := problemSet{}
	for _, p := range all {
		found.add(p)
	}
	return found, nil
}
