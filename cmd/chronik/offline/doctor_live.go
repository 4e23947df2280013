package offline

import (
	"context"
	"fmt"
	"io"
	"strings"

	"chronik.dev/chronik/broker/condition"
	"chronik.dev/chronik/broker/storage/finding"
	"chronik.dev/chronik/client/health"
	"chronik.dev/chronik/cmd/chronik/output"
	"chronik.dev/chronik/internal/advice"
	"chronik.dev/chronik/internal/exit"
	"chronik.dev/chronik/walinspect"
	"chronik.dev/chronik/walinspect/kafkadoctor"
)

// liveDiagnosis is the diagnosis of a directory, with the problems of the cluster if a node is running on it. Files do
// not show all of those: whether a transaction is hanging, for example, only its coordinator can tell.
type liveDiagnosis struct {
	walinspect.Diagnosis
	ClusterProblems []condition.Condition `json:"cluster_problems,omitempty"`
	Unchecked       string                `json:"unchecked,omitempty"` // why the running node could not be asked

	node   int32
	status *health.Status
}

// addClusterProblems asks the node that runs on the target, if there is one.
func (o *doctorOptions) addClusterProblems(
	ctx context.Context, target *walinspect.Target, d *walinspect.Diagnosis,
) liveDiagnosis {
	result := liveDiagnosis{Diagnosis: *d}
	registration, running := target.RunningNode()
	if !running {
		return result
	}
	status, err := o.cluster.StatusOf(ctx, registration.ClusterID, registration.Addresses)
	if err != nil {
		result.Unchecked = "the problems of the running cluster, such as hanging transactions: " + err.Error()
		return result
	}
	result.node = registration.NodeID
	result.status = status
	result.ClusterProblems = status.Problems
	return result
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
	if code := output.ExitCode(err); code == exit.Unreachable || code == exit.Timeout {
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

// writeText writes the diagnosis and the problems of the cluster. The last line is the step to take first, so the
// findings come last if there are any.
func (d liveDiagnosis) writeText(w io.Writer) error {
	var text strings.Builder
	switch {
	case d.Unchecked != "":
		text.WriteString("not checked: " + advice.Escape(d.Unchecked) + "\n")
	case len(d.ClusterProblems) > 0:
		fmt.Fprintf(&text, "the cluster is %s: %s\n", d.status.Verdict, d.status.Headline())
		status := *d.status
		if d.Verdict != finding.Clean && d.Kafka == nil {
			status.Next = nil // the cluster's advice about damaged files is to run this command
		}
		text.WriteString(strings.Join(status.Lines(), "\n") + "\n")
	default:
		return diagnosisText(d.Diagnosis, w)
	}
	if d.Verdict == finding.Clean && d.Unchecked == "" && len(d.status.Next) > 0 {
		if d.Kafka != nil {
			writeFindings(w, d.Diagnosis)
			_, err := fmt.Fprintf(w, "\n%s", &text)
			return err
		}
		_, err := fmt.Fprintf(w, "%s: %s\n\n%s", advice.Escape(d.Target), advice.Escape(d.Diagnosis.Diagnosis), &text)
		return err
	}
	if _, err := fmt.Fprintln(w, &text); err != nil {
		return err
	}
	return diagnosisText(d.Diagnosis, w)
}

// err returns the error for the exit code. Findings take precedence. Problems of other nodes do not count, because the
// command examines one node. Apache Kafka reports no problems of a node, so there the cluster's verdict counts.
func (d liveDiagnosis) err() error {
	if err := verdictError(d.Verdict); err != nil {
		return err
	}
	if d.Kafka != nil {
		if d.status != nil && d.status.Verdict == condition.Broken {
			return exit.Errorf(exit.Failed, "the cluster is %s", d.status.Verdict)
		}
		return nil
	}
	for _, p := range d.ClusterProblems {
		if p.Node == d.node && p.Level == condition.Critical {
			return exit.Errorf(exit.Failed, "node %d has a problem: %s", d.node, p.Kind)
		}
	}
	return nil
}
