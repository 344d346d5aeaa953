{{- if .Values.alerts.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "accede.metadata" (list . "" .Values.alerts.labels) | nindent 2 }}
spec:
  {{- $rules := .Files.Get "alerts.yml" | fromYaml }}
  groups: {{- required "the chart's alerts.yml must be a link to docs/operations/alerts.yml, or a copy of it" $rules.groups | toYaml | nindent 4 }}
{{- end }}
