//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v4"
)

const (
	jobName       = "chronik"
	dashboardFile = "cmd/chronik/packaging/monitoring/grafana-dashboard.json"
	referenceFile = "docs/reference/metrics.md"
)

const prometheusConfig = `global: {scrape_interval: 1s, evaluation_interval: 500ms}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: %s
    authorization: {credentials: ` + adminToken + `}
    static_configs:
      - targets: [%s]
  - job_name: chronik-single
    static_configs:
      - targets: [%q]
  - job_name: chronik-backed-up
    static_configs:
      - targets: [%q]
  - job_name: chronik-only-copy
    static_configs:
      - targets: [%q]
  - job_name: chronik-tiered
    authorization: {credentials: ` + adminToken + `}
    static_configs:
      - targets: [%q]
  - job_name: chronik-pair
    static_configs:
      - targets: [%q, %q]
`

// prometheus is a running Prometheus server.
type prometheus struct {
	cmd     *exec.Cmd
	address string
}

// startPrometheus starts a server that scrapes the nodes and evaluates the rules, which it scales.
func startPrometheus(dir string, rules *ruleFile, c *cluster) (*prometheus, error) {
	scaleRules(rules)
	scaled, err := yaml.Marshal(rules)
	if err != nil {
		return nil, err
	}
	var targets []string
	for _, n := range c.Nodes {
		targets = append(targets, strconv.Quote(n.Admin))
	}
	config := fmt.Sprintf(prometheusConfig, jobName, strings.Join(targets, ", "), c.single.Admin, c.backedUp.Admin,
		c.onlyCopy.Admin, c.tiered.Admin, c.pair[0].Admin, c.pair[1].Admin)
	log, err := os.Create(filepath.Join(dir, "prometheus.log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	err = errors.Join(os.WriteFile(filepath.Join(dir, "alerts.yml"), scaled, 0o644),
		os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o644))
	if err != nil {
		return nil, err
	}
	address := c.spareAddress()
	cmd := exec.Command("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=prometheus",
		"--web.listen-address="+address)
	cmd.Dir, cmd.Stderr = dir, log
	return &prometheus{cmd, address}, cmd.Start()
}

func (p *prometheus) stop() {
	_ = p.cmd.Process.Kill() // fails only if it has exited already
	_ = p.cmd.Wait()
}

// get calls Prometheus's HTTP API, and decodes the data of the response.
func (p *prometheus) get(ctx context.Context, path string, query url.Values, data any) error {
	ctx, cancel := context.WithTimeout(ctx, waitLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, "GET", "http://"+p.address+"/api/v1/"+path+"?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body := struct {
		Error string
		Data  any
	}{Data: data}
	if err := json.NewDecoder(resp.Body).Decode(&body); err != nil || body.Error != "" {
		return fmt.Errorf("%s %v: %s %s", path, query, resp.Status, body.Error)
	}
	return nil
}

// expectData returns an error unless an expression has had a numeric value at some time since the test began.
func (p *prometheus) expectData(ctx context.Context, expr string) error {
	var data struct{ Result []struct{ Values [][2]any } }
	query := url.Values{
		"query": {expr}, "step": {"1"}, "start": {began.Format(time.RFC3339)}, "end": {time.Now().Format(time.RFC3339)},
	}
	if err := p.get(ctx, "query_range", query, &data); err != nil {
		return err
	}
	for _, series := range data.Result {
		if slices.ContainsFunc(series.Values, func(v [2]any) bool { return v[1] != "NaN" && v[1] != "+Inf" }) {
			return nil
		}
	}
	return fmt.Errorf("no data for %s", expr)
}

// alert is an active alert.
type alert struct {
	State       string
	Annotations map[string]string
}

// unexpandedTemplate matches what remains of a template that failed, or that named a label which the alert lacks.
var unexpandedTemplate = regexp.MustCompile("^$|<no value>|error expanding|  | [.,`]$| [.,] ")

func (a alert) checkAnnotations() error {
	for _, key := range []string{"summary", "next_step"} {
		if unexpandedTemplate.MatchString(a.Annotations[key]) {
			return fmt.Errorf("incomplete %s: %q", key, a.Annotations[key])
		}
	}
	return nil
}

// firingAlerts returns one firing alert of each rule that has any. A rule that cannot be evaluated is an error.
func (p *prometheus) firingAlerts(ctx context.Context) (map[string]alert, error) {
	var data struct {
		Groups []struct {
			Rules []struct {
				Name, LastError string
				Alerts          []alert
			}
		}
	}
	if err := p.get(ctx, "rules", nil, &data); err != nil {
		return nil, err
	}
	firing := map[string]alert{}
	for _, g := range data.Groups {
		for _, r := range g.Rules {
			if r.LastError != "" {
				return nil, fmt.Errorf("%s: %s", r.Name, r.LastError)
			}
			if i := slices.IndexFunc(r.Alerts, func(a alert) bool { return a.State == "firing" }); i >= 0 {
				firing[r.Name] = r.Alerts[i]
			}
		}
	}
	return firing, nil
}

// expectSilent returns an error if one of the named alerts fires.
func (p *prometheus) expectSilent(ctx context.Context, names []string) error {
	firing, err := p.firingAlerts(ctx)
	for name, a := range firing {
		if slices.Contains(names, name) {
			err = errors.Join(err, fmt.Errorf("%s fires: %s", name, a.Annotations["summary"]))
		}
	}
	return err
}

// dashboard is the part of a Grafana dashboard that holds queries.
type dashboard struct {
	Templating struct {
		List []struct{ Type, Query string }
	}
	Panels []struct {
		Title, Type string
		Targets     []struct{ Expr, LegendFormat string }
	}
}

func readDashboard(path string) (*dashboard, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	d := &dashboard{}
	return d, json.Unmarshal(text, d)
}

var (
	dashboardVariables = strings.NewReplacer(
		"$job", jobName, "$__rate_interval", "5s", "$node", ".*", "$topic", ".*", "$group", ".*")
	labelValuesQuery = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)
	legendLabel      = regexp.MustCompile(`\{\{(\w+)\}\}`)
)

// checkDashboard checks that every query of the dashboard returns data, with the labels that its legend shows. It
// returns the number of queries.
func checkDashboard(ctx context.Context, p *prometheus) (queries int, err error) {
	d, err := readDashboard(dashboardFile)
	if err != nil {
		return 0, err
	}
	expect := func(expr string, labels ...string) {
		queries++
		// The second operand has only an empty label set, so it removes the series that lack the label.
		for _, label := range labels {
			expr = fmt.Sprintf("(%s) unless on (%s) vector(0)", expr, label)
		}
		err = errors.Join(err, p.expectData(ctx, dashboardVariables.Replace(expr)))
	}
	for _, v := range d.Templating.List {
		if m := labelValuesQuery.FindStringSubmatch(v.Query); m != nil {
			expect(m[1], m[2])
		} else if v.Type == "query" {
			err = errors.Join(err, fmt.Errorf("cannot test the variable query %s", v.Query))
		}
	}
	for _, panel := range d.Panels {
		for _, t := range panel.Targets {
			var labels []string
			for _, m := range legendLabel.FindAllStringSubmatch(t.LegendFormat, -1) {
				labels = append(labels, m[1])
			}
			expect(t.Expr, labels...)
		}
	}
	return queries, err
}

// checkReference checks that the reference lists every metric of chronik that Prometheus has scraped, with its type.
func checkReference(ctx context.Context, p *prometheus) error {
	page, err := os.ReadFile(referenceFile)
	if err != nil {
		return err
	}
	var metadata map[string][]struct{ Type string }
	if err := p.get(ctx, "metadata", nil, &metadata); err != nil || len(metadata["chronik_node_info"]) == 0 {
		return errors.Join(err, errors.New("no metadata of the metrics"))
	}
	for name, m := range metadata {
		row := fmt.Sprintf("| `%s` | %s |", name, m[0].Type)
		if strings.HasPrefix(name, "chronik_") && !strings.Contains(string(page), row) {
			err = errors.Join(err, fmt.Errorf("%s lacks %s", referenceFile, row))
		}
	}
	return err
}
