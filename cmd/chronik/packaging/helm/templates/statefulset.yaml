{{- /* A change of the settings starts a rolling update. The list of peers is left out, because only a node that starts
needs it, so adding or removing pods does not restart the others. */}}
{{- $settings := include "chronik.properties" . | replace (include "chronik.addresses" (list . 9192)) "" | sha256sum }}
{{- $spec := include "chronik.podSpec" . | trim }}
{{- /* This checksum tells which pods an update would restart. It ignores comments and formatting. */}}
{{- $checksum := list $settings (fromYaml $spec) (.Values.podAnnotations | default dict) | toJson | sha256sum }}
{{- $strategy := .Values.updateStrategy | default "RollingUpdate" }}
{{- if eq $strategy "RollingUpdate" }}{{ include "chronik.checkUpdate" (list . $checksum) }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "chronik.labels" . | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # No pod becomes ready without the others, so they must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $strategy }}
  selector:
    matchLabels: {{- include "chronik.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "chronik.selector" . | nindent 8 }}
      annotations:
        checksum/settings: {{ $settings }}
        checksum/pod: {{ $checksum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec: {{- $spec | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
