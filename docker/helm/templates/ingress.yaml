{{- $values := .Values.console }}
{{- if and $values.enabled ($values.ingress).enabled }}
{{- if not (and $values.hosts (or $values.tlsSecret $values.allowHttp)) }}
{{- fail "console.ingress needs console.hosts, and console.allowHttp or console.tlsSecret" }}
{{- end }}
{{- $this := dict "root" . "role" "console" }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
  annotations: {{ toJson ($values.ingress.annotations | default dict) }}
spec:
  {{- with $values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  # Users send their tokens, so the Ingress always has TLS.
  tls:
    - hosts: {{ toJson $values.hosts }}
      {{- with $values.ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    {{- range $values.hosts }}
    - host: {{ quote . }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ include "tidewire.name" $this }}, port: {name: http}}
    {{- end }}
{{- end }}
