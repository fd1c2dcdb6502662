{{- if (.Values.backup).enabled }}
{{- $this := dict "root" . "role" "backup" }}
{{- $values := .Values.backup }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  schedule: {{ $values.schedule | default "0 */6 * * *" | quote }}
  # During a restore, the first coordinator's pod has the volume.
  suspend: {{ .Values.coordinator.restoring | default false }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A pod that cannot start would otherwise block all later backups.
      activeDeadlineSeconds: 900
      template:
        metadata:
          {{- include "tidewire.podMetadata" $this | nindent 10 }}
        spec:
          restartPolicy: Never
          {{- include "tidewire.clientPodSettings" $this | nindent 10 }}
          containers:
            - name: backup
              {{- include "tidewire.image" . | nindent 14 }}
              command: [sh, -c, {{ .Files.Get "files/backup.sh" | quote }}, backup]
              args:
                - /var/backups/tidewire/{{ .Release.Name }}
                - {{ $values.keep | default 28 | int | quote }}
                - --ca=/etc/tidewire/ca/ca.crt
                - --token-file=/etc/tidewire/token/token
                {{- include "tidewire.perCoordinator" (list . "--endpoint=https://%s:7400") | trim | nindent 16 }}
              {{- include "tidewire.clientContainerSettings" $this | nindent 14 }}
              volumeMounts:
                - {name: ca, mountPath: /etc/tidewire/ca, readOnly: true}
                - {name: token, mountPath: /etc/tidewire/token, readOnly: true}
                - {name: backups, mountPath: /var/backups/tidewire}
                {{- range $values.extraVolumeMounts }}
                - {{ toJson . }}
                {{- end }}
          volumes:
            {{- include "tidewire.caVolume" . | nindent 12 }}
            - name: token
              secret:
                secretName: {{ $values.tokenSecret | default (include "tidewire.name" $this) | quote }}
                defaultMode: 288 # 0440
            {{- include "tidewire.backupVolume" . | nindent 12 }}
            {{- range $values.extraVolumes }}
            - {{ toJson . }}
            {{- end }}
{{- end }}
