{{/* The rules that involve several values. values.schema.json checks each value on its own. */}}
{{- define "accede.check" -}}
{{- $values := .Values }}
{{- $replicas := include "accede.replicas" . | int }}
{{- if not $values.image.repository }}
  {{- fail "image.repository is not set; build the image from coordinator/packaging/Containerfile, and push it to your registry" }}
{{- end }}
{{- $sources := list $values.tls.secretName $values.tls.certManager.issuerRef | compact | len }}
{{- if and $values.insecure (or $sources $values.clients) }}
  {{- fail "insecure turns off TLS and authentication; remove either it, or tls and clients" }}
{{- else if and (not $values.insecure) (ne $sources 1) }}
  {{- fail "set exactly one of tls.secretName and tls.certManager.issuerRef, or insecure=true to run without TLS and authentication" }}
{{- end }}
{{- if gt $replicas (int $values.members) }}
  {{- fail "replicas is greater than members; set members to choose the size of the cluster" }}
{{- end }}
{{- $name := include "accede.members" . | splitList "," | first }}
{{- if gt (len $name) 128 }}
  {{- fail (printf "the member name %s is longer than 128 bytes; choose a shorter release name" $name) }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" (include "accede.name" .)) }}
  {{- fail "the release name becomes the name of a Service, so it must begin with a letter and have no dots" }}
{{- end }}
{{- if $values.serviceMonitor.enabled }}
  {{- if not (or $values.insecure $values.serviceMonitor.tokenSecret) }}
    {{- fail "/metrics needs the role view; set serviceMonitor.tokenSecret to a Secret with such a token" }}
  {{- end }}
  {{- if and $values.networkPolicy.enabled (not $values.networkPolicy.scrapers) }}
    {{- fail "the network policy would block Prometheus; select its pods in networkPolicy.scrapers" }}
  {{- end }}
{{- end }}
{{- if $values.recover }}
  {{- if $replicas }}
    {{- fail "recover needs all members stopped; set replicas=0 first" }}
  {{- end }}
  {{- if ge (int $values.recover.member) (int $values.members) }}
    {{- fail "recover.member is not a member; they are numbered from 0" }}
  {{- end }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "accede.name" .) }}
  {{- $before := dig "metadata" "annotations" "accede/members" $values.members . | int }}
  {{- /* New members would wait for the leader to list them, and the update of the leader for them. */}}
  {{- if and (gt (int $values.members) $before) (gt $replicas $before) }}
    {{- fail (printf "the running members must learn the new list first; upgrade with --set replicas=%d, wait for the rollout, and then upgrade without it" $before) }}
  {{- end }}
  {{- if and (eq (int $values.members) 1) (gt $before 1) }}
    {{- fail "a cluster cannot shrink to one member; keep members at 3 or 5" }}
  {{- end }}
  {{- /* Stopped voters still count toward the quorum, which the rolling update would then lose. */}}
  {{- if gt (dig "status" "readyReplicas" 0 . | int) (int $values.members) }}
    {{- fail "the members that would be stopped still vote; run `accede cluster remove` for each of them first" }}
  {{- end }}
{{- end }}
{{- end }}
