# The number of nodes. With fewer than three, the cluster does not tolerate the failure of a node.
replicas: 3

image:
  # No image is published. Build one from the Dockerfile, and push it where the Kubernetes nodes can pull it.
  repository: chronik
  tag: latest
  pullPolicy: IfNotPresent
  pullSecrets: []

# The memory request and limit of each node, at least 256. The node's buffers are sized from it.
memoryMiB: 1024
# The CPU request. There is no limit, because throttling would delay heartbeats.
cpu: 500m

storage:
  size: 20Gi
  # Empty selects the default storage class.
  className: ""

# Names of Secrets with the keys tls.crt and tls.key, as cert-manager writes them. Empty means plaintext.
tls:
  # For Kafka clients. The certificate must be valid for *.RELEASE.NAMESPACE.svc.cluster.local.
  clientSecret: ""
  # For mTLS between the nodes. It also needs ca.crt, of a CA that signs only for this cluster.
  peerSecret: ""

# Settings of every node, such as log.retention.hours: 24. They override those of the chart.
settings: {}
# More arguments for chronik serve, such as --restore=s3://BUCKET/PREFIX.
extraArgs: []
# More environment variables, volumes and mounts, in the syntax of a pod. Use them for settings that are secrets.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The ordinals of pods that do not start their node, so that the offline tools can run in them, such as [2].
maintenancePods: []
# RollingUpdate restarts the pods after a change. With OnDelete, a pod gets the change only when you delete it.
updateStrategy: RollingUpdate

serviceAccount:
  create: false
  # Empty selects the name of the release if create is true, and otherwise the default account of the namespace.
  name: ""
  # Of the account that is created, such as eks.amazonaws.com/role-arn.
  annotations: {}
# Leaves the user and the group to OpenShift. Helm detects OpenShift by itself, unless it renders without a cluster.
openShift: false

clusterDomain: cluster.local
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Empty prefers a different Kubernetes node for each pod.
affinity: {}
