{{- if include "accede.store" . -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "accede.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ include "accede.replicas" . }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  progressDeadlineSeconds: {{ add .Values.startupSeconds .Values.minReadySeconds 300 }}
  # An instance stops only once a new one is ready. So the leader always has a successor, and an update
  # during an outage of the database spares the leader, which may have rows to put back.
  strategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels: {{- include "accede.selector" . | nindent 6 }}
  template: {{- include "accede.template" . | nindent 4 }}
{{- end }}
