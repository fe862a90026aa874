# docs/operating/kubernetes.md explains how to install, upgrade and scale.

# The number of the first nodes, which form the cluster: 1, or 3 and more. Two nodes survive no failure. Lower it by one
# at a time, and never below 3. A new release starts with at most 32.
replicas: 3

# What the first nodes do: docs/operating/sub-clusters.md. They must store some data: store, sessions, retained or routes.
roles: [mqtt, store]

# Further nodes, by the name of their group. Groups with only the role mqtt have no volumes.
groups: {}
#  sessions:
#    roles: [sessions]
#    replicas: 3                  # the default
#    persistence: {size: 100Gi}
#    paused: false                # true: upgrades do not restart the pods of this group, which must store data
#  edge:
#    roles: [mqtt]
#    resources: {requests: {cpu: 2, memory: 8Gi}, limits: {memory: 8Gi}}
#    autoscaling:                 # in place of replicas; only for groups without data
#      enabled: true
#      minReplicas: 2             # the default
#      maxReplicas: 20
#      targetCPUUtilizationPercentage: 70    # the default
#      metrics: []                # of a HorizontalPodAutoscaler, in place of the target for the CPU
#      behavior: {}               # of a HorizontalPodAutoscaler. Empty: at most one pod goes in two minutes
#
# A group has the values below, unless it sets them too:
# - its resources, affinity, topologySpreadConstraints, nodeSelector, tolerations and priorityClassName replace them;
# - its persistence, drain, podAnnotations, podLabels and extraEnv are added to them.

# Lets `helm upgrade` go on while a pod is not ready, or the previous upgrade has not finished. Set it only for the
# upgrade that repairs that, and follow the notes that Helm then prints.
upgradeWhileUnready: false

image:
  # The registry that you have pushed the image to, such as registry.example.com/bifrust.
  repository: bifrust
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets for the registry.
  pullSecrets: []

# An MQTT user that is added while there is no user.
firstUser:
  # NAME or TENANT/NAME. Empty: no first user.
  name: first
  # A secret with the key `password`. Empty: the chart creates one with a random password.
  existingSecret: ""

cluster:
  # A secret with the key `key`, which admits nodes. Empty: the chart creates one with a random key.
  existingSecret: ""

metrics:
  # A secret with the key `token`, which opens /metrics and nothing else. Empty: the chart creates one with a random token.
  existingSecret: ""
  # Lets everybody who reaches the pods read /metrics, which names tenants, groups and topic filters, without a token.
  public: false

tls:
  # A secret of type kubernetes.io/tls. It turns on MQTT over TLS (8883) and over secure WebSocket (8084).
  secret: ""
  # Whether the ports without TLS (1883, 8083) stay open then.
  keepPlainPorts: false

api:
  # A secret of type kubernetes.io/tls. The HTTP port then speaks only HTTPS.
  tlsSecret: ""
  # Further host names under which the API answers, such as that of an ingress.
  hosts: []

# The service for MQTT clients. The API has a service of its own, which is never exposed.
service:
  type: ClusterIP
  annotations: {}
  # "Local" keeps the addresses of clients; only for NodePort and LoadBalancer.
  externalTrafficPolicy: ""

# Listen on IPv6 addresses too. Required if pods have no IPv4 address.
ipv6: false

# The volume of each node. An upgrade alone cannot change these two: docs/operating/kubernetes.md#grow-the-volumes.
persistence:
  size: 10Gi
  # Empty: the default class. Choose fast disks: each acknowledgement of a stored message waits for a sync.
  storageClass: ""

# Before a pod stops, it moves its clients and the lead of its data to the others.
drain:
  clientsPerSecond: 500
  # Allow for the clients of one node divided by clientsPerSecond, plus 20. An update of a group without data waits
  # for this time, plus 20, before each quarter of its pods.
  timeoutSeconds: 120

# The text of bifrust.toml: docs/reference/config.md. The chart overrides the data folder, the addresses of [listen] and [api],
# api.hosts, api.metrics_token_file, limits.stop_seconds, and bind, advertise, seeds, expect and key_file of [cluster].
# Set roles above, not here.
config: |
  [log]
  format = "json"

# A node takes a quarter of the memory limit for caches and queues, unless limits.memory_limit is set.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

# Scheduled backups: docs/operating/scheduled-backups.md. Further keys of [backup] go into `config`.
backup:
  # A cron expression in UTC, such as "0 3 * * *". Empty: no backups.
  schedule: ""
  # s3://BUCKET/PREFIX, or a folder in one of the extraVolumes that all pods share.
  target: ""
  # Public keys of age.
  recipients: []
  # 0: no such rule. Without any, no backup is deleted.
  keepLast: 0
  keepDays: 0
  # For a server other than Amazon's.
  endpoint: ""
  region: ""
  # A secret whose key `credentials` is a file like ~/.aws/credentials. Empty: those of serviceAccountName or extraEnv.
  credentialsSecret: ""

# Only for `helm template`, before an installation: docs/operating/kubernetes.md#restore-a-backup.
restore:
  # "newest" for the newest backup in backup.target, s3://BUCKET/KEY, or "-" for the input of `kubectl attach`.
  from: ""
  # With "newest": the id of the lost cluster.
  cluster: ""
  # A secret whose key `identity` is the private key of age.
  identitySecret: ""
  # Gives all topics to the users and CAs without rules in a backup of 0.5.0 or earlier.
  allTopics: false

# An existing service account for the pods, such as one with a role for the bucket.
serviceAccountName: ""

# A PodMonitor for the Prometheus operator. It also scrapes pods that are not ready.
podMonitor:
  enabled: false
  interval: 15s
  # The labels by which your Prometheus selects monitors.
  labels: {}
  # Required with api.tlsSecret: how Prometheus checks the certificate.
  tlsConfig: {}

# bifrust-connect, which passes messages on to other brokers, HTTP, PostgreSQL and Kafka: docs/integrating/connect.md.
connect:
  # The text of connect.toml. Empty: no connector. The broker is mqtt://SERVICE, with the name of its service.
  # Leave [metrics] out; the chart adds it.
  config: ""
  # More than 1 needs the key `share` in each route. Before you lower it, end the sessions of the pods that go.
  replicas: 1
  # A secret whose keys become files in /etc/bifrust/secrets, for passwords, tokens and certificates.
  secret: ""
  resources:
    requests:
      cpu: 100m
      memory: 128Mi

# Empty: the pods of a group prefer different machines and zones.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# Leaves out runAsUser, runAsGroup and fsGroup, so that OpenShift chooses them.
openShift: false

# For further secrets and files that the config names, in the forms of a pod's env, volumes and volumeMounts.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
