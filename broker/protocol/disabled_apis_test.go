package protocol

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"chronik.dev/chronik/broker/brokertest"
)

// fillDisabledRequest is the part of sampleRequest for the APIs of disabled features.
func fillDisabledRequest(req kmsg.Request, topic [16]byte) {
	switch r := req.(type) {
	case *kmsg.ShareGroupDescribeRequest:
		r.GroupIDs = []string{"g"}
	case *kmsg.StreamsGroupDescribeRequest:
		r.Groups = []string{"g"}
	case *kmsg.DescribeShareGroupOffsetsRequest:
		r.Groups = []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: "g"}}
	case *kmsg.InitializeShareGroupStateRequest, *kmsg.ReadShareGroupStateRequest, *kmsg.WriteShareGroupStateRequest,
		*kmsg.DeleteShareGroupStateRequest, *kmsg.ReadShareGroupStateSummaryRequest:
		addEntry := func(list reflect.Value) reflect.Value {
			list.Set(reflect.MakeSlice(list.Type(), 1, 1))
			return list.Index(0)
		}
		t := addEntry(reflect.ValueOf(req).Elem().FieldByName("Topics"))
		t.FieldByName("TopicID").Set(reflect.ValueOf(topic))
		addEntry(t.FieldByName("Partitions"))
	}
}

func TestVersionGuess(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		p := startNode(t, Options{}).dial()
		resp := roundTrip[*kmsg.ApiVersionsResponse](p, sampleRequest(keyAPIVersions, 4, [16]byte{}))
		if guess := kversion.FromApiVersionsResponse(resp).VersionGuess(); guess != "v4.3" {
			t.Errorf("franz-go takes the node for Kafka %s", guess)
		}
	})
}

// TestDisabledAPIs checks that no response of a disabled feature looks like a success.
func TestDisabledAPIs(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		p := startNode(t, Options{}).dial()
		for _, a := range disabledAPIs() {
			for version := a.min; version <= a.max; version++ {
				var codes []string
				resp := roundTrip[kmsg.Response](p, sampleRequest(a.key, version, [16]byte{1}))
				collectOutcome(reflect.ValueOf(resp).Elem(), "", &codes)
				if len(codes) != 1 || !strings.HasSuffix(codes[0], "="+strings.TrimPrefix(a.remark, "always ")) {
					t.Errorf("%s %d: %v, want %s", kmsg.NameForKey(a.key), version, codes, a.remark)
				}
			}
		}
	})
}

func TestListConfigResources(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{})
		n.create("t", 1)
		p := n.dial()
		alter := withVersion(kmsg.NewPtrIncrementalAlterConfigsRequest(), 1)
		alter.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: 32, ResourceName: "g",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
				{Name: "consumer.session.timeout.ms", Value: new("50000")},
			},
		}}
		if r := roundTrip[*kmsg.IncrementalAlterConfigsResponse](p, alter).Resources[0]; r.ErrorCode != 0 {
			t.Fatalf("altering a setting of group g returned %s, want no error", kerrName(r.ErrorCode))
		}
		for _, test := range []struct {
			version int16
			types   []int8
			want    []string
			code    int16
		}{
			{version: 0},
			{version: 1, want: []string{"2 t", "4 1", "8 1", "32 g"}},
			{version: 1, types: []int8{32, 2, 32}, want: []string{"2 t", "32 g"}},
			{version: 1, types: []int8{2, 3}, code: kerr.UnsupportedVersion.Code},
		} {
			req := withVersion(kmsg.NewPtrListConfigResourcesRequest(), test.version)
			req.ResourceTypes = test.types
			resp := roundTrip[*kmsg.ListConfigResourcesResponse](p, req)
			var got []string
			for _, r := range resp.ConfigResources {
				got = append(got, fmt.Sprint(r.Type, " ", r.Name))
			}
			if !slices.Equal(got, test.want) || resp.ErrorCode != test.code {
				t.Errorf("version %d, types %v: %v, %s", test.version, test.types, got, kerrName(resp.ErrorCode))
			}
		}
	})
}
