# Besides the keys below, each of coordinator, node, console, tasks and backup takes these pod settings:
# affinity, env, envFrom, extraVolumeMounts, extraVolumes, nodeSelector, podAnnotations, podLabels,
# priorityClassName, resources, serviceAccountName and tolerations.

image:
  # Required: where you pushed the image of `cargo x dist` or of docker/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion. Quote a tag such as "1.10" or "007".
  tag: ""
  # Pins the image, as sha256:HEX.
  digest: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Replaces RELEASE in the names of all objects. It is part of the coordinators' host names, so it cannot change later.
fullnameOverride: ""

# Labels of all objects and pods.
commonLabels: {}

# The account of all pods that have no serviceAccountName. By default, they use that of the namespace.
serviceAccount:
  create: false
  # Defaults to RELEASE if the chart creates the account.
  name: ""
  # Such as eks.amazonaws.com/role-arn.
  annotations: {}

# Lets `tidewire drill` kill and freeze the servers.
allowDrills: false

# Listens on IPv6 as well as IPv4. Required if pods have only IPv6 addresses, or have them first.
ipv6: false

# The `cluster` label of this release's series and alerts. Defaults to NAMESPACE/RELEASE.
clusterLabel: ""

podMonitor:
  # Creates PodMonitors for the Prometheus Operator, with the `job` and `cluster` labels that the alert rules expect.
  enabled: false
  labels: {}

prometheusRule:
  # Creates a PrometheusRule with the rules of docker/monitoring/alerts.yml, limited to this release's series.
  enabled: false
  labels: {}
  # Names of alerts to leave out, for example to replace them with your own.
  disabledAlerts: []

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# Overrides the settings of all containers, which have a read-only root, no capabilities and no privilege escalation.
securityContext: {}

coordinator:
  replicas: 3
  # Secret with the coordinator directory of `tidewire cluster init --shared`. Defaults to RELEASE-coordinator.
  configSecret: ""
  # Secret that documents may read as {file: /etc/tidewire/secrets/KEY}. Coordinators read those of alert channels.
  filesSecret: ""
  storage:
    size: 2Gi
    # Defaults to the cluster's default storage class.
    className: ""
  # Whether pods on separate machines are `required` or only `preferred`.
  antiAffinity: required
  # Runs one idle pod instead of the coordinators, in which to restore a backup. See docs/guides/containers.md.
  restoring: false
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  extraArgs: []
  env: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []

node:
  replicas: 2
  # Secret with the node directory of `tidewire cluster init --shared`. Defaults to RELEASE-node.
  configSecret: ""
  # Secret that documents may read as {file: /etc/tidewire/secrets/KEY}. Nodes read those of connections and tasks.
  filesSecret: ""
  # How long a stopping node waits for its shards to move to other nodes.
  drainSeconds: 20
  # How long a machine may be unreachable or not ready before its node pods are replaced.
  replaceAfterSeconds: 30
  # Pod label that holds the node's rack, such as topology.kubernetes.io/zone. See docs/guides/kafka.md.
  rackLabel: ""
  antiAffinity: preferred
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  extraArgs: []
  env: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  # Defaults to an even spread over machines.
  topologySpreadConstraints: []

tasks:
  # Task, connection and channel documents, which a Job applies after each installation and upgrade.
  # For example:
  #   - apiVersion: tidewire/v2
  #     kind: postgres_to_kafka
  #     name: shop
  #     source: {url: "postgres://tidewire@db1/shop", password: {file: /etc/tidewire/secrets/password}}
  #     target: {brokers: ["kafka1:9092"]}
  #     objects: [{tables: [public.*]}]
  documents: []
  # Also deletes every task, connection and channel of the cluster that is not among them.
  prune: false
  # Secret with an operator token under the key `token`. Defaults to RELEASE-tasks.
  tokenSecret: ""
  resources:
    requests: {cpu: 50m, memory: 64Mi}

backup:
  # Creates a CronJob that writes backups to a volume.
  enabled: false
  schedule: "0 */6 * * *"
  # Number of backups to keep.
  keep: 28
  # Existing PersistentVolumeClaim for the backups. Defaults to RELEASE-backup.
  claim: ""
  # Secret with an admin token under the key `token`. Defaults to RELEASE-backup.
  tokenSecret: ""
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []

# Without tlsSecret or allowHttp, the console has no Service and only `kubectl port-forward` reaches it.
console:
  enabled: true
  # Secret of type kubernetes.io/tls with the console's HTTPS certificate.
  tlsSecret: ""
  # Serves plain HTTP, for an Ingress that terminates TLS.
  allowHttp: false
  # Host names under which users open the console.
  hosts: []
  service:
    # Defaults to ClusterIP.
    type: ""
    annotations: {}
  ingress:
    # Creates an Ingress for `hosts`.
    enabled: false
    className: ""
    # Secret with the certificate of the Ingress. Defaults to the controller's certificate.
    tlsSecret: ""
    annotations: {}
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
