package containers

import (
	"encoding/base64"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"chronik.dev/chronik/broker/cluster/peer"
	"chronik.dev/chronik/broker/config"
)

// object has the fields of a manifest that the tests read.
type object struct {
	Kind      string
	Metadata  struct{ Name string }
	Immutable bool
	Data      map[string]string
	Spec      struct {
		Template struct {
			Metadata struct{ Annotations map[string]string }
		}
		Ingress []struct {
			From  []any
			Ports []struct {
				Port    int
				EndPort int `yaml:"endPort"`
			}
		}
	}
}

// renderObjects returns the objects that `helm template` prints, by KIND/NAME.
func renderObjects(t *testing.T, render program, args ...string) map[string]object {
	t.Helper()
	objects := map[string]object{}
	for text := range strings.SplitSeq(render.run(t, args...), "\n---\n") {
		var o object
		check(t, yaml.Unmarshal([]byte(text), &o))
		objects[o.Kind+"/"+o.Metadata.Name] = o
	}
	return objects
}

func listPodSettings(objects map[string]object) []string {
	return strings.Fields(objects["StatefulSet/events"].Spec.Template.Metadata.Annotations["chronik/settings"])
}

const (
	optionalPeerTLS = "chronik.peer.tls.required=false"
	peerSecret      = "Secret/events-peer-tls"
	tokenSecret     = "Secret/events-admin-token"
)

func TestChartGeneratesCredentials(t *testing.T) {
	render := offlineHelm(t).with("template", "events", chartDir)
	first, second, dir := renderObjects(t, render), renderObjects(t, render), t.TempDir()
	for name, key := range map[string]string{peerSecret: "tls.key", tokenSecret: "token"} {
		if first[name].Data[key] == second[name].Data[key] || !first[name].Immutable {
			t.Fatalf("%s is missing, mutable, or the same in two installations: %+v", name, first[name])
		}
		for file, encoded := range first[name].Data {
			text, err := base64.StdEncoding.DecodeString(encoded)
			check(t, err)
			check(t, os.WriteFile(filepath.Join(dir, file), text, 0o600))
		}
	}
	_, err := peer.LoadTLS(peer.TLSFiles{Cert: dir + "/tls.crt", Key: dir + "/tls.key", CA: dir + "/ca.crt"},
		slog.New(slog.DiscardHandler))
	check(t, err)
	settings := listPodSettings(first)
	if !slices.Contains(settings, "chronik.peer.tls.cert=/etc/chronik-peer/tls.crt") ||
		!slices.Contains(settings, "chronik.admin.token.file=/etc/chronik-admin/token") ||
		slices.Contains(settings, optionalPeerTLS) {
		t.Errorf("the default settings do not require the certificate and the token: %q", settings)
	}

	const existing = `{"events-peer-tls": {"tls.key": "a2V5"}, "events-admin-token": {"token": "dG9rZW4="}}`
	upgraded := renderObjects(t, renderAgainst(t, "{}", existing, ""))
	key, token := upgraded[peerSecret].Data["tls.key"], upgraded[tokenSecret].Data["token"]
	if key != "a2V5" || token != "dG9rZW4=" {
		t.Errorf("an upgrade has replaced the Secrets %s with the key %q and the token %q", existing, key, token)
	}

	own := render.with("--set", "tls.peerSecret=a,adminTokenSecret=b")
	if manifests := own.run(t); strings.Contains(manifests, "kind: Secret") || manifests != own.run(t) {
		t.Errorf("with named Secrets, the manifests have a Secret or are not reproducible:\n%s", manifests)
	}
}

func TestChartChangesPeerTLSOfRunningPods(t *testing.T) {
	const pods = `{"0": {"metadata": {"annotations": {"chronik/settings": %q}}, "status": ` + ready + `,
		"spec": {"volumes": [{"name": "peer-tls", "secret": {"secretName": %q}}]}}}`
	// The CAs are "one", "two", and both of these.
	const secrets = `{"events-peer-tls": {"ca.crt": "b25l"}, "own": {"ca.crt": "dHdv"}, "both": {"ca.crt": "b25lCnR3bw=="}}`
	const withTLS = "chronik.peer.tls.cert=/etc/chronik-peer/tls.crt"
	for _, c := range []struct {
		settings, secret string // of the running pod
		change, why      string // why is empty if the upgrade is accepted
		isOptional       bool
	}{
		{"node.id=1", "", "replicas=3", "", true},
		{"node.id=1", "", "tls.peerSecret=own", "", true},
		{"node.id=1", "", "replicas=1,drainedNodes={2,3}", "", false},
		{"node.id=1", "", peerTLSRequired + "=true", "events-0 has no peer TLS", false},
		{withTLS + "\n" + optionalPeerTLS, "events-peer-tls", "replicas=3", "", false},
		{withTLS, "events-peer-tls", "tls.peerSecret=own", "Create own as a copy of events-peer-tls", false},
		{withTLS, "events-peer-tls", "tls.peerSecret=both", "", false},
		{withTLS, "own", "tls.peerSecret=", "Keep tls.peerSecret=own", false},
		{withTLS, "own", "tls.peerSecret=own", "", false},
	} {
		manifests, err := renderAgainst(t, fmt.Sprintf(pods, c.settings, c.secret), secrets, "").
			try("--set", c.change, "--show-only", "templates/statefulset.yaml")
		isOptional := strings.Contains(manifests, optionalPeerTLS)
		if (err == nil) != (c.why == "") || !strings.Contains(fmt.Sprint(err), c.why) || isOptional != c.isOptional {
			t.Errorf("%+v: got the error %v, and optional TLS is %t", c, err, isOptional)
		}
	}
}

func TestChartNetworkPolicy(t *testing.T) {
	const other = `{"metadata": {"name": "other"}, "spec": {"policyTypes": ["Ingress"], "podSelector": %s}}`
	const expression = `{"matchExpressions": [{"key": "app.kubernetes.io/name", "operator": %q, "values": ["chronik"]}]}`
	all := []int{9092, 9644, 19092}
	for _, c := range []struct {
		values, policies string
		open             []int // the ports that any source may reach
	}{
		{"replicas=3", "", all},
		{"networkPolicy=null", "", all}, // as with --reuse-values
		{"networkPolicy.adminFrom[0].ipBlock.cidr=10.0.0.0/8", "", []int{9092, 19092}},
		{"networkPolicy.clientsFrom[0].ipBlock.cidr=10.0.0.0/8", "", []int{9644}},
		{"replicas=3", fmt.Sprintf(other, `{}`), nil},
		{"replicas=3", strings.Replace(fmt.Sprintf(other, `{}`), "other", "events", 1), all},
		{"replicas=3", strings.Replace(fmt.Sprintf(other, `{}`), "Ingress", "Egress", 1), all},
		{"podLabels.team=a", fmt.Sprintf(other, `{"matchLabels": {"team": "a"}}`), nil},
		{"podLabels.team=b", fmt.Sprintf(other, `{"matchLabels": {"team": "a"}}`), all},
		{"replicas=3", fmt.Sprintf(other, fmt.Sprintf(expression, "In")), nil},
		{"replicas=3", fmt.Sprintf(other, fmt.Sprintf(expression, "NotIn")), all},
	} {
		policy := renderObjects(t, renderAgainst(t, "{}", "{}", c.policies), "--set", c.values)["NetworkPolicy/events"]
		open := slices.DeleteFunc([]int{9092, 9192, 9644, 19092}, func(port int) bool { return !policy.opens(port) })
		if len(policy.Spec.Ingress) == 0 || !slices.Equal(open, c.open) {
			t.Errorf("with %s and the policies %s: got the open ports %v in %+v, want %v", c.values, c.policies, open,
				policy.Spec.Ingress, c.open)
		}
	}
}

// The chart writes no rule for every source where a policy may exist that Helm does not see.
func TestChartKeepsUnseenPolicies(t *testing.T) {
	const (
		own     = `{"metadata": {"name": "events"}, "spec": {"policyTypes": ["Ingress"], "ingress": [%s]}}`
		clients = "networkPolicy.clientsFrom[0].ipBlock.cidr=10.0.0.0/8"
		both    = clients + ",networkPolicy.adminFrom[0].ipBlock.cidr=10.0.0.0/8"
		cilium  = "cilium.io/v2"
	)
	for _, c := range []struct {
		api, values, policies string // without an API, Helm cannot read the cluster
		want                  string
	}{
		{"", "replicas=3", "", "no policy"},
		{"", clients, "", "a question"},
		{"", both, "", "closed ports"},
		{cilium, "replicas=3", "", "no policy"},
		{"policy.networking.k8s.io/v1alpha1", "replicas=3", "", "no policy"},
		{"networking.k8s.aws/v1alpha1/ClusterNetworkPolicy", "replicas=3", "", "no policy"},
		{"networking.k8s.io/v1/NetworkPolicy", "replicas=3", "", "open ports"},
		{cilium, both, "", "closed ports"},
		{cilium, "replicas=3", fmt.Sprintf(own, `{"ports": [{"port": 9092}]}`), "a question"},
		{cilium, "networkPolicy.enabled=false", fmt.Sprintf(own, `{"ports": [{"port": 9092}]}`), "no policy"},
		{cilium, "replicas=3", fmt.Sprintf(own, `{"from": [{"podSelector": {}}]}`), "closed ports"},
	} {
		render := offlineHelm(t).with("template", "events", chartDir, "--set", c.values)
		if c.api != "" {
			render = renderAgainst(t, "{}", "{}", c.policies).with("--api-versions", c.api, "--set", c.values)
		}
		got := "a question"
		if _, err := render.try(); err == nil {
			switch policy, exists := renderObjects(t, render)["NetworkPolicy/events"]; {
			case !exists:
				got = "no policy"
			case policy.opens(9092) || policy.opens(9644):
				got = "open ports"
			default:
				got = "closed ports"
			}
		} else if !strings.Contains(err.Error(), "Set both networkPolicy.clientsFrom") {
			t.Fatal(err)
		}
		if got != c.want {
			t.Errorf("with the API %q, %s and the policies %s: got %s, want %s", c.api, c.values, c.policies, got,
				c.want)
		}
	}
}

// opens reports whether a NetworkPolicy admits every source to a port.
func (o object) opens(port int) bool {
	for _, rule := range o.Spec.Ingress {
		isCovered := len(rule.Ports) == 0
		for _, p := range rule.Ports {
			isCovered = isCovered || (p.Port <= port && port <= max(p.Port, p.EndPort))
		}
		if isCovered && len(rule.From) == 0 {
			return true
		}
	}
	return false
}

func TestChartRejectsSecrets(t *testing.T) {
	render := offlineHelm(t).with("template", "events", chartDir, "--set-json")
	const marker, url = "planted-marker", "https://user:planted-marker@example.org/path"
	variables := map[string]string{ // by the values that must be rejected
		`settings={"listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": "` + marker + `"}`: "LISTENER_NAME_SASL__SSL_SCRAM___SHA___512_SASL_JAAS_CONFIG",

		`settings={"sasl.oauthbearer.jwks.endpoint.url": "` + url + `"}`: "SASL_OAUTHBEARER_JWKS_ENDPOINT_URL",
		`extraArgs=["--set", "ssl.key.password=` + marker + `"]`:         "SSL_KEY_PASSWORD",
		`extraArgs=["--set=ssl.key.password=` + marker + `"]`:            "SSL_KEY_PASSWORD",
		`extraArgs=["--restore=` + url + `"]`:                            "RESTORE",
		`extraArgs=["--restore", "` + url + `"]`:                         "RESTORE",
	}
	harmless := []string{`"ssl.keystore.password": ""`}
	for _, key := range config.BrokerKeys() {
		if key.Type == config.Password {
			variable := strings.ToUpper(strings.ReplaceAll(key.Name, ".", "_"))
			variables[fmt.Sprintf("settings={%q: %q}", key.Name, marker)] = variable
		} else {
			harmless = append(harmless, fmt.Sprintf(`%q: "s3://bucket:9000/prefix"`, key.Name))
		}
	}
	render.run(t, "settings={"+strings.Join(harmless, ",")+"}")
	for values, variable := range variables {
		_, err := render.try(values)
		_, message, _ := strings.Cut(fmt.Sprint(err), "\n") // the first line has the command
		if !strings.Contains(message, "{name: CHRONIKD_"+variable+",") || strings.Contains(message, marker) {
			t.Errorf("with %s: got %v, want a rejection that names CHRONIKD_%s and not the secret", values, err, variable)
		}
	}
}
