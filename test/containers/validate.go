//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

const (
	chartDir = "cmd/chronik/packaging/helm"
	// kubernetesModule holds the OpenAPI document of Kubernetes.
	kubernetesModule = "k8s.io/kubernetes@v1.34.1"
)

// everyValue sets the values that the defaults leave empty.
var everyValue = []string{
	"--set", "replicas=5,tls.clientSecret=a,tls.peerSecret=b,storage.className=c,image.pullSecrets[0].name=d",
	"--set", "extraEnv[0].name=E,extraEnv[0].value=e,extraVolumes[0].name=f,extraVolumes[0].secret.secretName=f",
	"--set", "extraVolumeMounts[0].name=f,extraVolumeMounts[0].mountPath=/f,podAnnotations.g=h,nodeSelector.i=j",
	"--set", `tolerations[0].operator=Exists,settings.chronik\.admin\.security\.protocol=SSL`,
	"--set", "serviceAccount.create=true,serviceAccount.annotations.m=n,openShift=true,updateStrategy=OnDelete",
	"--set", "maintenancePods={0,4}",
	"--set-json", `affinity={"nodeAffinity":{}}`, "--set-json", `extraArgs=["--restore=s3://k/l?region=m"]`,
}

// validateChart checks the chart with helm, and what it renders with kubeconform.
func validateChart(o *options) error {
	dir, err := os.MkdirTemp("", "chronik-schemas")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := writeSchemas(dir, o.openAPI); err != nil {
		return err
	}
	for _, values := range [][]string{nil, everyValue} {
		if _, err := output("helm", append([]string{"lint", "--strict", chartDir}, values...)...); err != nil {
			return err
		}
		manifests, err := output("helm", append([]string{"template", "chronik", chartDir}, values...)...)
		if err != nil {
			return err
		}
		file := filepath.Join(dir, "manifests.yaml")
		if err := os.WriteFile(file, manifests, 0o644); err != nil {
			return err
		}
		summary, err := output("kubeconform", "-strict", "-summary", "-schema-location",
			filepath.Join(dir, "{{ .ResourceKind }}.json"), file)
		if err != nil {
			return err
		}
		fmt.Printf("helm lint passes; kubeconform: %s", summary)
	}
	return nil
}

// writeSchemas writes a JSON schema for each kind in the chart, in which unknown fields are errors.
func writeSchemas(dir, openAPI string) error {
	if openAPI == "" {
		var module struct{ Dir string }
		out, err := output("go", "-C", dir, "mod", "download", "-json", kubernetesModule)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(out, &module); err != nil {
			return err
		}
		openAPI = filepath.Join(module.Dir, "api/openapi-spec/swagger.json")
	}
	var document struct{ Definitions map[string]map[string]any }
	text, err := os.ReadFile(openAPI)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &document); err != nil {
		return err
	}
	for _, definition := range document.Definitions {
		if definition["properties"] != nil {
			definition["additionalProperties"] = false
		}
		if definition["format"] == "int-or-string" {
			definition["type"] = []string{"integer", "string"}
		}
	}
	for _, kind := range []string{
		"core.v1.ConfigMap", "core.v1.Service", "core.v1.ServiceAccount", "apps.v1.StatefulSet",
		"policy.v1.PodDisruptionBudget",
	} {
		schema, err := json.Marshal(map[string]any{
			"$ref": "#/definitions/io.k8s.api." + kind, "definitions": document.Definitions,
		})
		if err != nil {
			return err
		}
		name := strings.ToLower(kind[strings.LastIndex(kind, ".")+1:]) + ".json"
		if err := os.WriteFile(filepath.Join(dir, name), schema, 0o644); err != nil {
			return err
		}
	}
	return nil
}
