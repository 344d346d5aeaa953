{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "accede.metadata" (list . "" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  # Only the headless Service, or each member would be scraped twice.
  selector:
    matchLabels:
      {{- include "accede.selector" . | nindent 6 }}
      accede/service: members
  endpoints:
    - port: client
      interval: {{ .Values.serviceMonitor.interval }}
      scheme: {{ include "accede.scheme" . }}
      {{- if not .Values.insecure }}
      tlsConfig:
        serverName: {{ include "accede.serviceHost" . }}
        ca:
          secret: { name: {{ include "accede.tlsSecret" . | quote }}, key: ca.crt }
      authorization:
        credentials: { name: {{ quote .Values.serviceMonitor.tokenSecret }}, key: token }
      {{- end }}
{{- end }}
