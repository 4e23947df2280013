package main

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
)

// volumeCase is a conflict on a volume that was taken over, and one of the ways out that `doctor` offers. Before the
// fault, the topic jobs has 6 records from Apache Kafka, and orders has 3 that were written to the node.
type volumeCase struct {
	doctor, name string
	// fault, follow and check are testscripts like adviceCase.fault. $DIR is the volume. follow begins with the
	// output of `doctor`, and check runs against the node that has started afterwards.
	fault, follow, check string
}

const (
	startOnVolume = "start $DIR --set chronik.kafka.takeover=true --set log.retention.ms=-1 " +
		"--set chronik.journal.segment.bytes=1048576"
	hasKafkaRecords = "exits 0 consume jobs --until-end -b $KAFKA --format '%o\\n'; stdout -count=6 '^\\d+$'"
	hasAllRecords   = hasKafkaRecords + "; consume orders 3"
	skipDamaged     = "chronik.kafka.takeover.skip.damaged=true"

	loseNodeData       = "mv $DIR/chronik.data own; mkdir $DIR/chronik.data"
	loseKafkaPartition = "rm $DIR/jobs-0"
	// mixVolume puts the files of the node beside those of a broker that was never taken over.
	mixVolume = loseNodeData + "; rm $DIR; unpack kafka-share.zip; exec cp -R own/. $DIR"
)

var volumeCases = []volumeCase{
	{
		doctor: "mixed-volume", name: "node", fault: mixVolume, check: hasAllRecords,
		follow: `capture OWN 'set log.dirs to (\S+)'; obey-choice 'a directory of their own'; env DIR=$OWN`,
	},
	{
		doctor: "mixed-volume", name: "kafka", fault: mixVolume, check: hasKafkaRecords,
		follow: "obey-choice 'a directory of their own'",
	},
	{
		doctor: "changed-volume", name: "node", fault: loseKafkaPartition, check: hasAllRecords,
		follow: "obey-choice 'to continue with the node'",
	},
	{
		doctor: "changed-volume", name: "kafka", fault: loseKafkaPartition, check: "produce orders 1; consume orders 1",
		follow: "stdout 'takeover undo .* --accept-loss 9'; obey-choice 'to continue with Kafka'; " +
			"exits 3 serve --data-dir $DIR --set chronik.kafka.takeover=true; " +
			"stderr " + skipDamaged + "; " + startOnVolume + " --set " + skipDamaged + "; shutdown",
	},
	{
		doctor: "takeover-data-lost", name: "node", fault: loseNodeData, check: hasAllRecords,
		follow: "stdout 'put .*chronik.data back'; rm $DIR/chronik.data; mv own $DIR/chronik.data",
	},
	{
		doctor: "takeover-data-lost", name: "kafka", fault: loseNodeData,
		follow: "obey-choice 'to continue with Kafka' --yes", check: hasKafkaRecords,
	},
}

func (c volumeCase) script() string {
	steps := []string{
		"unpack kafka-share.zip", "env DIR=kafka", startOnVolume, "produce orders 3", "shutdown", c.fault,
		"! exec chronik doctor $DIR", fmt.Sprintf(`stdout '^1\. %s \('`, c.doctor), c.follow,
		startOnVolume, c.check, "shutdown", "exits 0 doctor $DIR",
	}
	return strings.ReplaceAll(strings.Join(steps, "; "), "; ", "\n") + "\n"
}

// cmdObeyChoice runs the command that the latest output gives after a reason, of which args[0] is a part. Further
// arguments are appended to the command.
func cmdObeyChoice(ts *testscript.TestScript, _ bool, args []string) {
	choice := regexp.MustCompile(`(?m)^(?:next|note): .*` + regexp.QuoteMeta(args[0]) + `[^:\n]*: (.*)$`)
	m := choice.FindStringSubmatch(ts.ReadFile("stdout"))
	if m == nil {
		ts.Fatalf("no command follows %q", args[0])
	}
	operator{ts}.mustRun(m[1] + " " + strings.Join(args[1:], " "))
}
