apiVersion: v1
kind: Service
metadata:
  {{- include "accede.metadata" (list . "" .Values.service.labels .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- range $key := list "loadBalancerClass" "loadBalancerSourceRanges" "externalTrafficPolicy" }}
  {{- with get $.Values.service $key }}
  {{ $key }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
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
