package image

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// The image has a link for each name in the file.
func TestProgramsOfImage(t *testing.T) {
	text, err := os.ReadFile("../packaging/image/programs")
	if err != nil {
		t.Fatal(err)
	}
	names := strings.Fields(string(text))
	for _, name := range names {
		if FindProgram("/opt/kafka/bin/"+name+".sh") == nil {
			t.Errorf("%s would run as chronik", name)
		}
	}
	for name := range tools {
		if !slices.Contains(names, name) {
			t.Errorf("the image lacks %s", name)
		}
	}
}

func TestTranslations(t *testing.T) {
	for _, c := range [][2]string{
		{
			"kafka-topics --create --topic a --if-not-exists --partitions=3 --replication-factor 1 --config x=y,z",
			"topic create --partitions=3 --replication-factor=1 --set=x=y,z --if-not-exists -- a",
		},
		{"kafka-topics --delete", errNotTranslated.Error()},
		{"kafka-topics --delete --topic a --config x=y", "--config is not supported here"},
		{"kafka-topics --create --delete --topic a", "--delete is not supported here"},
		{"kafka-configs --alter --user a --client b --add-config x=1", errNotTranslated.Error()},
		{"kafka-consumer-groups --reset-offsets --group g --to-earliest --to-latest", "--to-latest is not supported here"},
		{"kafka-console-producer --topic a --property parse.headers=true", "the property parse.headers is not supported"},
		{"kafka-storage format --ignore-formatted -t id -c file", ""},
		{"cub kafka-ready -b k:1 -s PLAINTEXT 1 20", "cluster status -o json --bootstrap=k:1"},
		{"ub kafka-ready 1 20 --bootstrap-servers k:1", "cluster status -o json --bootstrap=k:1"},
		{"kafka-cluster cluster-id -b k:1", "cluster status -o json --bootstrap=k:1"},
	} {
		words := strings.Fields(c[0])
		cmd, err := tools[words[0]].parse(words[1:])
		got := strings.Join(cmd.args, " ")
		if err != nil {
			got = err.Error()
		}
		if got != c[1] {
			t.Errorf("%s is translated to %q, want %q", c[0], got, c[1])
		}
	}
}
