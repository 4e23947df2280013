package operation

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/api/condition"
	"chronik.dev/chronik/internal/advice"
)

var scope = advice.Scope{Context: "prod"}

// TestStepsCrossTheWire uses a reason that a search of the text would take for a command.
func TestStepsCrossTheWire(t *testing.T) {
	step := advice.Command("txn list").Because("stop the client chronik top")
	problem := condition.New(condition.TransactionOpen, 1, 1, step, "text")
	resp := &kmsg.DescribeLogDirsResponse{Dirs: make([]kmsg.DescribeLogDirsResponseDir, 1)}
	NodeProblems{Clock: &ClockPause{Next: step}, Conditions: []condition.Condition{problem}}.AttachTo(&resp.Dirs[0])
	node := ParseNodeProblems(resp)

	var link MirrorProblem
	text, err := json.Marshal(MirrorProblem(problem))
	if err := errors.Join(err, json.Unmarshal(text, &link)); err != nil {
		t.Fatal(err)
	}
	for _, got := range []advice.Step{node.Clock.Next, node.Conditions[0].Next, link.Next} {
		if !got.In(scope).Equal(step.In(scope)) {
			t.Errorf("after encoding and decoding, the step is %q, want %q", got.In(scope), step.In(scope))
		}
	}
}

func TestMirrorProblemOfAnEarlierRelease(t *testing.T) {
	const sent = `{"kind":"unknown","text":"x","next":"chronik txn list","topic":"t","partition":"t-0","group":"g"}`
	var p MirrorProblem
	if err := json.Unmarshal([]byte(sent), &p); err != nil {
		t.Fatal(err)
	}
	if got := p.Next.In(scope).String(); got != "chronik txn list --context prod" {
		t.Errorf("next: %s", got)
	}
	if again, err := json.Marshal(p); err != nil || string(again) != sent {
		t.Errorf("encoding the problem again gives %s, %v; want %s", again, err, sent)
	}
}
