{{- range $role, $httpPort := dict "coordinator" 7480 "node" 7481 }}
{{- $this := dict "root" $ "role" $role }}
{{- $values := get $.Values $role }}
{{- $isCoordinator := eq $role "coordinator" }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  serviceName: {{ include "tidewire.name" $this }}
  replicas: {{ $values.replicas }}
  # No pod is ready before the coordinators have a quorum. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "tidewire.selector" $this | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "tidewire.selector" $this | nindent 8 }}
      annotations: {{ toJson $values.podAnnotations }}
    spec:
      automountServiceAccountToken: false
      # Service links would add variables to Tidewire's own TIDEWIRE_ prefix.
      enableServiceLinks: false
      # The freeze-node drill cannot suspend process 1.
      shareProcessNamespace: {{ $.Values.allowDrills }}
      # A node drains on SIGTERM, so it needs no preStop hook.
      terminationGracePeriodSeconds: {{ $isCoordinator | ternary 30 (add $.Values.node.drainSeconds 25) }}
      securityContext: {{ toJson $.Values.podSecurityContext }}
      imagePullSecrets: {{ toJson $.Values.image.pullSecrets }}
      nodeSelector: {{ toJson $values.nodeSelector }}
      tolerations: {{ toJson $values.tolerations }}
      topologySpreadConstraints: {{ toJson $values.topologySpreadConstraints }}
      affinity:
        podAntiAffinity:
          {{- if eq $values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ include "tidewire.sameMachine" $this | indent 14 | trim }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- include "tidewire.sameMachine" $this | nindent 16 }}
          {{- end }}
      containers:
        - name: {{ $role }}
          {{- include "tidewire.image" $ | nindent 10 }}
          args:
            - {{ $role }}
            - --config=/etc/tidewire/{{ $role }}/{{ $role }}.yaml
            - --name=$(POD_NAME)
            - --http-listen=0.0.0.0:{{ $httpPort }}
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
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- if not $isCoordinator }}
            # `task verify` writes temporary files.
            - {name: TMPDIR, value: /var/lib/tidewire}
            {{- end }}
            {{- range $values.env }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: http, containerPort: {{ $httpPort }}}
            {{- if $isCoordinator }}
            - {name: grpc, containerPort: 7400}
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
          resources: {{ toJson $values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/tidewire/{{ $role }}, readOnly: true}
            {{- if $values.filesSecret }}
            - {name: files, mountPath: /etc/tidewire/secrets, readOnly: true}
            {{- end }}
            - {name: data, mountPath: /var/lib/tidewire}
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
