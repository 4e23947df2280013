package protocol

import (
	"fmt"
	"math"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/security/audit"
	"chronik.dev/chronik/internal/vfs"
)

// alterQuota returns a request that sets one quota, or removes it if value is 0. The entity is written as
// type=name,...; a type without a name is the default entity.
func alterQuota(entity, key string, value float64) *kmsg.AlterClientQuotasRequest {
	req := withVersion(kmsg.NewPtrAlterClientQuotasRequest(), 1)
	entry := kmsg.AlterClientQuotasRequestEntry{
		Ops: []kmsg.AlterClientQuotasRequestEntryOp{{Key: key, Value: value, Remove: value == 0}},
	}
	for part := range strings.SplitSeq(entity, ",") {
		kind, name, named := strings.Cut(part, "=")
		if kind == "" {
			continue
		}
		e := kmsg.AlterClientQuotasRequestEntryEntity{Type: kind}
		if named {
			e.Name = &name
		}
		entry.Entity = append(entry.Entity, e)
	}
	req.Entries = []kmsg.AlterClientQuotasRequestEntry{entry}
	return req
}

// fillQuotaRequest is the part of sampleRequest for quotas.
func fillQuotaRequest(req kmsg.Request) {
	switch r := req.(type) {
	case *kmsg.DescribeClientQuotasRequest:
		r.Components = []kmsg.DescribeClientQuotasRequestComponent{{EntityType: "user", MatchType: 2}}
	case *kmsg.AlterClientQuotasRequest:
		r.Entries = append(alterQuota("user=u", "producer_byte_rate", 1e9).Entries,
			alterQuota("user", "nonsense", 1).Entries...)
	}
}

// setQuota sets a quota.
func (n *testNode) setQuota(entity, key string, value float64) {
	n.t.Helper()
	if r := roundTrip[*kmsg.AlterClientQuotasResponse](n.dial(), alterQuota(entity, key, value)).
		Entries[0]; r.ErrorCode != 0 {
		n.t.Fatalf("set the quota %s=%v for %s: error code %d: %s", key, value, entity, r.ErrorCode, *r.ErrorMessage)
	}
}

// describeQuotas returns one line for each entity that matches a filter. The filter is written as for alterQuota, and
// type=* matches any name.
func describeQuotas(p *peer, version int16, strict bool, filter string) (lines []string, code int16) {
	p.t.Helper()
	req := withVersion(kmsg.NewPtrDescribeClientQuotasRequest(), version)
	req.Strict = strict
	for part := range strings.SplitSeq(filter, ",") {
		kind, name, named := strings.Cut(part, "=")
		c := kmsg.DescribeClientQuotasRequestComponent{EntityType: kind, MatchType: 1}
		if name == "*" {
			c.MatchType = 2
		} else if named {
			c.MatchType, c.Match = 0, &name
		}
		if filter != "" {
			req.Components = append(req.Components, c)
		}
	}
	resp := roundTrip[*kmsg.DescribeClientQuotasResponse](p, req)
	for _, e := range resp.Entries {
		var line []string
		for _, part := range e.Entity {
			if part.Name == nil {
				line = append(line, part.Type)
			} else {
				line = append(line, part.Type+"="+*part.Name)
			}
		}
		for _, v := range e.Values {
			line = append(line, fmt.Sprintf("%s:%v", v.Key, v.Value))
		}
		lines = append(lines, strings.Join(line, " "))
	}
	return lines, resp.ErrorCode
}

// TestQuotasAreKept: quotas that were set are described in both versions and with every kind of filter.
func TestQuotasAreKept(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		n := startNode(t, Options{})
		for i, e := range []string{
			"user=u", "user", "client-id=c", "client-id", "user=u,client-id=c", "user=u,client-id", "client-id=c,user",
			"ip=::1", "ip", "ip=localhost",
		} {
			key := "producer_byte_rate"
			if strings.HasPrefix(e, "ip") {
				key = "connection_creation_rate"
			}
			n.setQuota(e, key, float64(i+100))
		}
		n.setQuota("user=u", "request_percentage", 12.5)
		n.setQuota("user=gone", "request_percentage", 1)
		n.setQuota("user=gone", "request_percentage", 0)
		n.setQuota("user=never", "request_percentage", 0)
		p := n.dial()
		for _, c := range []struct {
			strict bool
			filter string
			want   string
		}{
			{false, "", "client-id producer_byte_rate:103|client-id=c producer_byte_rate:102|client-id=c user " +
				"producer_byte_rate:106|" +
				"user producer_byte_rate:101|client-id user=u producer_byte_rate:105|client-id=c user=u " +
				"producer_byte_rate:104|" +
				"user=u producer_byte_rate:100 request_percentage:12.5|ip connection_creation_rate:108|ip=::1 " +
				"connection_creation_rate:107|ip=localhost connection_creation_rate:109"},
			{true, "", ""}, {true, "user=u", "user=u producer_byte_rate:100 request_percentage:12.5"},
			{true, "user", "user producer_byte_rate:101"},
			{
				false, "user=u,client-id=*",
				"client-id user=u producer_byte_rate:105|client-id=c user=u producer_byte_rate:104",
			},
			{false, "user=v", ""}, {false, "ip=::1", "ip=::1 connection_creation_rate:107"},
			{true, "client-id=*", "client-id producer_byte_rate:103|client-id=c producer_byte_rate:102"},
		} {
			for version := range int16(2) {
				got, code := describeQuotas(p, version, c.strict, c.filter)
				want := map[string]int{}
				for line := range strings.SplitSeq(c.want, "|") {
					want[line]++
				}
				for _, line := range got {
					want[line]--
				}
				if len(got) == 0 {
					want[""]--
				}
				for line, missing := range want {
					if missing != 0 || code != 0 {
						t.Errorf("strict %v, %q, version %d: error %d, %q is missing %d times", c.strict, c.filter,
							version,
							code, line, missing)
					}
				}
			}
		}
	})
}

// TestQuotasRefused: an invalid quota changes nothing, and does not affect the other entries of its request.
func TestQuotasRefused(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		// The audit log must cope with the same requests, because it writes a line for each entity.
		log, err := audit.Open(vfs.OS, filepath.Join(t.TempDir(), "audit.log"), 1<<20, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		n := startNode(t, Options{Audit: log})
		p := n.dial()
		long := strings.Repeat("x", 3000)
		for _, c := range []struct {
			entity, key string
			value       float64
		}{
			{"", "producer_byte_rate", 1}, {"user=", "producer_byte_rate", 1}, {"host=h", "producer_byte_rate", 1},
			{"user=u,ip=::1", "producer_byte_rate", 1},
			{"user=u", "no.such.key", 1}, {"user=u", "producer_byte_rate", -1}, {"user=u", "producer_byte_rate", 1.5},
			{"user=u", "request_percentage", math.NaN()},
			{"ip=::1", "producer_byte_rate", 1}, {"ip=no host", "connection_creation_rate", 1},
			{"ip", "connection_creation_rate", 1e10},
			{"user=" + long, "producer_byte_rate", 1},
		} {
			req := alterQuota(c.entity, c.key, c.value)
			if r := roundTrip[*kmsg.AlterClientQuotasResponse](p,
				req).Entries[0]; r.ErrorCode != kerr.InvalidRequest.Code || r.ErrorMessage == nil {
				t.Errorf("%s %s=%v: error %d", c.entity, c.key, c.value, r.ErrorCode)
			}
		}
		req := alterQuota("user=u", "no.such.key", 1)
		req.Entries = append(req.Entries, alterQuota("user=v", "producer_byte_rate", 7).Entries[0],
			alterQuota("user=v", "producer_byte_rate", 8).Entries[0])
		again := alterQuota("user=w", "producer_byte_rate", 7).Entries[0]
		again.Ops = append(again.Ops, again.Ops[0])
		req.Entries = append(req.Entries, again, alterQuota("user=x", "producer_byte_rate", 9).Entries[0])
		req.ValidateOnly = true
		for range 2 {
			resp := roundTrip[*kmsg.AlterClientQuotasResponse](p, req)
			var codes []int16
			for _, e := range resp.Entries {
				codes = append(codes, e.ErrorCode)
			}
			if want := []int16{42, 42, 42, 0}; fmt.Sprint(codes) != fmt.Sprint(want) {
				t.Errorf("errors %v, want %v", codes, want)
			}
			if got, _ := describeQuotas(p, 1, false, ""); req.ValidateOnly && len(got) > 0 {
				t.Errorf("validation changed %q", got)
			}
			req.ValidateOnly = false
		}
		if got, _ := describeQuotas(p, 1, false,
			""); strings.Join(got, "|") != "user=v producer_byte_rate:7|user=x producer_byte_rate:9" {
			t.Errorf("there are %q", got)
		}
		for filter, want := range map[string]*kerr.Error{
			"host=h": kerr.UnsupportedVersion, "=h": kerr.InvalidRequest, "user=u,user=v": kerr.InvalidRequest,
			"user=u,ip=::1": kerr.InvalidRequest,
		} {
			if _, code := describeQuotas(p, 1, false, filter); code != want.Code {
				t.Errorf("filter %s: error %d, want %v", filter, code, want)
			}
		}
	})
}

// The response names the client ID before the user, as Kafka's does, whatever the order in the request.
func TestOrderOfAlteredQuotaEntity(t *testing.T) {
	t.Parallel()
	brokertest.Run(t, func(t *testing.T) {
		p := startNode(t, Options{}).dial()
		for _, entity := range []string{"user=u,client-id=c", "client-id=c,user=u"} {
			resp := roundTrip[*kmsg.AlterClientQuotasResponse](p, alterQuota(entity, "producer_byte_rate", 5000))
			if got := resp.Entries[0].Entity; len(got) != 2 || got[0].Type != "client-id" || got[1].Type != "user" {
				t.Errorf("altering the quota of %s returned the entity %+v, want client-id and then user", entity, got)
			}
		}
	})
}
