{{- if not .Values.insecure -}}
{{- /* For kubectl exec. Whoever has the members' key can already act as a member. */ -}}
{{- $own := printf "%s operate" (include "accede.serviceHost" .) -}}
apiVersion: v1
kind: Secret
metadata:
  {{- include "accede.metadata" (list . "-clients") | nindent 2 }}
data:
  clients: {{ prepend .Values.clients $own | join "\n" | printf "%s\n" | b64enc }}
{{- end }}
