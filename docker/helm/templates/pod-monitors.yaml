{{- if .Values.podMonitor.enabled }}
{{- range list "coordinator" "node" }}
{{- $this := dict "root" $ "role" . }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "tidewire.metadata" $this | fromYaml | merge (dict "labels" (deepCopy $.Values.podMonitor.labels)) | toYaml | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "tidewire.selector" $this | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      relabelings:
        - {targetLabel: job, replacement: tidewire-{{ . }}}
{{- end }}
{{- end }}
