{{- if (.Values.serviceAccount).create -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "accede.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "accede.labelsAndAnnotations" (list . (include "accede.labels" . | fromYaml) dict .Values.serviceAccount.annotations) | nindent 2 }}
{{- end }}
