{{/* What the coordinators and the jobs have in common. Takes the context, and the host aliases. */}}
{{- define "accede.pod" -}}
{{- $aliases := last . -}}
{{- with $ := first . -}}
automountServiceAccountToken: {{ (.Values.serviceAccount).automount | default false }}
{{- with include "accede.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- $secrets := list }}
{{- range list .Values.image.pullSecrets .Values.imagePullSecrets (.Values.global).imagePullSecrets }}
{{- range . }}
{{- $secrets = append $secrets (ternary (dict "name" .) . (kindIs "string" .)) }}
{{- end }}
{{- end }}
{{- with $secrets }}
imagePullSecrets: {{- uniq . | toYaml | nindent 2 }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "dnsConfig" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- with $aliases }}
hostAliases: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "accede.image" -}}
{{- $image := .Values.image -}}
{{- $registry := $image.registry -}}
{{- if not (regexMatch "^(localhost|[^/]*[.:][^/]*)/" $image.repository) -}}
{{- $registry = (.Values.global).imageRegistry | default $registry -}}
{{- end -}}
{{- with $registry }}{{ trimSuffix "/" . }}/{{ end -}}
{{ $image.repository }}
{{- with $image.digest }}@{{ . }}{{ else }}:{{ $image.tag | default .Chart.AppVersion }}{{ end -}}
{{- end }}

{{- define "accede.container" -}}
image: {{ include "accede.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
resources: {{- toYaml .Values.resources | nindent 2 }}
{{- $restricted := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{- mergeOverwrite $restricted (.Values.securityContext | default dict) | toYaml | nindent 2 }}
{{- end }}
