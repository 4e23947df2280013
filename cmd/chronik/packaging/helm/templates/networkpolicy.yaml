{{- /* Prints "true" if another policy restricts who reaches the pods. Policies add up, so an open rule would undo it. */}}
{{- define "chronik.isIsolated" -}}
{{- $labels := include "chronik.podLabels" . | fromYaml }}
{{- range (include "chronik.livePolicies" . | fromJson).items }}
{{- $matches := and (ne .metadata.name (include "chronik.fullname" $)) (has "Ingress" .spec.policyTypes) }}
{{- range $key, $value := (.spec.podSelector).matchLabels }}
{{- $matches = and $matches (hasKey $labels $key) (eq (get $labels $key) $value) }}
{{- end }}
{{- range (.spec.podSelector).matchExpressions }}
{{- $isFound := and (hasKey $labels .key) (or (not .values) (has (get $labels .key) .values)) }}
{{- $matches = and $matches (eq $isFound (has .operator (list "In" "Exists"))) }}
{{- end }}
{{- if $matches }}true{{ end }}
{{- end }}
{{- end }}

{{- /*
Prints why the chart cannot tell whether another policy restricts the pods, if it cannot. The policies of a network
plugin and those of the whole cluster have their own APIs, which the user of Helm may not be allowed to read.
*/}}
{{- define "chronik.whyPoliciesUnknown" -}}
{{- $groups := list "cilium.io" "crd.projectcalico.org" "projectcalico.org" "crd.antrea.io" "policy.networking.k8s.io" }}
{{- $found := list }}
{{- range .Capabilities.APIVersions }}
{{- $group := first (splitList "/" .) }}
{{- if or (has $group $groups) (and (hasSuffix "NetworkPolicy" .) (ne $group "networking.k8s.io")) }}
{{- $found = append $found $group }}
{{- end }}
{{- end }}
{{- if $found }}the cluster has policies of the API {{ first $found }}
{{- else if not (hasKey (include "chronik.livePolicies" . | fromJson) "items") }}Helm cannot read the cluster
{{- end }}
{{- end }}

{{- /* Prints "open" or "closed" if the release has a policy, by whether one of its rules admits every source. */}}
{{- define "chronik.ownPolicy" -}}
{{- range (include "chronik.livePolicies" . | fromJson).items }}
{{- if eq .metadata.name (include "chronik.fullname" $) }}
{{- $state := "closed" }}
{{- range .spec.ingress }}{{ if not .from }}{{ $state = "open" }}{{ end }}{{ end }}
{{- $state }}
{{- end }}
{{- end }}
{{- end }}

{{- $values := .Values.networkPolicy | default dict }}
{{- $isEnabled := dig "enabled" true $values }}
{{- $isOpen := false }}
{{- if and $isEnabled (not (and $values.clientsFrom $values.adminFrom)) (not (include "chronik.isIsolated" .)) }}
{{- $why := include "chronik.whyPoliciesUnknown" . }}
{{- $own := include "chronik.ownPolicy" . }}
{{- if not $why }}
{{- $isOpen = true }}
{{- else if eq $own "closed" }}
{{- /* The ports without a list of sources stay closed. */}}
{{- else if or $own $values.clientsFrom $values.adminFrom }}
{{- fail (printf "%s, so a rule for every source could open a port that another policy has closed. Set both networkPolicy.clientsFrom and networkPolicy.adminFrom, where [{\"namespaceSelector\": {}}] admits all pods. Or set networkPolicy.enabled=false, and let your own policies admit the clients and the pods of the release" $why) }}
{{- else }}
{{- /* Any policy would either open the ports or close them. Without one, the peer port still requires a certificate. */}}
{{- $isEnabled = false }}
{{- end }}
{{- end }}
{{- if $isEnabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "chronik.fullname" . }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "chronik.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "chronik.selector" . | nindent 14 }}
    {{- if or $isOpen $values.clientsFrom }}
    # The ranges cover further listeners in the settings. Not every network plugin supports them.
    - ports:
        - {port: 9092}
        - {port: 1, endPort: 9191}
        - {port: 9193, endPort: 9643}
        - {port: 9645, endPort: 65535}
      {{- with $values.clientsFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    {{- if or $isOpen $values.adminFrom }}
    - ports:
        - {port: 9644}
      {{- with $values.adminFrom }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end }}
