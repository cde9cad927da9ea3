# The defaults run the `orders` example. Another application must read its configuration from
# DURACTOR_CONFIG and the other DURACTOR_* variables, and serve the admin API for the probes.

# The prefix of the objects' names, written NAME below. It defaults to the name of the release.
fullnameOverride: ""

# The number of nodes. Node N runs in the pod NAME-node-N-0.
replicas: 3

image:
  repository: registry.example.com/orders
  tag: "0.1.0"
  pullPolicy: IfNotPresent
imagePullSecrets: []
# Replaces the image's entry point, unless it is empty.
command: []
# Requests keep arriving for a moment after a pod begins to terminate.
args: [serve, --listen, "0.0.0.0:8080", --no-cluster-routes, --shutdown-delay, 5s]

# The address for clients, which leads only to ready nodes. Without ports, there is none.
service:
  type: ClusterIP
  ports:
    - { name: http, port: 80, containerPort: 8080 }

# Sections of the configuration file, such as `cluster: { shards: 12 }`. The chart sets the nodes'
# numbers, directories, addresses, certificates, seeds and founders, and `cluster.name` defaults to
# NAME. This becomes a ConfigMap, so pass secrets in `env` or `volumes`. Set either
# `admin.tls_cert` and `admin.tls_key`, or `admin.allow_plaintext` if the network protects tokens.
config: {}

# The existing Secret whose key `token` holds the admin token. It defaults to NAME-admin.
adminTokenSecret: ""

# By default, cert-manager creates a CA for this cluster alone, and renews the nodes' certificates.
tls:
  # Your own issuer instead, such as `{ name: vault, kind: ClusterIssuer }`. It must fill in `ca.crt`.
  issuerRef: {}
  # Your own Secrets instead of cert-manager: one for each node, beginning with node 1. Each has
  # `ca.crt`, `tls.crt` and `tls.key`.
  existingSecrets: []

# Kubernetes rejects a later change to these. To enlarge a disk, edit its claim instead.
storage:
  size: 20Gi
  # It defaults to the default storage class.
  className: ""

# The Job that restarts the changed pods, one at a time, after an upgrade or a rollback. To restart
# all pods in this way, change `podAnnotations`; `kubectl rollout restart` restarts none. Helm waits
# for this Job, but `helm install --wait` does not wait for the nodes.
rollout:
  # An image with kubectl 1.31 or later. It needs no shell.
  image: registry.k8s.io/kubectl:v1.34.3
  # How long the Job waits for a pod. Helm's own `--timeout` must allow for all pods together.
  timeoutSeconds: 600

# For example, to give the nodes access to a bucket. Their account has no rights in Kubernetes.
serviceAccountAnnotations: {}

# The remaining values have their meanings in Kubernetes, and apply to the pods of all nodes.
env: []
volumes: []
volumeMounts: []
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
terminationGracePeriodSeconds: 90
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
# The nodes are spread evenly over the values of each of these labels.
topologyKeys: [kubernetes.io/hostname]
