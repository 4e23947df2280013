{{/* The pods of the release in the Kubernetes cluster, as JSON by ordinal. Without a cluster there are none. */}}
{{- define "chronik.livePods" -}}
{{- $pods := dict }}
{{- range $i := until (int .Values.replicas) }}
{{- with lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $.Release.Name $i) }}
{{- $_ := set $pods (toString $i) . }}
{{- end }}
{{- end }}
{{- toJson $pods }}
{{- end }}
