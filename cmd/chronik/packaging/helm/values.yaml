# The number of nodes. With fewer than three, the cluster does not tolerate the failure of a node.
replicas: 3
# To lower replicas, first drain the nodes that it removes, and then list their IDs here, such as [4, 5].
drainedNodes: []

image:
  # No image is published. Build one from the Dockerfile, and push it where the Kubernetes nodes can pull it.
  repository: chronik
  tag: latest
  # Such as sha256:..., in place of the tag.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The memory request and limit of each node, at least 256. The node's buffers are sized from it.
memoryMiB: 1024
# The CPU request. There is no limit, because throttling would delay heartbeats.
cpu: 500m
# Requests and limits in the syntax of a container. They override memoryMiB and cpu. A memory request or limit that is
# given alone stands for both.
resources: {}

storage:
  # If you raise it later, helm upgrade prints the steps that enlarge the volumes.
  size: 20Gi
  # Empty selects the default storage class.
  className: ""

# Names of Secrets with the keys tls.crt and tls.key, as cert-manager writes them.
tls:
  # For Kafka clients. The certificate must be valid for *.NAME.NAMESPACE.svc.cluster.local. Empty means plaintext.
  clientSecret: ""
  # For mTLS between the nodes. It also needs ca.crt, of a CA that signs only for this cluster.
  # If it is empty, the chart generates the Secret NAME-peer-tls. Set it for helm template and Argo CD.
  peerSecret: ""
# The name of a Secret whose key "token" the admin endpoint requires, for everything except the health checks.
# If it is empty, the chart generates the Secret NAME-admin-token. Set it for helm template and Argo CD.
adminTokenSecret: ""

# The policy admits only the pods of the release to the peer port.
networkPolicy:
  enabled: true
  # The sources that may reach the client listeners and the admin endpoint, in the syntax of a policy's "from".
  # Empty admits all sources, unless Helm finds another policy that selects the pods. If Helm cannot see all policies,
  # as with Cilium, Calico or helm template, the chart creates its policy only if both are set.
  clientsFrom: []
  adminFrom: []

# Settings of every node, such as log.retention.hours: 24. They override those of the chart.
# They are visible in an annotation of each pod, so the chart rejects secrets here and in extraArgs.
settings: {}
# More arguments for chronik serve, such as --restore=s3://BUCKET/PREFIX.
extraArgs: []
# More environment variables, volumes and mounts, in the syntax of a pod. Use them for settings that are secrets.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The ordinals of pods that do not start their node, so that the offline tools can run in them, such as [2].
maintenancePods: []
# With OnDelete, a pod gets a change when you delete it; helm upgrade prints the commands. With RollingUpdate,
# Kubernetes restarts the pods by itself, even one that the cluster cannot spare.
updateStrategy: OnDelete

serviceAccount:
  create: false
  # Empty selects NAME if create is true, and otherwise the default account of the namespace.
  name: ""
  # Of the account that is created, such as eks.amazonaws.com/role-arn.
  annotations: {}
# Leaves the user and the group to OpenShift. Helm detects OpenShift by itself, unless it renders without a cluster.
openShift: false
# Keys that replace those of the chart, for the pod and for its container.
podSecurityContext: {}
securityContext: {}

# NAME, the name of all objects, is that of the release. nameOverride is appended to it, and fullnameOverride replaces
# it. Neither can change after the installation.
nameOverride: ""
fullnameOverride: ""
# The chart ignores this. A parent chart can use it as the condition of its dependency.
enabled: true

clusterDomain: cluster.local
# Labels of all objects and pods, except for the volume claims.
commonLabels: {}
podLabels: {}
podAnnotations: {}
service:
  annotations: {}

priorityClassName: ""
# Each needs a topologyKey. The defaults are maxSkew: 1, DoNotSchedule, and a selector for the pods of the release.
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
# Empty prefers a different Kubernetes node for each pod.
affinity: {}
