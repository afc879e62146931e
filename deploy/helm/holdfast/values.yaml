# docs/start/helm.md describes the tasks. values.schema.json rejects unknown keys.

# 1, 3, 5 or 7. Change it with `helm upgrade`, never with `kubectl scale`.
replicas: 3

image:
  repository: holdfast
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Prefix of all names. Default: the release's name, with "-holdfast" unless it contains that.
fullnameOverride: ""
clusterDomain: cluster.local

# More flags of `holdfast serve` (docs/reference/flags.md), like `auto-compaction-retention: 5m`.
config: {}

# Cannot be changed after the installation.
persistence:
  # Like 20Gi, 500GB or 1.5Ti. The quota is a tenth of it, unless `config` has quota-backend-bytes.
  size: 20Gi
  # Default: global.storageClass, or else that of the Kubernetes cluster.
  storageClass: ""

# No limit for the CPU, because a throttled member misses heartbeats. The caches follow the limit of the memory.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

zones:
  # required: a member runs only on a node with the label topology.kubernetes.io/zone, and zones differ by one member at
  # most. preferred: members also run where that is impossible.
  spread: required
  # With `required`: the members wait for this many zones, and do not share one meanwhile. Lower it if you have fewer.
  minimum: 3
  # node: read the label of the node, which takes a ClusterRole. pod: read the pod's, which Kubernetes 1.35 sets.
  source: node

# Certificates come from the chart's own CAs, unless a port has an issuerRef of cert-manager, like
# { kind: Issuer, name: holdfast-peers }, or an existingSecret with tls.crt, tls.key and ca.crt.
tls:
  peer:
    # Cannot be changed after the installation.
    enabled: true
    # The numbers of the chart's own CAs. All are trusted, and the first one issues. See docs/start/helm.md#changing-a-ca.
    cas: [1]
    issuerRef: {}
    existingSecret: ""
  client:
    # On unless it is false. A release that has it off must set it.
    enabled: null
    cas: [1]
    issuerRef: {}
    existingSecret: ""
    # More host names for the servers' certificate.
    extraNames: []
    # Clients need a certificate of the same CA. With authentication, its common name is the user.
    requireCertificate: false
    # With requireCertificate and existingSecret: a Secret with a client certificate for the common name root.
    existingRootSecret: ""

auth:
  # On unless it is false. A release that has it off must set it.
  enabled: null
  # Has the password of root. Default: a random one, in the Secret <name>-root.
  existingSecret: ""
  existingSecretKey: password

archive:
  # s3://, gs:// or az://, with a prefix that no other cluster uses.
  url: ""
  # Its keys become environment variables, like AWS_ACCESS_KEY_ID.
  existingSecret: ""
  # A Secret whose key `options` is the --archive-options-file. It can have other credentials for the bucket of another
  # region, and a change of its content needs no restart.
  optionsSecret: ""
  # A Secret whose key `key` is the --archive-key-file, which encrypts a new archive. Keep a copy outside Kubernetes.
  keySecret: ""
  retention: 7d
  # Time between two restore drills; empty for none.
  drillSchedule: daily

# How a cluster is created. Without effect on one that exists.
init:
  restore:
    # The URL of an archive, and a time, "revision N" or "latest".
    from: ""
    to: latest
    # If the archive has several clusters: the ID of the one to restore.
    timeline: ""
    # Or the path of a snapshot file in the first pod.
    snapshot: ""
    # If the users of the backup differ from the newest ones: newest or restored.
    users: ""
    # Accepts a backup of a secondary, or one from before the cut-over of a migration.
    newPrimary: false
  # Creates a secondary. Its role may change later, while these values stay.
  follow:
    # The primary's archive.url.
    from: ""
    # If that archive has several clusters: the ID of the primary.
    timeline: ""
    # How far to stay behind, like 1h.
    delay: ""
  # The ID of this release's earlier cluster. Confirms that its volumes are lost, and that another may take its place.
  replaces: ""
  # The code from the Job's log. Confirms an empty cluster although archive.url has an earlier one, or the replacement
  # of a cluster that is running.
  confirmNewCluster: ""

# The Job that creates the cluster, adds and removes members, and restarts pods.
job:
  # It fails if it has not finished by then.
  timeout: 1h
  # Also of the other short-lived containers.
  resources:
    requests: { cpu: 50m, memory: 64Mi }
    limits: { memory: 256Mi }

service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  # Of the members, for example for a cloud role that may use the archive.
  annotations: {}

networkPolicy:
  # Closes the peer port to all pods but those of this release.
  enabled: true
  # Peers of a NetworkPolicy that may reach the client port, and the metrics. Empty: all.
  clientsFrom: []
  metricsFrom: []

# Rules and dashboards cover all releases, so enable them in only one.
metrics:
  serviceMonitor: { enabled: false, interval: 15s, labels: {} }
  rules: { enabled: false, labels: {} }
  dashboards: { enabled: false, labels: { grafana_dashboard: "1" } }

# Of the members' pods.
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# Replaces the preference for different nodes.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Of all pods.
nodeSelector: {}
tolerations: []
# On OpenShift, which assigns the ids, those that are 2379 are left out.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 2379
  runAsGroup: 2379
  fsGroup: 2379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# Shared with a parent chart.
global:
  # Replaces the registry of image.repository.
  imageRegistry: ""
  # Beside image.pullSecrets.
  imagePullSecrets: []
  # Also under the name defaultStorageClass.
  storageClass: ""
  compatibility:
    # auto: if the cluster has OpenShift's API. Or force, or disabled.
    openshift: { adaptSecurityContext: auto }
