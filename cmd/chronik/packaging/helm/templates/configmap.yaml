apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
data:
  server.properties: | {{- include "chronik.properties" . | trim | nindent 4 }}
    {{- /* This setting is outside the checksums, so that it restarts no pod. */}}
    {{- with .Values.maintenancePods }}
    {{- $nodes := list }}
    {{- range . }}
    {{- if ge (int .) (int $.Values.replicas) }}
    {{- fail (printf "maintenancePods: there is no pod %s-%d; pods are numbered from 0" $.Release.Name (int .)) }}
    {{- end }}
    {{- $nodes = append $nodes (add1 .) }}
    {{- end }}
    chronik.maintenance.nodes={{ join "," $nodes }}
    {{- end }}
  {{- if .Values.tls.clientSecret }}
  # For commands in a pod. All pods have the same certificate, so they can trust it without the CA, which not every
  # Secret includes.
  client.properties: |
    security.protocol=SSL
    ssl.truststore.location=/etc/chronik-client/tls.crt
  {{- end }}
