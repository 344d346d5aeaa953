{{/* Takes the context, the job's name, and the rest of its pod's spec as text. */}}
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
      {{- include "accede.pod" (list $ $.Values.hostAliases) | nindent 6 }}
      {{- with ($.Values.affinity).nodeAffinity }}
      affinity:
        nodeAffinity: {{- toYaml . | nindent 10 }}
      {{- end }}
      restartPolicy: Never
      {{- last . | nindent 6 }}
{{- end }}

{{/* A job on a member's volume. Takes the context, its name, the member's number, and more of its container. */}}
{{- define "accede.volumeJob" -}}
{{ include "accede.job" (list (first .) (index . 1) (include "accede.volumeJobSpec" .)) }}
{{- end }}

{{- define "accede.volumeJobSpec" -}}
{{- $ := first . -}}
containers:
  - name: {{ index . 1 }}
    {{- include "accede.container" $ | nindent 4 }}
    {{- index . 3 | toYaml | nindent 4 }}
    volumeMounts:
      - { name: data, mountPath: /data }
volumes:
  - name: data
    persistentVolumeClaim:
      claimName: data-{{ include "accede.name" $ }}-{{ index . 2 | int }}
{{- end }}

{{/*
A job that writes to the store. Takes the context, its name, and a dict with its `container` and optionally
`initContainers` and `volumes`. It gets what the instances may need to reach the database, such as a CA or a proxy.
*/}}
{{- define "accede.storeJob" -}}
{{- $ := first . }}
{{- $own := last . }}
{{- $container := merge (dict "name" (index . 1)) $own.container (include "accede.container" $ | fromYaml) }}
{{- /* The command checks the settings as `serve` does, which refuses the image's address without TLS. */}}
{{- $loopback := list (dict "name" "ACCEDE_LISTEN" "value" "127.0.0.1:7700") }}
{{- $_ := set $container "env" (concat (include "accede.storeVariable" $ | fromYamlArray) $loopback ($.Values.extraEnv | default list)) }}
{{- with $.Values.extraEnvFrom }}
  {{- $_ := set $container "envFrom" . }}
{{- end }}
{{- with concat ($container.volumeMounts | default list) ($.Values.extraVolumeMounts | default list) }}
  {{- $_ := set $container "volumeMounts" . }}
{{- end }}
{{- $spec := dict "containers" (list $container) }}
{{- range $key, $given := dict "initContainers" $.Values.initContainers "volumes" $.Values.extraVolumes }}
  {{- with concat ($given | default list) (get $own $key | default list) }}
    {{- $_ := set $spec $key . }}
  {{- end }}
{{- end }}
{{- include "accede.job" (list $ (index . 1) (toYaml $spec)) }}
{{- end }}
