apiVersion: v1
kind: Service
metadata:
  {{- include "accede.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "accede.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "accede.clientPorts" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "accede.metadata" (list . "-members" (dict "accede/service" "members")) | nindent 2 }}
spec:
  clusterIP: None
  # The members need each other's names in order to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "accede.selector" . | nindent 4 }}
  ports:
    - { name: client, port: 7700, targetPort: client }
    - { name: peer, port: 7701, targetPort: peer }
