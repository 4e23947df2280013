package definitions

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/metadata/acl"
	"chronik.dev/chronik/broker/security/dial"
	"chronik.dev/chronik/client/session"
	"chronik.dev/chronik/test/fakes/fakekafka"
)

// fakeCluster responds as Apache Kafka does where that differs from a node.
type fakeCluster struct {
	acls           []acl.Binding
	quotas         map[string]float64 // the produce rates of users
	hiddenSettings []string           // are set, and reported without a value
}

func (c *fakeCluster) respond(request kmsg.Request, port int32) kmsg.Response {
	switch r := request.(type) {
	case *kmsg.ApiVersionsRequest:
		resp := &kmsg.ApiVersionsResponse{}
		for key, version := range map[kmsg.Key]int16{
			kmsg.Metadata: 9, kmsg.DescribeACLs: 1, kmsg.DescribeConfigs: 1, kmsg.CreateTopics: 5,
			kmsg.DescribeClientQuotas: 0, kmsg.DescribeCluster: 0,
		} {
			supported := kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MaxVersion: version}
			resp.ApiKeys = append(resp.ApiKeys, supported)
		}
		return resp
	case *kmsg.MetadataRequest:
		return &kmsg.MetadataResponse{Brokers: []kmsg.MetadataResponseBroker{{Host: "127.0.0.1", Port: port}}}
	case *kmsg.DescribeClusterRequest:
		return &kmsg.DescribeClusterResponse{
			Brokers:                     []kmsg.DescribeClusterResponseBroker{{Host: "127.0.0.1", Port: port}},
			ClusterAuthorizedOperations: acl.Operations(acl.Cluster),
		}
	case *kmsg.DescribeConfigsRequest:
		described := kmsg.DescribeConfigsResponseResource{
			ResourceType: r.Resources[0].ResourceType, ResourceName: r.Resources[0].ResourceName,
			Configs: []kmsg.DescribeConfigsResponseResourceConfig{{Name: "num.partitions", Value: new("60")}},
		}
		for _, key := range c.hiddenSettings {
			described.Configs = append(described.Configs, kmsg.DescribeConfigsResponseResourceConfig{
				Name: key, IsSensitive: true, Source: kmsg.ConfigSourceStaticBrokerConfig,
			})
		}
		return &kmsg.DescribeConfigsResponse{Resources: []kmsg.DescribeConfigsResponseResource{described}}
	case *kmsg.DescribeACLsRequest:
		resp := &kmsg.DescribeACLsResponse{}
		for _, b := range c.acls {
			resp.Resources = append(resp.Resources, kmsg.DescribeACLsResponseResource{
				ResourceType: kmsg.ACLResourceType(b.Resource), ResourceName: b.Name,
				ResourcePatternType: kmsg.ACLResourcePatternType(b.Pattern),
				ACLs: []kmsg.DescribeACLsResponseResourceACL{{
					Principal: b.Principal, Host: b.Host, Operation: kmsg.ACLOperation(b.Operation),
					PermissionType: kmsg.ACLPermissionType(b.Permission),
				}},
			})
		}
		return resp
	case *kmsg.DescribeClientQuotasRequest:
		resp := &kmsg.DescribeClientQuotasResponse{}
		for user, rate := range c.quotas {
			resp.Entries = append(resp.Entries, kmsg.DescribeClientQuotasResponseEntry{
				Entity: []kmsg.DescribeClientQuotasResponseEntryEntity{{Type: "user", Name: &user}},
				Values: []kmsg.DescribeClientQuotasResponseEntryValue{{Key: "producer_byte_rate", Value: rate}},
			})
		}
		return resp
	case *kmsg.CreateTopicsRequest:
		return createTopicsWithinLimit(r)
	}
	return request.ResponseKind()
}

// createTopicsWithinLimit has a default of 60 partitions, which counts towards the limit of a request.
func createTopicsWithinLimit(r *kmsg.CreateTopicsRequest) kmsg.Response {
	resp, total := &kmsg.CreateTopicsResponse{}, int32(0)
	for _, t := range r.Topics {
		partitions := cmp.Or(max(t.NumPartitions, 0), 60)
		total += partitions
		resp.Topics = append(resp.Topics, kmsg.CreateTopicsResponseTopic{Topic: t.Topic, NumPartitions: partitions})
	}
	for i := range resp.Topics {
		if total > 10_000 {
			resp.Topics[i].ErrorCode = kerr.PolicyViolation.Code
		}
	}
	return resp
}

func (c *fakeCluster) connect(t *testing.T) *session.Session {
	config := session.Config{Address: fakekafka.Start(t, c.respond), Timeout: time.Hour, Dialer: &dial.Dialer{}}
	s, err := session.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func planText(t *testing.T, s *session.Session, text string) *Plan {
	t.Helper()
	wanted, err := readText(text)
	if err != nil {
		t.Fatalf("cannot read\n%s\n%v", text, err)
	}
	p, err := NewPlan(s, wanted, Options{Prune: Prefixes{"shop."}})
	if err != nil {
		t.Fatalf("cannot plan: %v", err)
	}
	return p
}

func onCards(principal string, p acl.Permission) acl.Binding {
	return acl.Binding{
		Resource: acl.Topic, Pattern: acl.Literal, Name: "shop.cards", Principal: principal, Host: acl.Wildcard,
		Operation: acl.Read, Permission: p,
	}
}

func TestExportOmitsWhatNoFileCanHave(t *testing.T) {
	c := &fakeCluster{quotas: map[string]float64{"shop.web": 1500, "shop.*": 1, "shop.a client:b": 1, "shop.idle": 0}}
	for _, principal := range []string{"User:eve", "Group:interns", "User:a, b", "User:caf\xe9", "User:"} {
		c.acls = append(c.acls, onCards(principal, acl.Deny))
	}
	s := c.connect(t)
	set, omitted, err := Export(s, nil, []string{ACLs, Quotas})
	if err != nil || len(omitted) != 7 {
		t.Fatalf("the export has omitted %q (%v), want four ACLs and three quotas", omitted, err)
	}
	var text strings.Builder
	set.Document().WriteYAML(&text)
	if p := planText(t, s, text.String()); p.HasDrift() {
		t.Errorf("the plan for the export is %q, want no change", p.DescribeChanges(false))
	}
}

func TestDefaultPartitionsCountTowardsARequest(t *testing.T) {
	text := "topics:\n"
	for i := range 200 {
		text += fmt.Sprintf("  t%d:\n", i)
	}
	p := planText(t, (&fakeCluster{}).connect(t), text)
	requests := 0
	p.eachBatch(func([]*Change) bool { requests++; return true })
	if len(p.Changes) != 200 || requests != 4 {
		t.Errorf("the plan has %d changes in %d requests, want 200 in 4", len(p.Changes), requests)
	}
}

func TestAccessWithHiddenSettings(t *testing.T) {
	const open, superUsers = "allow.everyone.if.no.acl.found", "super.users"
	const denial = `acls: [{principal: "*", deny: read, resources: topic:shop.cards}]`
	for _, c := range []struct {
		hidden     []string
		user, file string // the user may read shop.cards
		want       string // the kinds of the consequences that need consent
	}{
		// The topic loses its last ACL. The consequence "access" is that Kafka lists no clients.
		{nil, "User:app", "acls: []", "access"},
		{[]string{open}, "User:app", "acls: []", "widening widening access"},
		// Another topic gets its first ACL.
		{[]string{open}, "User:app", "acls: [{principal: app, allow: read, resources: [topic:shop.cards, topic:b]}]", ""},
		// The caller has every permission on the cluster, which has no ACL.
		{[]string{superUsers}, acl.Everyone, denial, "access"},
		{[]string{superUsers, open}, acl.Everyone, denial, "own-access access"},
	} {
		cluster := &fakeCluster{acls: []acl.Binding{onCards(c.user, acl.Allow)}, hiddenSettings: c.hidden}
		p := planText(t, cluster.connect(t), c.file)
		var kinds []string
		for _, consequence := range p.Consequences {
			if consequence.IsHarmful {
				kinds = append(kinds, consequence.Kind)
			}
		}
		if got := strings.Join(kinds, " "); got != c.want {
			t.Errorf("with %q hidden, %s has the consequences %+v, want consent for %q", c.hidden, c.file,
				p.Consequences, c.want)
		}
	}
}
