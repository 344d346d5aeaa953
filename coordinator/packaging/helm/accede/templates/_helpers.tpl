{{/* At most 52 characters, because a StatefulSet appends a hash to it in a label of its pods. */}}
{{- define "accede.name" -}}
{{- ternary .Release.Name (printf "%s-accede" .Release.Name) (contains "accede" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{- define "accede.serviceHost" -}}
{{ include "accede.name" . }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* A member's name is that of its pod, followed by this domain. */}}
{{- define "accede.memberDomain" -}}
{{ include "accede.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "accede.members" -}}
{{- range $index := until (int .Values.members) -}}
{{ if $index }},{{ end }}{{ include "accede.name" $ }}-{{ $index }}.{{ include "accede.memberDomain" $ }}
{{- end -}}
{{- end }}

{{/* Not `default`, which takes 0 for unset. */}}
{{- define "accede.replicas" -}}
{{ ternary .Values.members .Values.replicas (kindIs "invalid" .Values.replicas) | int }}
{{- end }}

{{- define "accede.scheme" -}}
{{ ternary "http" "https" .Values.insecure }}
{{- end }}

{{- define "accede.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "accede.name" .)) }}
{{- end }}

{{/* The ports for clients, by name: the coordinator's own, and those that the settings open. */}}
{{- define "accede.clientPorts" -}}
client: 7700
{{- range $setting, $name := dict "seata_listen" "seata" "dtm_listen" "dtm" "dtm_grpc_listen" "dtm-grpc" }}
{{- with get $.Values.settings $setting }}
{{ $name }}: {{ splitList ":" . | last }}
{{- end }}
{{- end }}
{{- end }}

{{- define "accede.selector" -}}
app.kubernetes.io/name: accede
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: coordinator
{{- end }}

{{- define "accede.labels" -}}
{{ include "accede.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Takes the context, a suffix for the name, and optionally more labels. */}}
{{- define "accede.metadata" -}}
{{- $ := first . -}}
name: {{ include "accede.name" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- merge (include "accede.labels" $ | fromYaml) (slice . 2 | first | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/* What the members and the recovery job have in common. */}}
{{- define "accede.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "accede.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
