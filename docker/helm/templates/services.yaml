{{- range $role, $httpPort := dict "coordinator" 7480 "node" 7481 }}
{{- $this := dict "root" $ "role" $role }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "tidewire.metadata" $this | nindent 2 }}
spec:
  clusterIP: None
  # Coordinators must resolve each other in order to become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "tidewire.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: {{ $httpPort }}}
    {{- if eq $role "coordinator" }}
    - {name: grpc, port: 7400, appProtocol: tls}
    {{- end }}
{{- end }}
