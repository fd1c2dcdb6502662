image:
  # Required: where you pushed the image built from docker/Dockerfile.
  repository: ""
  # Defaults to the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Lets `tidewire drill` kill and freeze the servers.
allowDrills: false

podMonitor:
  # Creates PodMonitors for the Prometheus Operator, with the job names that the alert rules expect.
  enabled: false
  labels: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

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
  antiAffinity: preferred
  resources:
    requests: {cpu: 500m, memory: 512Mi}
  extraArgs: []
  env: []
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  topologySpreadConstraints: []

# Without tlsSecret or allowHttp, the console has no Service and only `kubectl port-forward` reaches it.
console:
  enabled: true
  # Secret of type kubernetes.io/tls with the console's HTTPS certificate.
  tlsSecret: ""
  # Serves plain HTTP, for an Ingress that terminates TLS.
  allowHttp: false
  # Host names under which users open the console.
  hosts: []
  resources:
    requests: {cpu: 50m, memory: 64Mi}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
