package advice

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"
)

var prod = Scope{Context: "prod", CommandConfig: "my client.properties", AdminCA: "ca.pem", Dir: "-data"}

const prodFlags = " --context prod --command-config 'my client.properties'"

func TestStep(t *testing.T) {
	shared := Command("topic restore", "a", "b", "c")
	move := Program("mv", "-a", "b").Sudo()
	applied := shared.Switch("--apply")
	canceled := shared.Switch("--cancel")
	for want, step := range map[string]Step{
		"":                                       {},
		"chronik txn abort 'a;b'":                Command("txn abort", "a;b"),
		"chronik group describe --for 1m -- -g":  Command("group describe", "-g").Flag("--for", "1m"),
		"chronik consume t --group='-a b'":       Command("consume", "t").Flag("--group", "-a b"),
		"chronik wal dump --damaged d":           Command("wal dump").Switch("--damaged").Arg("d"),
		"chronik group import - --topic a":       Command("group import", "-").Flag("--topic", []string{"a"}),
		"chronik undelete --apply":               Command("undelete").OptionalFlag("--apply", true),
		"chronik undelete":                       Command("undelete").OptionalFlag("--id", 0),
		`stop a\nb: chronik top`:                 Command("top").Because("stop %s", "a\nb"),
		"wait":                                   Manual("wait"),
		"sudo mv -- -a b && ls $HOME":            move.Then(Program("ls", Verbatim("$HOME"))),
		"chronik topic restore a b c --apply":    applied,
		"chronik topic restore a b c --cancel":   canceled,
		"chronik doctor DIR":                     Command("doctor", Dir),
		"chronik doctor -- -data":                prod.Command("doctor", Dir),
		"chronik repair plan --dir=-data":        prod.Command("repair plan").Flag("--dir", Dir),
		"chronik doctor" + prodFlags:             prod.Command("doctor"),
		"chronik txn abort" + prodFlags + " t":   prod.Command("txn abort", "t"),
		"chronik acl allow --context prod alice": prod.Command("acl allow", "alice"),
		"chronik config show":                    prod.Command("config show"),
		"chronik cluster add-node --help":        prod.Command("cluster add-node").Switch("--help"),

		"chronik top" + prodFlags + " --admin-ca ca.pem": prod.Command("top"),
	} {
		if got := step.String(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestComplete(t *testing.T) {
	// Each # marks a place where the flags belong.
	for _, marked := range []string{
		"chronik cluster status#",
		"run 'chronik txn list#' or `chronik group describe# g`; then chronik undelete topic# t --apply",
		"chronik partition reassign plan# --out plan.json, then chronik partition reassign apply# plan.json",
		`chronik group describe# 'it'\''s chronik txn list' --for 1m`,
		`chronik group describe# $'\012 chronik txn list'`,
		"chronik group describe# -- --help",
		"chronik archive status# shows it, and so does chronik archive status s3://bucket",
		"chronik doctor --live /data; chronik topic list --bootstrap a:1; chronik topics",
	} {
		want := strings.ReplaceAll(marked, "#", prodFlags)
		got := prod.Complete(strings.ReplaceAll(marked, "#", ""))
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if again := prod.Complete(got); again != got {
			t.Errorf("completed twice: %s", again)
		}
	}
}

func TestStepInJSON(t *testing.T) {
	type report struct {
		Next Step `json:"next,omitzero"`
	}
	text, err := json.Marshal([]report{{Command("txn list")}, {}})
	if want := `[{"next":"chronik txn list"},{}]`; err != nil || string(text) != want {
		t.Fatalf("got %s, %v; want %s", text, err, want)
	}
	var read []report
	if err := json.Unmarshal(text, &read); err != nil {
		t.Fatal(err)
	}
	if got := read[0].Next.In(prod).String(); got != "chronik txn list"+prodFlags {
		t.Errorf("the decoded step is %q, want %q", got, "chronik txn list"+prodFlags)
	}
}

// TestQuoteInAnyShell checks that a word stays one word in sh, which may lack the $'...' syntax.
func TestQuoteInAnyShell(t *testing.T) {
	for _, word := range []string{"\n'; echo injected; '", "\n\\", "a\x00b"} {
		out, err := exec.Command("sh", "-c", "set -- "+Quote(word)+"; echo $#").Output()
		if err != nil || string(out) != "1\n" {
			t.Errorf("sh counts the words of %s as %q, %v; want 1", Quote(word), out, err)
		}
	}
}
