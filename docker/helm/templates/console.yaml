{{- if .Values.console.enabled }}
{{- $this := dict "root" . "role" "console" }}
{{- $values := .Values.console }}
{{- $isExposed := or $values.tlsSecret $values.allowHttp }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  # Sessions and drafts are in memory.
  replicas: 1
  selector:
    matchLabels:
      {{- include "tidewire.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "tidewire.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "tidewire.clientPodSettings" $this | nindent 6 }}
      containers:
        - name: console
          {{- include "tidewire.image" . | nindent 10 }}
          args:
            - console
            # `kubectl port-forward` reaches the loopback address.
            - --listen={{ if $isExposed }}{{ include "tidewire.anyAddress" . }}{{ else }}127.0.0.1{{ end }}:7490
            - --ca=/etc/tidewire/console/ca.crt
            {{- include "tidewire.perCoordinator" (list . "--endpoint=https://%s:7400") | trim | nindent 12 }}
            {{- range $values.hosts }}
            - {{ printf "--host=%s" . | quote }}
            {{- end }}
            {{- if $values.tlsSecret }}
            - --tls-cert=/etc/tidewire/https/tls.crt
            - --tls-key=/etc/tidewire/https/tls.key
            {{- else if $values.allowHttp }}
            - --allow-http
            {{- end }}
          ports:
            - {name: http, containerPort: 7490}
          {{- if $isExposed }}
          readinessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ if $values.tlsSecret }}HTTPS{{ else }}HTTP{{ end }}}
          {{- end }}
          {{- include "tidewire.clientContainerSettings" $this | nindent 10 }}
          volumeMounts:
            - {name: ca, mountPath: /etc/tidewire/console, readOnly: true}
            {{- if $values.tlsSecret }}
            - {name: https, mountPath: /etc/tidewire/https, readOnly: true}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        # Users sign in with their own tokens.
        {{- include "tidewire.caVolume" . | nindent 8 }}
        {{- with $values.tlsSecret }}
        - name: https
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- if $isExposed }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
  annotations: {{ toJson (($values.service).annotations | default dict) }}
spec:
  {{- with ($values.service).type }}
  type: {{ . }}
  {{- end }}
  selector:
    {{- include "tidewire.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: 7490, appProtocol: {{ if $values.tlsSecret }}https{{ else }}http{{ end }}}
{{- end }}
{{- end }}
