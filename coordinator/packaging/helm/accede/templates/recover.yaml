{{- with .Values.recover -}}
{{- $args := list "cluster" "recover" "--data-dir=/data" (printf "--by=%s" .by) (printf "--reason=%s" .reason) -}}
{{ include "accede.volumeJob" (list $ "recover" .member (dict "args" $args)) }}
{{- end }}
