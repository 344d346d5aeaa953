{{- if .Values.move -}}
{{- /* The backup stays on the volume, whose log is retired from then on. */ -}}
{{- $file := "/data/final.backup" -}}
{{- $mounts := list (dict "name" "data" "mountPath" "/data") -}}
{{- $backup := dict "name" "backup" "args" (list "backup" $file "--final" "--data-dir=/data") "volumeMounts" $mounts -}}
{{- $claim := dict "claimName" (printf "data-%s-0" (include "accede.name" .)) -}}
{{- $own := dict
  "initContainers" (list (merge $backup (include "accede.container" . | fromYaml)))
  "container" (dict "args" (list "restore" $file) "volumeMounts" $mounts)
  "volumes" (list (dict "name" "data" "persistentVolumeClaim" $claim)) -}}
{{ include "accede.storeJob" (list . "move" $own) }}
{{- end }}
