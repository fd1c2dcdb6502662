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
        - {targetLabel: cluster, replacement: {{ include "tidewire.clusterLabel" $ | quote }}}
        {{- if eq . "node" }}
        # A node that waits for the coordinators' upgrade is not down.
        - {sourceLabels: [__meta_kubernetes_pod_phase], regex: Pending, action: drop}
        {{- end }}
{{- end }}
{{- end }}
