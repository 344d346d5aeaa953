{{- include "accede.check" . -}}
{{- if not (include "accede.store" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "accede.metadata" (list . "" dict (dict "accede/members" (toString .Values.members))) | nindent 2 }}
spec:
  serviceName: {{ include "accede.name" . }}-members
  replicas: {{ include "accede.replicas" . }}
  # No member is ready until it has found the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  updateStrategy:
    type: {{ include "accede.updateStrategy" . }}
    # Explicit, because the API server would keep its own default and then refuse OnDelete.
    rollingUpdate: {{ eq (include "accede.updateStrategy" .) "OnDelete" | ternary "null" "{ partition: 0 }" }}
  selector:
    matchLabels: {{- include "accede.selector" . | nindent 6 }}
  template: {{- include "accede.template" . | nindent 4 }}
  # Immutable, so nothing here may depend on the chart's version.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        {{- include "accede.claimSpec" . | nindent 8 }}
{{- end }}
