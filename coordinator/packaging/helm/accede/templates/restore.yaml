{{- /* The job waits for kubectl attach, and its stdin ends with that of kubectl. */ -}}
{{- $container := dict "stdin" true "stdinOnce" true -}}
{{- if and .Values.restore (include "accede.store" .) -}}
{{ include "accede.storeJob" (list . "restore" (dict "container" (set $container "args" (list "restore" "-")))) }}
{{- else if .Values.restore -}}
{{ include "accede.volumeJob" (list . "restore" 0 (set $container "args" (list "restore" "-" "--data-dir=/data"))) }}
{{- $claim := printf "data-%s-0" (include "accede.name" .) }}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
---
# The StatefulSet would create it only together with a member, which would fill it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "accede.labelsAndAnnotations" (list . (include "accede.selector" . | fromYaml) dict (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  {{- include "accede.claimSpec" . | nindent 2 }}
{{- end }}
{{- end }}
