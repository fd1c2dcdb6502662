{{/*
Unless noted, a helper takes a dict of the chart's context ("root") and a component, such as "node" ("role").

`helm upgrade --reuse-values` ignores values.yaml, so templates must also render without the values that 0.2.0 lacks.
*/}}

{{/* What precedes the role in every name. Takes the chart's context. */}}
{{- define "tidewire.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{- define "tidewire.name" -}}
{{ include "tidewire.fullname" .root }}-{{ .role }}
{{- end }}

{{- define "tidewire.selector" -}}
app.kubernetes.io/name: tidewire
app.kubernetes.io/instance: {{ .root.Release.Name | quote }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "tidewire.metadata" -}}
name: {{ include "tidewire.name" . }}
namespace: {{ .root.Release.Namespace | quote }}
labels:
  {{- $release := dict "app.kubernetes.io/version" .root.Chart.AppVersion "app.kubernetes.io/managed-by" .root.Release.Service }}
  {{- merge (include "tidewire.selector" . | fromYaml) $release (.root.Values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- end }}

{{- define "tidewire.podMetadata" -}}
{{- $values := get .root.Values .role -}}
labels: {{ merge (include "tidewire.selector" . | fromYaml) ($values.podLabels | default dict) (.root.Values.commonLabels | default dict) | toJson }}
annotations: {{ toJson ($values.podAnnotations | default dict) }}
{{- end }}

{{/* Empty for the namespace's default account. Takes the chart's context. */}}
{{- define "tidewire.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (.create | default false | ternary (include "tidewire.fullname" $) "") }}{{ end }}
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.image" -}}
{{- $repository := required "set image.repository to where you pushed the image; see docs/guides/containers.md" .Values.image.repository -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- /* Helm reads an unquoted 20261230 as a floating-point number. */ -}}
image: "{{ $repository }}:{{ kindIs "float64" $tag | ternary (int64 $tag) $tag }}{{ with .Values.image.digest }}@{{ . }}{{ end }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The address of all interfaces. Takes the chart's context. */}}
{{- define "tidewire.anyAddress" -}}
{{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.clusterLabel" -}}
{{ .Values.clusterLabel | default (printf "%s/%s" .Release.Namespace .Release.Name) }}
{{- end }}

{{/* What follows a coordinator's pod name in its host name. Takes the chart's context. */}}
{{- define "tidewire.domain" -}}
.{{ include "tidewire.fullname" . }}-coordinator.{{ .Release.Namespace }}.svc
{{- end }}

{{/* One argument per coordinator. Takes a list of the chart's context and a format for the host name. */}}
{{- define "tidewire.perCoordinator" -}}
{{- $root := first . }}
{{- range until (int $root.Values.coordinator.replicas) }}
- {{ printf (last $) (printf "%s-coordinator-%d%s" (include "tidewire.fullname" $root) . (include "tidewire.domain" $root)) }}
{{- end }}
{{- end }}

{{- define "tidewire.coordinator.args" -}}
{{- $domain := include "tidewire.domain" .root -}}
- --listen={{ include "tidewire.anyAddress" .root }}:7400
- --advertise=$(POD_NAME){{ $domain }}:7400
- --data-dir=/var/lib/tidewire/data
{{- range until (int .root.Values.coordinator.replicas) }}
{{- $pod := printf "%s-coordinator-%d" (include "tidewire.fullname" $.root) . }}
- --peers={{ $pod }}={{ $pod }}{{ $domain }}:7400
{{- end }}
{{- end }}

{{- define "tidewire.node.args" -}}
- --drain={{ .root.Values.node.drainSeconds }}s
{{- include "tidewire.perCoordinator" (list .root "--coordinators=https://%s:7400") }}
{{- end }}

{{/* The settings that all pods have. */}}
{{- define "tidewire.podSettings" -}}
{{- $values := get .root.Values .role -}}
# Tidewire does not call Kubernetes. EKS mounts a token of its own for IAM.
automountServiceAccountToken: false
# Service links would add variables to Tidewire's own TIDEWIRE_ prefix.
enableServiceLinks: false
securityContext: {{ toJson .root.Values.podSecurityContext }}
imagePullSecrets: {{ toJson .root.Values.image.pullSecrets }}
nodeSelector: {{ toJson ($values.nodeSelector | default dict) }}
{{- with $values.serviceAccountName | default (include "tidewire.serviceAccount" .root) }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* For the console and the Jobs. Servers add defaults to the same settings. */}}
{{- define "tidewire.clientPodSettings" -}}
{{- $values := get .root.Values .role -}}
{{ include "tidewire.podSettings" . }}
tolerations: {{ toJson ($values.tolerations | default list) }}
affinity: {{ toJson ($values.affinity | default dict) }}
{{- end }}

{{- define "tidewire.clientContainerSettings" -}}
{{- $values := get .root.Values .role -}}
env: {{ toJson ($values.env | default list) }}
envFrom: {{ toJson ($values.envFrom | default list) }}
resources: {{ toJson ($values.resources | default (dict "requests" (dict "cpu" "50m" "memory" "64Mi"))) }}
{{ include "tidewire.containerSecurity" .root }}
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.containerSecurity" -}}
{{- $settings := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
securityContext: {{ mergeOverwrite $settings (.Values.securityContext | default dict) | toJson }}
{{- end }}

{{/* A volume with only the CA certificate, for clients. Takes the chart's context. */}}
{{- define "tidewire.caVolume" -}}
- name: ca
  secret:
    secretName: {{ .Values.node.configSecret | default (printf "%s-node" (include "tidewire.fullname" .)) | quote }}
    items: [{key: ca.crt, path: ca.crt}]
    defaultMode: 288 # 0440
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.backupVolume" -}}
- name: backups
  persistentVolumeClaim:
    claimName: {{ .Values.backup.claim | default (printf "%s-backup" (include "tidewire.fullname" .)) | quote }}
{{- end }}

{{/* Also takes a topology key ("key"). */}}
{{- define "tidewire.podsSharing" -}}
topologyKey: {{ .key }}
labelSelector:
  matchLabels:
    {{- include "tidewire.selector" . | nindent 4 }}
{{- end }}
