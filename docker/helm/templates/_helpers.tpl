{{/*
Unless noted, a helper takes a dict of the chart's context ("root") and a component, such as "node" ("role").

`helm upgrade --reuse-values` ignores values.yaml, so templates must also render without the values that 0.2.0 lacks.
*/}}

{{- define "tidewire.name" -}}
{{ .root.Release.Name }}-{{ .role }}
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
  {{- include "tidewire.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.image" -}}
{{- $repository := required "set image.repository to where you pushed the image; see docs/guides/containers.md" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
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
.{{ .Release.Name }}-coordinator.{{ .Release.Namespace }}.svc
{{- end }}

{{/* One argument per coordinator. Takes a list of the chart's context and a format for the host name. */}}
{{- define "tidewire.perCoordinator" -}}
{{- $root := first . }}
{{- range until (int $root.Values.coordinator.replicas) }}
- {{ printf (last $) (printf "%s-coordinator-%d%s" $root.Release.Name . (include "tidewire.domain" $root)) }}
{{- end }}
{{- end }}

{{- define "tidewire.coordinator.args" -}}
{{- $domain := include "tidewire.domain" .root -}}
- --listen={{ include "tidewire.anyAddress" .root }}:7400
- --advertise=$(POD_NAME){{ $domain }}:7400
- --data-dir=/var/lib/tidewire/data
{{- range until (int .root.Values.coordinator.replicas) }}
{{- $pod := printf "%s-coordinator-%d" $.root.Release.Name . }}
- --peers={{ $pod }}={{ $pod }}{{ $domain }}:7400
{{- end }}
{{- end }}

{{- define "tidewire.node.args" -}}
- --drain={{ .root.Values.node.drainSeconds }}s
{{- include "tidewire.perCoordinator" (list .root "--coordinators=https://%s:7400") }}
{{- end }}

{{/* The settings that all pods have. Takes a list of the chart's context and the role's values. */}}
{{- define "tidewire.podSettings" -}}
automountServiceAccountToken: false
# Service links would add variables to Tidewire's own TIDEWIRE_ prefix.
enableServiceLinks: false
securityContext: {{ toJson (first .).Values.podSecurityContext }}
imagePullSecrets: {{ toJson (first .).Values.image.pullSecrets }}
nodeSelector: {{ toJson ((last .).nodeSelector | default dict) }}
{{- end }}

{{- define "tidewire.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A volume with only the CA certificate, for clients. Takes the chart's context. */}}
{{- define "tidewire.caVolume" -}}
- name: ca
  secret:
    secretName: {{ .Values.node.configSecret | default (printf "%s-node" .Release.Name) | quote }}
    items: [{key: ca.crt, path: ca.crt}]
    defaultMode: 288 # 0440
{{- end }}

{{/* Takes the chart's context. */}}
{{- define "tidewire.backupVolume" -}}
- name: backups
  persistentVolumeClaim:
    claimName: {{ .Values.backup.claim | default (printf "%s-backup" .Release.Name) | quote }}
{{- end }}

{{/* Also takes a topology key ("key"). */}}
{{- define "tidewire.podsSharing" -}}
topologyKey: {{ .key }}
labelSelector:
  matchLabels:
    {{- include "tidewire.selector" . | nindent 4 }}
{{- end }}
