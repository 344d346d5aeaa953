{{- if .Values.networkPolicy.enabled -}}
{{- $ports := list }}
{{- range include "accede.clientPorts" . | fromYaml }}
{{- $ports = append $ports (dict "port" .) }}
{{- end -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "accede.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "accede.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Followers relay Seata's and DTM's clients to the leader's client ports.
    - from:
        - podSelector:
            matchLabels: {{- include "accede.selector" . | nindent 14 }}
      ports: {{- append $ports (dict "port" 7701) | toYaml | nindent 8 }}
    {{- /* A rule with an empty "from" would admit everyone. */}}
    {{- with .Values.networkPolicy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports: {{- toYaml $ports | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.scrapers }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: 7700
    {{- end }}
{{- end }}
