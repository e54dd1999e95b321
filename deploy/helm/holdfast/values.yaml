# Do not change the mode after the installation.
#   standalone   one server
#   failover     one shard on three pods, which act as one server
#   cluster      several shards
mode: standalone

image:
  # Required, because there is no public image yet.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

failover:
  # With `true`, the third pod votes but has no data and no clients. Do not change it after the installation.
  witness: false
  witnessStorageSize: 1Gi
  witnessResources:
    requests:
      cpu: 100m
      memory: 256Mi
    limits:
      memory: 256Mi

cluster:
  # Change these with `helm upgrade`, and the cluster moves the data. Do not use `kubectl scale`.
  primaries: 3
  replicasPerPrimary: 1
  # Empty pods that take the place of a pod that stays down.
  spares: 0

auth:
  # The default user's password. If it is empty, the chart generates one.
  # To change it, follow docs/operations/rollout.md.
  password: ""
  # Your own secret, with the key `password`. The modes `failover` and `cluster` also need the key `bus-secret`.
  # The ServiceMonitor needs `metrics-user` with the value "metrics", and `metrics-password`.
  existingSecret: ""

tls:
  # A secret with tls.crt, tls.key and ca.crt. If it is set, clients use TLS on port 6479 (standalone: 6480).
  # With several pods, the certificate must allow both server and client authentication.
  existingSecret: ""
  # With a secret, the default is `required`.
  # `optional` keeps the plaintext ports open too. A running release must pass through it, see docs/operations/rollout.md.
  mode: ""
  requireClientCertificates: false

networkPolicy:
  # Restricts incoming connections, if the network plugin supports it. The pods of this release always reach each other.
  enabled: true
  # The peers that may use the client ports, as in `from` of a NetworkPolicy. The default is this namespace.
  clients:
    - podSelector: {}
  # The peers that may use the admin port, such as Prometheus. The default is this namespace. The port also serves the
  # console. For a Prometheus in another namespace, add:
  #   - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
  monitoring:
    - podSelector: {}

zones:
  # From Kubernetes 1.35, each server learns the zone of its machine without this setting. For an older version, set it
  # to topology.kubernetes.io/zone. Any other label of nodes works too. The chart then adds a ClusterRole that may get nodes.
  nodeLabel: ""

# Set one of url, size and existingClaim to turn backups on.
backup:
  # A bucket, such as s3://backups/shop. Put the other backup-s3-* directives into `config`.
  url: ""
  # A secret whose keys become variables of the server, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # The size of a new volume for backups, which the pods mount at /backups.
  # With several pods, its storage class must offer ReadWriteMany.
  size: ""
  storageClass: ""
  # Your own claim, which all pods mount.
  existingClaim: ""
  # Seconds between backups, and how many are kept.
  interval: 86400
  keep: 7
  # Seconds between uploads of the log, for restores to a point in time. 0 turns them off.
  logInterval: 0

# For the Prometheus Operator. It logs in as the user `metrics`, which may only read INFO.
serviceMonitor:
  enabled: false
  labels: {}
  interval: 30s
  # Required with TLS, for example `ca` and `serverName`.
  tlsConfig: {}

serviceAccount:
  annotations: {}

# More lines for holdfast.conf. They override the chart's lines. Keep `maxmemory` well below the memory limit.
# For example, for a failover in 4 seconds instead of 1:
#   config: |
#     cluster-failover-time 4000
config: ""

# See docs/guide/cold-values.md.
coldValues:
  # Compress idle values in memory.
  compression: false
  # Move rarely used values to the data volume when memory is short. Raise persistence.size to match.
  disk: false
  # With disk, let the append-only file refer to those values, so that rewrites and restarts are fast.
  durable: false

persistence:
  size: 8Gi
  # Empty selects the default storage class.
  storageClass: ""

resources:
  requests:
    cpu: 250m
    memory: 1Gi
  # The chart sets `maxmemory` to 60 % of this limit. Use a whole number with Mi, Gi, M or G.
  limits:
    memory: 1Gi

# Time for the failover and the final save.
terminationGracePeriodSeconds: 120
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# Entries for `env`, `envFrom`, `volumes` and `volumeMounts` of each server.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
nodeSelector: {}
tolerations: []
# By default, the pods prefer different machines. Two pods on one machine can be a primary and its only replica.
affinity: {}
# By default, the pods also prefer an even spread over zones. A constraint without a labelSelector gets that of the release.
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
