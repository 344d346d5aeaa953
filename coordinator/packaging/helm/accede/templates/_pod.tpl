{{/* What the members and the jobs have in common. */}}
{{- define "accede.pod" -}}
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
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" "schedulerName" "runtimeClassName" "dnsConfig" "hostAliases" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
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

{{/* A job on a member's volume. Takes the context, its name, the member's number, and more of its container. */}}
{{- define "accede.job" -}}
{{- $ := first . -}}
{{- $name := index . 1 -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "accede.metadata" (list $ (printf "-%s" $name)) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    # Without the members' labels, so that no Service or budget selects it.
    metadata:
      {{- include "accede.labelsAndAnnotations" (list $ (dict "app.kubernetes.io/component" $name) $.Values.podLabels dict) | nindent 6 }}
    spec:
      {{- include "accede.pod" $ | nindent 6 }}
      {{- with ($.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: {{ $name }}
          {{- include "accede.container" $ | nindent 10 }}
          {{- index . 3 | toYaml | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /data }
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ include "accede.name" $ }}-{{ index . 2 | int }}
{{- end }}
