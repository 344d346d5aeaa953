{{/* With --reuse-values, the values that are newer than the release are missing. No template may need them. */}}

{{/* At most 52 characters, because a StatefulSet appends a hash to it in a label of its pods. */}}
{{- define "accede.name" -}}
{{- $chart := .Values.nameOverride | default "accede" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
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

{{/* The Secret with the database's URL. Empty if the log is on volumes. */}}
{{- define "accede.store" -}}
{{ (.Values.store).secretName | default "" }}
{{- end }}

{{- define "accede.storeVariable" -}}
- name: ACCEDE_STORE
  valueFrom:
    secretKeyRef: { name: {{ include "accede.store" . | quote }}, key: {{ .Values.store.key | default "url" | quote }} }
{{- end }}

{{- define "accede.updateStrategy" -}}
{{ (.Values.updateStrategy).type | default "RollingUpdate" }}
{{- end }}

{{- define "accede.serviceAccount" -}}
{{- with .Values.serviceAccount -}}
{{ .name | default (ternary (include "accede.name" $) "" (.create | default false)) }}
{{- end -}}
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

{{/* Takes the context, the chart's own labels, more labels, and annotations. Adds the common ones. */}}
{{- define "accede.labelsAndAnnotations" -}}
{{- $values := (first .).Values -}}
labels: {{- merge dict (index . 1) (index . 2 | default dict) ($values.commonLabels | default dict) | toYaml | nindent 2 }}
{{- with merge dict (index . 3 | default dict) ($values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* Takes the context, a suffix for the name, and optionally more labels and then annotations. */}}
{{- define "accede.metadata" -}}
{{- $ := first . -}}
{{- $more := concat (slice . 2) (list dict dict) -}}
name: {{ include "accede.name" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
{{ include "accede.labelsAndAnnotations" (concat (list $ (include "accede.labels" $ | fromYaml)) $more) }}
{{- end }}

{{- define "accede.claimSpec" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.storage.size }}
{{- end }}
