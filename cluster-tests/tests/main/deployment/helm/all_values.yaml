# Gives every kind of pod every pod setting.
image: {repository: tidewire, tag: 20261230}
fullnameOverride: cdc
commonLabels: {team: data}
serviceAccount:
  create: true
  annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::111122223333:role/tidewire"}
securityContext: {readOnlyRootFilesystem: false}
coordinator: &pod
  resources: {limits: {memory: 1Gi}}
  podLabels: {tier: one}
  priorityClassName: high
  tolerations: [{key: dedicated, operator: Exists}]
  affinity:
    nodeAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - {weight: 1, preference: {matchExpressions: [{key: fast, operator: Exists}]}}
  env: [{name: TIDEWIRE_LOG, value: debug}]
  envFrom: [{secretRef: {name: variables}}]
  extraVolumes: [{name: extra, emptyDir: {}}]
  extraVolumeMounts: [{name: extra, mountPath: /extra}]
node: *pod
backup: {<<: *pod, enabled: true}
tasks:
  <<: *pod
  documents: [{apiVersion: tidewire/v2, kind: kafka_connection, name: bus, brokers: "k1:9092"}]
console:
  <<: *pod
  allowHttp: true
  hosts: [console.example.com]
  service: {type: NodePort}
  ingress: {enabled: true, className: nginx, tlsSecret: web}
