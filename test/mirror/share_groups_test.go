package mirror_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestShareStartOffsets(t *testing.T) {
	f, _ := withChronikSource(t, 1)
	topic, group := f.source.create("jobs", 1), f.prefix+"workers"
	f.source.write(topic, "job", 20)
	f.start()
	for _, start := range []int64{5, 12} {
		f.await("the start offset on the source", func() error {
			resp, err := (&kmsg.AlterShareGroupOffsetsRequest{
				GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
					Topic: topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}},
				}},
			}).RequestWith(t.Context(), f.source.Client)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.ErrorCode)
		})
		f.await("the copy of the start offset", func() error {
			described, err := f.ours.Admin.DescribeShareGroupOffsets(t.Context(), group)
			got := described[group].Offsets[topic][0].StartOffset
			return unless(got == start, "it is %d, not %d (%v)", got, start, err)
		})
	}
}
