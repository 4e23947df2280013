package settings

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

// TestSuggestKeys checks that a similar key is suggested exactly once, however the broker words its error.
func TestSuggestKeys(t *testing.T) {
	const suggestion = "; did you mean retention.ms?"
	for message, wantAdded := range map[string]string{
		"Unknown topic config name: retention.mss":               suggestion,
		"retention.mss: unknown key; did you mean retention.ms?": "",
		"retention.mss is unknown (similar: retention.ms)":       "",
	} {
		brokerErr := fmt.Errorf("%w: %s", kerr.InvalidConfig, message)
		err := SuggestKeys(brokerErr, Topic, []Pair{{Key: "retention.mss", Value: "1"}})
		if added := strings.TrimPrefix(err.Error(), brokerErr.Error()); added != wantAdded {
			t.Errorf("%s: added %q, want %q", message, added, wantAdded)
		}
	}
}
