{{- if (.Values.tasks).documents }}
{{- $this := dict "root" . "role" "tasks" }}
{{- $values := .Values.tasks }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
data:
  {{- range $index, $document := $values.documents }}
  {{ $index }}.json: {{ toJson $document | quote }}
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: 2
  template:
    metadata:
      {{- include "tidewire.podMetadata" $this | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- include "tidewire.clientPodSettings" $this | nindent 6 }}
      containers:
        - name: apply
          {{- include "tidewire.image" . | nindent 10 }}
          args:
            - apply
            - --file=/etc/tidewire/tasks
            - --start-new
            {{- if $values.prune }}
            - --prune
            - --yes
            {{- end }}
            # The coordinators may still be starting.
            - --timeout=4m
            - --ca=/etc/tidewire/ca/ca.crt
            - --token-file=/etc/tidewire/token/token
            {{- include "tidewire.perCoordinator" (list . "--endpoint=https://%s:7400") | trim | nindent 12 }}
          {{- include "tidewire.clientContainerSettings" $this | nindent 10 }}
          volumeMounts:
            - {name: ca, mountPath: /etc/tidewire/ca, readOnly: true}
            - {name: token, mountPath: /etc/tidewire/token, readOnly: true}
            - {name: documents, mountPath: /etc/tidewire/tasks, readOnly: true}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "tidewire.caVolume" . | nindent 8 }}
        - name: token
          secret:
            secretName: {{ $values.tokenSecret | default (include "tidewire.name" $this) | quote }}
            defaultMode: 288 # 0440
        - name: documents
          configMap: {name: {{ include "tidewire.name" $this }}}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
