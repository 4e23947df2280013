package protocol

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"chronik.dev/chronik/broker/brokertest"
	"chronik.dev/chronik/broker/metadata/acl"
)

var recordACLs = flag.String("record-acls", "",
	"write testdata/kafka-4.3-acls.txt from the SASL listener of an Apache Kafka broker at this address (fresh)")

const aclGolden = "testdata/kafka-4.3-acls.txt"

// secured holds the settings with which both chronik and Apache Kafka produce the ACL transcript.
var secured = []string{
	"sasl.enabled.mechanisms=PLAIN",
	`listener.name.sasl_plaintext.plain.sasl.jaas.config=` +
		`org.apache.kafka.common.security.plain.PlainLoginModule required ` +
		`user_admin="p" user_nobody="p" user_reader="p" user_owner="p";`,
	"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
	"super.users=User:admin;User:ANONYMOUS",
}

// TestLikeKafkaWithACLs sends every version of every API as a user without permissions, one with a few, one with all,
// and without authentication. It compares the results with those of Apache Kafka 4.3.1 in testdata/kafka-4.3-acls.txt.
// To record that file, replace SETTINGS by the variable secured and run:
//
//	clients=PLAINTEXT://127.0.0.1:9092,SASL_PLAINTEXT://127.0.0.1:9095
//	test/kafka/kafka start DIR listeners=$clients,CONTROLLER://127.0.0.1:10093 advertised.listeners=$clients \
//	  listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT SETTINGS
//	test/kafka/kafka tool features --bootstrap-server 127.0.0.1:9092 disable \
//	  --feature share.version --feature streams.version
//	go test ./broker/protocol -run LikeKafkaWithACLs -args -record-acls 127.0.0.1:9095
func TestLikeKafkaWithACLs(t *testing.T) {
	t.Parallel()
	if *recordACLs != "" {
		lines := (&aclTranscript{t: t, addr: *recordACLs}).all()
		if err := os.WriteFile(aclGolden, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	brokertest.Run(t, func(t *testing.T) {
		text, err := os.ReadFile(aclGolden)
		if err != nil {
			t.Fatal(err)
		}
		n := startNode(t, Options{}, append([]string{
			"listeners=SASL_PLAINTEXT://127.0.0.1:0", "connection.failed.authentication.delay.ms=0",
		}, secured...)...)
		// The transcript is that of a Kafka without share groups.
		disable := &kmsg.UpdateFeaturesRequest{Version: 2, TimeoutMillis: 30_000}
		disable.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: "share.version", UpgradeType: 3}}
		admin := (&aclTranscript{t: t, addr: n.Address()}).connectAs("admin")
		if code := roundTrip[*kmsg.UpdateFeaturesResponse](admin, disable).ErrorCode; code != 0 {
			t.Fatalf("disable share groups: %s", kerrName(code))
		}
		want, got := map[string]string{}, map[string]string{}
		read := func(lines []string, into map[string]string) {
			for _, line := range lines {
				name, outcome, _ := strings.Cut(line, ": ")
				into[name] = outcome
			}
		}
		read(strings.Split(strings.TrimSpace(string(text)), "\n"), want)
		read((&aclTranscript{t: t, addr: n.Address()}).all(), got)
		for name, outcome := range want {
			ours, differs := aclDifferences[name]
			if !differs {
				ours = outcome
			}
			if got[name] != ours {
				t.Errorf("%s\n\tKafka:   %s\n\tchronik: %s", name, outcome, got[name])
			}
		}
		for name := range got {
			if _, there := want[name]; !there {
				t.Errorf("%s is not in %s", name, aclGolden)
			}
		}
	})
}

// aclDifferences lists chronik's results where they deliberately differ from Kafka's.
var aclDifferences = map[string]string{
	// chronik checks the permissions before the feature level.
	"nobody ShareGroupHeartbeat 1-1":       "ErrorCode=GROUP_AUTHORIZATION_FAILED",
	"nobody ShareGroupDescribe 1-1":        "Groups.ErrorCode=GROUP_AUTHORIZATION_FAILED",
	"nobody DescribeShareGroupOffsets 0-1": "Groups.ErrorCode=GROUP_AUTHORIZATION_FAILED",
	"nobody AlterShareGroupOffsets 0-0":    "ErrorCode=GROUP_AUTHORIZATION_FAILED",
	"nobody DeleteShareGroupOffsets 0-0":   "ErrorCode=GROUP_AUTHORIZATION_FAILED",
	"reader DeleteShareGroupOffsets 0-0":   "ErrorCode=GROUP_AUTHORIZATION_FAILED",
	// Kafka sends no response to this denial.
	"nobody DescribeUserScramCredentials 0-0": "ErrorCode=CLUSTER_AUTHORIZATION_FAILED",
	"reader DescribeUserScramCredentials 0-0": "ErrorCode=CLUSTER_AUTHORIZATION_FAILED",
}

// aclTranscript records the results of requests from several users.
type aclTranscript struct {
	t     *testing.T
	addr  string
	topic [16]byte
	lines []string
}

func (x *aclTranscript) dial() *peer { return dialAddress(x.t, x.addr) }

// connectAs returns a connection that has authenticated as user.
func (x *aclTranscript) connectAs(user string) *peer {
	p := x.dial()
	hello := withVersion(kmsg.NewPtrSASLHandshakeRequest(), 1)
	hello.Mechanism = "PLAIN"
	if r := roundTrip[*kmsg.SASLHandshakeResponse](p, hello); r.ErrorCode != 0 {
		x.t.Fatalf("handshake: %s", kerrName(r.ErrorCode))
	}
	token := withVersion(kmsg.NewPtrSASLAuthenticateRequest(), 2)
	token.SASLAuthBytes = []byte("\x00" + user + "\x00p")
	if r := roundTrip[*kmsg.SASLAuthenticateResponse](p, token); r.ErrorCode != 0 {
		x.t.Fatalf("authenticate as %s: %s: %s", user, kerrName(r.ErrorCode), *r.ErrorMessage)
	}
	return p
}

func (x *aclTranscript) all() []string {
	admin := x.connectAs("admin")
	roundTrip[*kmsg.CreateTopicsResponse](admin, createOne("t", 1, 1))
	for ready := false; !ready; time.Sleep(10 * time.Millisecond) {
		m := roundTrip[*kmsg.MetadataResponse](admin, metadataRequest(12, false, "t"))
		x.topic = m.Topics[0].TopicID
		ready = m.Topics[0].ErrorCode == 0 && m.Topics[0].Partitions[0].ErrorCode == 0
	}
	x.coordinators(admin)
	x.grant(admin)
	// Kafka's authorizer applies new ACLs asynchronously.
	time.Sleep(300 * time.Millisecond)
	for _, user := range []string{"nobody", "reader", "owner"} {
		x.each(func(a *api, version int16, req kmsg.Request) string {
			p := x.connectAs(user)
			defer p.nc.Close()
			p.send(req)
			_ = p.nc.SetReadDeadline(time.Now().Add(5 * time.Second))
			head := make([]byte, 8)
			if _, err := io.ReadFull(p.nc, head); err != nil {
				return "no answer"
			}
			rest := make([]byte, binary.BigEndian.Uint32(head)-4)
			_, err := io.ReadFull(p.nc, rest)
			resp := req.ResponseKind()
			if err != nil ||
				resp.ReadFrom(rest[map[bool]int{true: 1}[resp.IsFlexible() && a.key != keyAPIVersions]:]) != nil {
				return "an answer that does not decode"
			}
			var found []string
			collectOutcome(reflect.ValueOf(resp).Elem(), "", &found)
			// For this user only the authorization matters, not the result of the request.
			if user == "owner" {
				found = slices.DeleteFunc(found, func(s string) bool {
					return !strings.Contains(s, "AUTHORIZATION") && !strings.Contains(s, "Operations")
				})
			}
			slices.Sort(found)
			return strings.Join(slices.Compact(found), ", ")
		}, user)
	}
	x.each(func(_ *api, _ int16, req kmsg.Request) string {
		p := x.dial()
		defer p.nc.Close()
		p.send(req)
		if n, err := p.nc.Read(make([]byte, 1)); n == 0 && errors.Is(err, io.EOF) {
			return "the connection ends"
		}
		return "answered"
	}, "stranger")
	return x.lines
}

// coordinators waits until the coordinators of all groups in the transcript are ready.
func (x *aclTranscript) coordinators(admin *peer) {
	groups := []string{"commits", "g", "h", "absent", "beat0", "beat1"}
	for v := range 10 {
		groups = append(groups, fmt.Sprintf("join%d", v))
	}
	find, fetch := withVersion(kmsg.NewPtrFindCoordinatorRequest(), 6), withVersion(kmsg.NewPtrOffsetFetchRequest(), 8)
	find.CoordinatorKeys = groups
	for _, g := range groups {
		fetch.Groups = append(fetch.Groups, kmsg.OffsetFetchRequestGroup{Group: g})
	}
	for ready := false; !ready; time.Sleep(100 * time.Millisecond) {
		ready = true
		for _, c := range roundTrip[*kmsg.FindCoordinatorResponse](admin, find).Coordinators {
			ready = ready && c.ErrorCode == 0
		}
		for _, g := range roundTrip[*kmsg.OffsetFetchResponse](admin, fetch).Groups {
			ready = ready && g.ErrorCode == 0
		}
	}
}

// grant creates the ACLs of the transcript's users.
func (x *aclTranscript) grant(admin *peer) {
	req := withVersion(kmsg.NewPtrCreateACLsRequest(), 3)
	add := func(kind acl.Resource, pattern acl.Pattern, name, user string, op acl.Operation) {
		req.Creations = append(req.Creations, kmsg.CreateACLsRequestCreation{ResourceType: kmsg.ACLResourceType(kind),
			ResourceName: name, ResourcePatternType: kmsg.ACLResourcePatternType(pattern),
			Principal: "User:" + user, Host: "*", Operation: kmsg.ACLOperation(op),
			PermissionType: kmsg.ACLPermissionTypeAllow})
	}
	add(acl.Topic, acl.Prefixed, "t", "reader", acl.Describe)
	add(acl.Group, acl.Literal, "*", "reader", acl.Read)
	for _, kind := range []acl.Resource{acl.Topic, acl.Group, acl.TransactionalID} {
		add(kind, acl.Literal, "*", "owner", acl.All)
	}
	add(acl.Cluster, acl.Literal, acl.ClusterName, "owner", acl.All)
	for _, r := range roundTrip[*kmsg.CreateACLsResponse](admin, req).Results {
		if r.ErrorCode != 0 {
			x.t.Fatalf("create an ACL: %s: %s", kerrName(r.ErrorCode), *r.ErrorMessage)
		}
	}
}

// each records the result of every API. Consecutive versions with the same result share a line.
func (x *aclTranscript) each(do func(a *api, version int16, req kmsg.Request) string, user string) {
	var last *api
	first, before, lastResult := int16(0), int16(0), ""
	end := func() {
		if last != nil {
			x.lines = append(x.lines, fmt.Sprintf("%s %s %d-%d: %s", user, last.name, first, before, lastResult))
		}
	}
	eachVersion(func(a *api, version int16) {
		if user != "stranger" && (a.key == keySaslHandshake || a.key == keySaslAuthenticate ||
			a.key == keyAPIVersions) {
			return
		}
		req := sampleRequest(a.key, version, x.topic)
		switch r := req.(type) {
		case *kmsg.JoinGroupRequest:
			// In a shared group, the request would wait for the other members.
			r.Group += user
		case *kmsg.MetadataRequest:
			r.IncludeClusterAuthorizedOperations, r.IncludeTopicAuthorizedOperations = true, true
		case *kmsg.DescribeGroupsRequest:
			r.IncludeAuthorizedOperations = true
		case *kmsg.DescribeClusterRequest:
			r.IncludeClusterAuthorizedOperations = true
		}
		now := do(a, version, req)
		if a != last || now != lastResult {
			end()
			last, first, lastResult = a, version, now
		}
		before = version
	})
	end()
}

// collectOutcome lists the error codes and authorized operations of a response.
func collectOutcome(v reflect.Value, path string, found *[]string) {
	for i := range v.NumField() {
		name, f := v.Type().Field(i).Name, v.Field(i)
		switch {
		case strings.HasSuffix(name, "ErrorCode"):
			*found = append(*found, fmt.Sprintf("%s%s=%s", path, name, kerrName(int16(f.Int()))))
		case strings.HasSuffix(name, "AuthorizedOperations") && f.Int() != operationsOmitted:
			*found = append(*found, fmt.Sprintf("%s%s=%d", path, name, f.Int()))
		case f.Kind() == reflect.Slice && f.Type().Elem().Kind() == reflect.Struct:
			for j := range f.Len() {
				collectOutcome(f.Index(j), path+name+".", found)
			}
		}
	}
}
