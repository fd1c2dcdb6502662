{{- range list "coordinator" "node" }}
{{- $this := dict "root" $ "role" . }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "tidewire.selector" $this | nindent 6 }}
{{- end }}
