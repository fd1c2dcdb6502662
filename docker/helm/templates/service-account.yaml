{{- if (.Values.serviceAccount).create }}
{{- $metadata := include "tidewire.metadata" (dict "root" . "role" "service-account") | fromYaml }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- set $metadata "name" (include "tidewire.serviceAccount" .) | toYaml | nindent 2 }}
  annotations: {{ toJson (.Values.serviceAccount.annotations | default dict) }}
{{- end }}
