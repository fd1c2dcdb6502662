{{/* Unless noted, a helper takes a dict of the chart's context ("root") and "coordinator", "node" or "console" ("role"). */}}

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
{{- $repository := required "set image.repository to an image built from docker/Dockerfile" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* What follows a coordinator's pod name in its address. Takes the chart's context. */}}
{{- define "tidewire.addressSuffix" -}}
.{{ .Release.Name }}-coordinator.{{ .Release.Namespace }}.svc:7400
{{- end }}

{{- define "tidewire.coordinator.args" -}}
{{- $suffix := include "tidewire.addressSuffix" .root -}}
- --listen=0.0.0.0:7400
- --advertise=$(POD_NAME){{ $suffix }}
- --data-dir=/var/lib/tidewire/data
{{- range until (int .root.Values.coordinator.replicas) }}
{{- $pod := printf "%s-coordinator-%d" $.root.Release.Name . }}
- --peers={{ $pod }}={{ $pod }}{{ $suffix }}
{{- end }}
{{- end }}

{{- define "tidewire.node.args" -}}
- --drain={{ .root.Values.node.drainSeconds }}s
{{- range until (int .root.Values.coordinator.replicas) }}
- --coordinators=https://{{ $.root.Release.Name }}-coordinator-{{ . }}{{ include "tidewire.addressSuffix" $.root }}
{{- end }}
{{- end }}

{{- define "tidewire.sameMachine" -}}
topologyKey: kubernetes.io/hostname
labelSelector:
  matchLabels:
    {{- include "tidewire.selector" . | nindent 4 }}
{{- end }}
