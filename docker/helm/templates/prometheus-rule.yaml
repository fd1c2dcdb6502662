{{- if (.Values.prometheusRule).enabled }}
{{- $this := dict "root" . "role" "alerts" }}
{{- $values := .Values.prometheusRule }}
{{- $cluster := include "tidewire.clusterLabel" . }}
{{- $groups := (.Files.Get "files/alerts.yml" | fromYaml).groups | required "files/alerts.yml must link to docker/monitoring/alerts.yml" }}
{{- range $group := $groups }}
{{- $rules := list }}
{{- range $group.rules }}
{{- if not (has .alert ($values.disabledAlerts | default list)) }}
{{- /* Adds the cluster to every selector, so that each release's rules see only its own series. */}}
{{- $expr := regexReplaceAll `\b(up|(tidewire|process)_\w+)\b` .expr (printf `${1}{cluster=%q}` $cluster) | replace "}{" "," }}
{{- $rules = append $rules (merge (dict "expr" $expr "labels" (dict "cluster" $cluster)) .) }}
{{- end }}
{{- end }}
{{- $_ := set $group "rules" $rules }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "tidewire.metadata" $this | fromYaml | merge (dict "labels" (deepCopy ($values.labels | default dict))) | toYaml | nindent 2 }}
spec:
  groups:
    {{- toYaml $groups | nindent 4 }}
{{- end }}
