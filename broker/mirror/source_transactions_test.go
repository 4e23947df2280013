package mirror

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// The end of a write-back leaves the open transactions of the source's own producers alone. The worker has no
// connection to the source, so it could not write a marker.
func TestSourceKeepsItsOwnTransactions(t *testing.T) {
	w := &worker{Mirror: &Mirror{}}
	notes, err := w.abortInPartition(1, "t", kmsg.DescribeProducersResponseTopicPartition{
		ActiveProducers: []kmsg.DescribeProducersResponseTopicPartitionActiveProducer{
			{ProducerID: 1000, CurrentTxnStartOffset: 5},
		},
	})
	if len(notes) > 0 || err != nil {
		t.Errorf("notes %q, error %v", notes, err)
	}
}
