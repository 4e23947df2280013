package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/cmd/chronik/cli/exitcode"
	"chronik.dev/chronik/cmd/chronik/cli/inspect"
	"chronik.dev/chronik/cmd/chronik/cli/localnode"
	"chronik.dev/chronik/cmd/chronik/cli/output"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/internal/host"
	"chronik.dev/chronik/internal/vfs"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/doctor"
	kafkadoctor "chronik.dev/chronik/walinspect/kafka/doctor"
)

// liveDiagnosis is the diagnosis of a directory, with the problems of the cluster if a node is running on it. Files do
// not show all of those: whether a transaction is hanging, for example, only its coordinator can tell.
type liveDiagnosis struct {
	doctor.Diagnosis
	health.LossReport
	ClusterProblems []condition.Condition `json:"cluster_problems,omitempty"`
	Unchecked       string                `json:"unchecked,omitempty"` // why the running node could not be asked

	node   int32
	status *health.Status
}

// addClusterProblems asks the node that runs on the target, if there is one.
func (o *doctorOptions) addClusterProblems(
	ctx context.Context, h host.Host, target *walinspect.Target, d *doctor.Diagnosis,
) liveDiagnosis {
	result := liveDiagnosis{Diagnosis: *d}
	registration, running := target.RunningNode()
	if !running {
		return result
	}
	// A properties file that merely lies beside the directory must not choose what is read, and where it is sent.
	if o.Settings != nil {
		o.cluster.UseNode(localnode.New(h, o.Settings))
	}
	status, err := o.cluster.StatusOf(ctx, registration.ClusterID, registration.Addresses)
	if err != nil {
		result.Unchecked = "the problems of the running cluster, such as hanging transactions: " + err.Error()
		if len(d.Problems) == 0 {
			result.Diagnosis.Diagnosis = "The files are intact, but the running node does not say whether it serves."
			result.Next = condition.DiagnoseClusterStep
		}
		return result
	}
	result.node = registration.NodeID
	result.status = status
	result.LossReport = status.LossReport
	result.ClusterProblems = status.Problems
	if len(d.Problems) == 0 && status.Verdict != health.Healthy {
		result.Diagnosis.Diagnosis = fmt.Sprintf("The files are intact, but the cluster is %s.", status.Verdict)
	}
	switch {
	case result.followsCluster():
		result.Next = status.Next[0]
	case d.Next.Equal(condition.RecoverCommand):
		result.Next = status.RecoverStep()
	}
	return result
}

// lockHolderTimeout limits the question to a node that the operator has not asked to examine.
const lockHolderTimeout = 3 * time.Second

// explainLock completes the error for a directory that is in use. A stop would not help a node that waits, so a problem
// of the node takes the place of that advice.
func (o *doctorOptions) explainLock(ctx context.Context, a *output.App, path string, locked error) error {
	ctx, cancel := context.WithTimeout(ctx, lockHolderTimeout)
	defer cancel()
	o.Live = true
	return o.WithTarget(a, path, func(target *walinspect.Target, _ *output.Progress) error {
		found := o.addClusterProblems(ctx, a.Host, target, &doctor.Diagnosis{}).ClusterProblems
		if len(found) == 0 {
			return locked
		}
		err := fmt.Errorf("data directory %s: %w; its node reports: %s", path, vfs.ErrLocked, found[0].Text)
		next := target.DoctorCommand().Because("to examine it while it runs")
		return errors.Join(err, errors.New(next.Next())) // the step gets a line of its own
	})
}

// askKafka adds the problems of a running cluster of Apache Kafka, or says that they are unknown.
func (o *doctorOptions) askKafka(ctx context.Context, report *kafkadoctor.Report, d *liveDiagnosis) {
	status, err := o.cluster.StatusOf(ctx, report.Node.ClusterID, report.Addresses())
	if err == nil {
		d.status = status
		d.ClusterProblems = status.Problems
		if status.Verdict != health.Healthy && d.Verdict == finding.Clean {
			d.Diagnosis.Diagnosis = fmt.Sprintf("The cluster is %s. In this node's files: %s", status.Verdict,
				d.Diagnosis.Diagnosis)
		}
		return
	}
	// The errors of a connection have advice for a node of chronik.
	reason := err.Error()
	if code := exitcode.Of(err); code == exit.Unreachable || code == exit.Timeout {
		reason = "no broker responds, or its listener needs TLS or SASL"
	} else if len(report.Addresses()) == 0 {
		reason = "neither --config nor --bootstrap gives a usable address"
	}
	d.Unchecked = "the problems of the running cluster, such as offline partitions: " + reason
	d.Diagnosis.Diagnosis += " The running node could not be asked whether it serves."
	if len(d.Problems) == 0 {
		d.Next = report.AskClusterStep()
	}
}

// followsCluster reports whether the next steps are those of the running cluster, and not those for the files.
func (d *liveDiagnosis) followsCluster() bool {
	switch {
	case d.status == nil || len(d.status.Next) == 0 || len(d.ClusterProblems) == 0:
		return false
	case d.Verdict == finding.Clean:
		return true
	}
	return d.Kafka == nil && (d.Remedy == doctor.SelfRepair || d.status.HasLostQuorum())
}

// writeText writes the diagnosis and the problems of the cluster. The last line is the step to take first.
func (d liveDiagnosis) writeText(w io.Writer) error {
	if d.Kafka != nil {
		return d.writeForKafka(w)
	}
	if d.Loss != nil {
		// A finding says what one file lacks, whereas the loss counts every copy.
		d.Problems = slices.Clone(d.Problems)
		for i := range d.Problems {
			d.Problems[i].Lost = nil
		}
	}
	return writeScreen(w, func(w io.Writer, level detail) error {
		writeFindings(w, d.Diagnosis, level)
		if err := d.writeCluster(w); err != nil {
			return err
		}
		inspect.WriteLoss(w, d.LossReport)
		if d.followsCluster() {
			return output.WriteNext(w, d.status.Next...)
		}
		return output.WriteNext(w, d.Next)
	})
}

// writeForKafka writes the steps of both the cluster and the files, with the more urgent ones last.
func (d liveDiagnosis) writeForKafka(w io.Writer) error {
	if d.followsCluster() {
		writeFindings(w, d.Diagnosis, allEvidence)
		fmt.Fprintln(w)
		return cmp.Or(d.writeCluster(w), output.WriteNext(w, d.status.Next...))
	}
	err := d.writeCluster(w)
	if len(d.ClusterProblems) > 0 {
		err = cmp.Or(err, output.WriteNext(w, d.status.Next...))
	}
	if d.Unchecked != "" || len(d.ClusterProblems) > 0 {
		fmt.Fprintln(w)
	}
	return cmp.Or(err, diagnosisText(d.Diagnosis, w))
}

// writeCluster writes the problems of the running cluster, or why they are unknown.
func (d liveDiagnosis) writeCluster(w io.Writer) error {
	if d.Unchecked != "" {
		return output.PrintLine(w, "not checked: %s", d.Unchecked)
	}
	if len(d.ClusterProblems) == 0 {
		return nil
	}
	output.PrintLine(w, "the cluster is %s: %s", d.status.Verdict, d.status.Headline())
	output.WriteLines(w, append(d.status.ProblemLines(), d.status.TimeLines(time.Now())...))
	return output.WriteNodeRows(w, d.status.NodeRows)
}

// err returns the error for the exit code. Findings take precedence. Problems of other nodes do not count, because the
// command examines one node. Apache Kafka reports no problems of a node, so there the cluster's verdict counts.
func (d liveDiagnosis) err() error {
	if err := inspect.VerdictError(d.Verdict); err != nil {
		return err
	}
	if d.Kafka != nil {
		if d.status != nil && d.status.Verdict == condition.Broken {
			return exit.Errorf(exit.Failed, "the cluster is %s", d.status.Verdict)
		}
		return nil
	}
	for _, p := range d.ClusterProblems {
		if (p.Node == d.node || d.status.IsStalled()) && p.Level == condition.Critical {
			return exit.Errorf(exit.Failed, "node %d has a problem: %s", d.node, p.Kind)
		}
	}
	return nil
}
