package mirror

import (
	"strings"
	"testing"
)

func TestImportIsNotAdvisedForRedpanda(t *testing.T) {
	for clusterID, want := range map[string]bool{"redpanda.5d1f": false, "q1Sh-9_ISia_zwGINzRvyQ": true} {
		if err := explainOldSource("source:9092", clusterID); strings.Contains(err.Error(), "import") != want {
			t.Errorf("explainOldSource for cluster %s = %q; want it to advise an import: %v", clusterID, err, want)
		}
	}
}
