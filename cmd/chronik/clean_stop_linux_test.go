package main

import (
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"chronik.dev/chronik/test/fakes/fakes3"
	harness "chronik.dev/chronik/test/support/harness/node"
)

var flagAllStops = flag.Bool("cleanstop.all", false, "run all 36 cases of TestMajorityReturnsAfterCleanStop")

// cleanStop is a shutdown of three nodes, after which one does not boot.
type cleanStop struct {
	order       [3]int // of the node IDs
	absent      int
	isStoreDown bool
}

// TestMajorityReturnsAfterCleanStop stops a secured cluster with a backup under load, and starts two of its nodes. Any
// two have every committed record, so they must take writes without an operator.
//
// It logs how long that takes. TestMajorityServesAfterCleanStop in test/sim/scenarios limits that time.
func TestMajorityReturnsAfterCleanStop(t *testing.T) {
	skipLongTest(t)
	sample := []cleanStop{{[3]int{3, 2, 1}, 2, true}, {[3]int{1, 3, 2}, 2, false}}
	for _, order := range [][3]int{{1, 2, 3}, {1, 3, 2}, {2, 1, 3}, {2, 3, 1}, {3, 1, 2}, {3, 2, 1}} {
		for _, absent := range order {
			for name, isStoreDown := range map[string]bool{"up": false, "down": true} {
				if c := (cleanStop{order, absent, isStoreDown}); *flagAllStops || slices.Contains(sample, c) {
					t.Run(fmt.Sprintf("stop %v without %d store %s", order, absent, name), c.run)
				}
			}
		}
	}
}

func (c cleanStop) run(t *testing.T) {
	t.Parallel()
	s := newSecuredSite(t, 3, "--secure")
	isStoreDown := s.archiveToS3()
	s.startWithData()
	s.asAdmin("topic create orders --partitions 3")
	s.asAdmin("user set app --password-file " + filepath.Join(s.dir, "password"))
	s.asAdmin("acl allow app --producer topic:orders")
	producer := startSteadyProducer(t, s.Seeds, s.dialTLS(), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
		kgo.MetadataMinAge(250*time.Millisecond))
	awaitEachPartition := func(when string) {
		producer.awaitProgress(when)
		producer.awaitProgress(when)
	}
	awaitEachPartition("before the shutdown")

	var returning []*harness.Node
	for i, id := range c.order {
		must(t, s.Nodes[id-1].Stop())
		if i == 0 {
			awaitEachPartition("without the first node") // which then lacks committed records
		}
		if id != c.absent {
			returning = append(returning, s.Nodes[id-1])
		}
	}
	isStoreDown.Store(c.isStoreDown)
	began := time.Now()
	must(t, s.Start(returning...))
	awaitEachPartition("from two nodes")
	t.Logf("every partition has taken a write %.1f s after the start", time.Since(began).Seconds())
	producer.stop()
	s.checkOrders(producer)

	isStoreDown.Store(false)
	must(t, s.Start(s.Nodes[c.absent-1]))
	s.asAdmin("cluster status --wait 2m")
	s.asAdmin("archive status --wait 2m")
	s.checkOrders(producer)
}

// archiveToS3 gives the nodes a fake bucket as their store. It rejects all requests while the result is true.
func (s *securedSite) archiveToS3() (isDown *atomic.Bool) {
	isDown = new(atomic.Bool)
	bucket := fakes3.New(1000)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isDown.Load() {
			fakes3.WriteError(w, http.StatusServiceUnavailable, "ServiceUnavailable")
		} else {
			bucket.ServeHTTP(w, r)
		}
	}))
	s.t.Cleanup(server.Close)
	keys := filepath.Join(s.dir, "credentials")
	appendLines(s.t, keys, "[default]", "aws_access_key_id=test", "aws_secret_access_key=test")
	for _, n := range s.Nodes {
		n.Env = append(n.Env, "AWS_EC2_METADATA_DISABLED=true")
		n.Settings = append(n.Settings,
			"chronik.archive.url=s3://bucket?endpoint="+server.URL+"&region=test&credentials="+keys)
	}
	return isDown
}

// dialTLS makes a client trust the CA of `init-config --secure`.
func (s *securedSite) dialTLS() kgo.Opt {
	ca, err := os.ReadFile(filepath.Join(s.dir, "ca.pem"))
	must(s.t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	return kgo.DialTLSConfig(&tls.Config{RootCAs: roots})
}
