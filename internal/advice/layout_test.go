package advice

import "testing"

// TestLayout checks that a step binds alike before and after it was sent as text, also through a second node.
func TestLayout(t *testing.T) {
	for _, step := range []Step{
		{},
		Command("top"),
		Command("group describe", "-a: chronik txn list\n").Flag("--for", "1m"),
		Command("txn list").Because("stop the client %s", "é\x1b: chronik topic delete t"),
		Command("doctor", "data"), // a search of the text would take the argument for prose
		Command("cluster status").Then(Command("txn list")),
		Manual("rename the group chronik txn list"),
		Program("ls", "a b").Because("look"),
	} {
		received := step
		for range 2 {
			received = Text(received.String()).WithLayout(received.Layout())
			got, want := received.In(prod), step.In(prod)
			if !got.Equal(want) || got.CommandLine() != want.Line() {
				t.Errorf("got %q with the command %q, want %q", got, got.CommandLine(), want)
			}
		}
	}
}

func TestLayoutThatDoesNotFit(t *testing.T) {
	for _, l := range []*Layout{nil, {ReasonBytes: -1}, {ReasonBytes: 2}, {ReasonBytes: 99}, {4, "top"}} {
		got := Text("wait: chronik txn list").WithLayout(l).In(prod)
		if want := "chronik txn list" + prodFlags; got.String() != "wait: "+want || got.CommandLine() != want {
			t.Errorf("with the layout %+v, the step is %q with the command %q, want %q with %q",
				l, got, got.CommandLine(), "wait: "+want, want)
		}
	}
}
