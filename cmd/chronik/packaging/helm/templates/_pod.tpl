{{/* The spec of every pod. */}}
{{- define "chronik.podSpec" -}}
{{- with include "chronik.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
# A node does not use the Kubernetes API. IRSA and EKS Pod Identity mount tokens of their own.
automountServiceAccountToken: false
enableServiceLinks: false
# A graceful shutdown transfers the node's leaderships and writes a checkpoint.
terminationGracePeriodSeconds: 120
securityContext:
  runAsNonRoot: true
  {{- /* OpenShift assigns IDs from the range of the namespace, and rejects all others. */}}
  {{- if not (or .Values.openShift (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
affinity:
  {{- with .Values.affinity }}{{ toYaml . | nindent 2 }}{{ else }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "chronik.selector" . | nindent 14 }}
  {{- end }}
containers:
  - name: chronik
    image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    args: {{ prepend .Values.extraArgs "serve" | toJson }}
    env:
      - {name: CHRONIKD_CONFIG, value: /etc/chronik/server.properties}
      # Commands in the pod connect to the name that the certificate is valid for.
      - name: POD_NAME
        valueFrom:
          fieldRef: {fieldPath: metadata.name}
      - {name: CHRONIKD_BOOTSTRAP, value: "$(POD_NAME).{{ include "chronik.domain" . }}:9092"}
      {{- if .Values.tls.clientSecret }}
      - {name: CHRONIKD_COMMAND_CONFIG, value: /etc/chronik/client.properties}
      {{- end }}
      {{- with .Values.extraEnv }}{{ toYaml . | nindent 6 }}{{ end }}
    ports:
      - {name: kafka, containerPort: 9092}
      - {name: peer, containerPort: 9192}
      - {name: admin, containerPort: 9644}
    # The admin endpoint opens before recovery begins, so a long recovery needs no startup probe.
    livenessProbe: {{- include "chronik.probe" (list . "/healthz") | nindent 6 }}
      periodSeconds: 10
      failureThreshold: 6
    # A pod is ready when all its replicas are in the ISR, so a rolling update waits until it has caught up.
    readinessProbe: {{- include "chronik.probe" (list . "/readyz?strict") | nindent 6 }}
      periodSeconds: 2
      failureThreshold: 1
    resources:
      requests: {cpu: {{ quote .Values.cpu }}, memory: {{ int .Values.memoryMiB }}Mi}
      limits: {memory: {{ int .Values.memoryMiB }}Mi}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
    volumeMounts:
      - {name: data, mountPath: /var/lib/chronik}
      - {name: settings, mountPath: /etc/chronik, readOnly: true}
      {{- if .Values.tls.clientSecret }}
      - {name: client-tls, mountPath: /etc/chronik-client, readOnly: true}
      {{- end }}
      {{- if .Values.tls.peerSecret }}
      - {name: peer-tls, mountPath: /etc/chronik-peer, readOnly: true}
      {{- end }}
      {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  - name: settings
    configMap: {name: {{ .Release.Name }}}
  {{- with .Values.tls.clientSecret }}
  - name: client-tls
    secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
  {{- end }}
  {{- with .Values.tls.peerSecret }}
  - name: peer-tls
    secret: {secretName: {{ quote . }}, defaultMode: 288} # 0440
  {{- end }}
  {{- with .Values.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
