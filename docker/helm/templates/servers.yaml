{{- range $role, $httpPort := dict "coordinator" 7480 "node" 7481 }}
{{- $this := dict "root" $ "role" $role }}
{{- $values := get $.Values $role }}
{{- $isCoordinator := eq $role "coordinator" }}
{{- $isRestoring := and $isCoordinator $values.restoring }}
{{- $mountsBackups := and $isRestoring ($.Values.backup).enabled }}
{{- $needsOwnMachine := eq $values.antiAffinity "required" }}
{{- $sameMachine := include "tidewire.podsSharing" (dict "root" $ "role" $role "key" "kubernetes.io/hostname") }}
{{- $sameZone := include "tidewire.podsSharing" (dict "root" $ "role" $role "key" "topology.kubernetes.io/zone") }}
---
apiVersion: apps/v1
# Nodes use a Deployment, because a StatefulSet does not replace the pods of an unreachable machine.
kind: {{ $isCoordinator | ternary "StatefulSet" "Deployment" }}
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  replicas: {{ if $isRestoring }}1{{ else }}{{ $values.replicas }}{{ end }}
  {{- if $isCoordinator }}
  serviceName: {{ include "tidewire.name" $this }}
  # No pod is ready before the coordinators have a quorum. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  {{- else }}
  strategy:
    type: RollingUpdate
    {{- if $needsOwnMachine }}
    # There may be no machine for an extra pod.
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
    {{- else }}
    # A node stops only once its replacement can take its shards.
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
    {{- end }}
  {{- end }}
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "tidewire.selector" $this | nindent 6 }}
  template:
    metadata:
      {{- include "tidewire.podMetadata" $this | nindent 6 }}
    spec:
      {{- include "tidewire.podSettings" $this | nindent 6 }}
      # The freeze-node drill cannot suspend process 1, and `sleep` would ignore SIGTERM as process 1.
      shareProcessNamespace: {{ or $isRestoring $.Values.allowDrills }}
      # A node drains on SIGTERM, so it needs no preStop hook.
      terminationGracePeriodSeconds: {{ $isCoordinator | ternary 30 (add $.Values.node.drainSeconds 25) }}
      {{- $tolerations := $values.tolerations | default list }}
      {{- if not $isCoordinator }}
      {{- /* The first toleration that matches a taint applies, so those in the values take precedence. */}}
      {{- range list "unreachable" "not-ready" }}
      {{- $toleration := dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoExecute" }}
      {{- $tolerations = append $tolerations (set $toleration "tolerationSeconds" ($values.replaceAfterSeconds | default 30)) }}
      {{- end }}
      {{- end }}
      tolerations: {{ toJson $tolerations }}
      {{- if or $isCoordinator $values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson $values.topologySpreadConstraints }}
      {{- else }}
      topologySpreadConstraints:
        - maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          {{- $sameMachine | nindent 10 }}
          {{- if semverCompare ">=1.27-0" $.Capabilities.KubeVersion.Version }}
          # Counting the pods that an update is replacing could leave the new ones on one machine.
          matchLabelKeys: [pod-template-hash]
          {{- end }}
      {{- end }}
      affinity:
        {{- range $kind, $rules := $values.affinity }}
        {{ $kind }}: {{ toJson $rules }}
        {{- end }}
        {{- if not (hasKey ($values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if $needsOwnMachine }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ $sameMachine | indent 14 | trim }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- if not $needsOwnMachine }}
            - weight: 100
              podAffinityTerm:
                {{- $sameMachine | nindent 16 }}
            {{- end }}
            - weight: 50
              podAffinityTerm:
                {{- $sameZone | nindent 16 }}
        {{- end }}
      {{- if not $isCoordinator }}
      initContainers:
        - name: wait-for-coordinators
          {{- include "tidewire.image" $ | nindent 10 }}
          command: [sh, -c, {{ $.Files.Get "files/wait-for-coordinators.sh" | quote }}, wait-for-coordinators]
          args:
            {{- include "tidewire.perCoordinator" (list $ "%s:7480") | trim | nindent 12 }}
          resources: {{ toJson $values.resources }}
          {{- include "tidewire.containerSecurity" $ | nindent 10 }}
      {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "tidewire.image" $ | nindent 10 }}
          {{- if $isRestoring }}
          command: [sleep, infinity]
          {{- else }}
          args:
            - {{ $role }}
            - --config=/etc/tidewire/{{ $role }}/{{ $role }}.yaml
            - --name=$(POD_NAME)
            - --http-listen={{ include "tidewire.anyAddress" $ }}:{{ $httpPort }}
            {{- include (printf "tidewire.%s.args" $role) $this | nindent 12 }}
            {{- if $values.filesSecret }}
            - --allow-file=/etc/tidewire/secrets
            {{- end }}
            {{- if $.Values.allowDrills }}
            - --allow-drills
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if not $isCoordinator }}
            # `task verify` writes temporary files.
            - {name: TMPDIR, value: /var/lib/tidewire}
            {{- with $values.rackLabel }}
            - name: TIDEWIRE_NODE_RACK
              valueFrom:
                fieldRef: {fieldPath: {{ printf "metadata.labels['%s']" . | quote }}}
            {{- end }}
            {{- end }}
            {{- range $values.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson ($values.envFrom | default list) }}
          ports:
            - {name: http, containerPort: {{ $httpPort }}}
            {{- if $isCoordinator }}
            - {name: grpc, containerPort: 7400}
            {{- end }}
          resources: {{ toJson $values.resources }}
          {{- include "tidewire.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/tidewire/{{ $role }}, readOnly: true}
            {{- if $values.filesSecret }}
            - {name: files, mountPath: /etc/tidewire/secrets, readOnly: true}
            {{- end }}
            - {name: data, mountPath: /var/lib/tidewire}
            {{- if $mountsBackups }}
            - {name: backups, mountPath: /var/backups/tidewire, readOnly: true}
            {{- end }}
            {{- range $values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          secret:
            secretName: {{ $values.configSecret | default (include "tidewire.name" $this) | quote }}
            defaultMode: 288 # 0440
        {{- with $values.filesSecret }}
        - name: files
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- if not $isCoordinator }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- if $mountsBackups }}
        {{- include "tidewire.backupVolume" $ | nindent 8 }}
        {{- end }}
        {{- range $values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if $isCoordinator }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $values.storage.size }}
  {{- end }}
{{- end }}
