{{- $size := include "accede.store" . | empty | ternary .Values.members (include "accede.replicas" .) -}}
{{- if and .Values.disruptionBudget (gt (int $size) 1) -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "accede.metadata" (list . "") | nindent 2 }}
spec:
  # Also with five members, which then still tolerate a failure during a drain.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "accede.selector" . | nindent 6 }}
{{- end }}
