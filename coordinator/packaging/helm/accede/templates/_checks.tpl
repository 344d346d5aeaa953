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
{{- if not (or $values.insecure (eq (toString $values.settings.insecure_compat_ports | lower) "true")) }}
  {{- range $key := list "seata_listen" "dtm_listen" "dtm_grpc_listen" }}
    {{- if not (regexMatch `^(127\.|\[::1\]|localhost:|$)` (get $values.settings $key | default "")) }}
      {{- fail (printf "the port of settings.%s has no TLS or authentication; limit networkPolicy.clients to trusted pods, and set settings.insecure_compat_ports=true" $key) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $values.extraEnv }}
  {{- if regexMatch "^(POD_NAME|ACCEDE_(NAME|MEMBERS|(PEER_)?LISTEN|DATA_DIR|STORE(_FAILOVER)?|INSECURE|TLS_.*|CLIENTS_FILE|COORDINATOR|CLIENT_(CERTIFICATE|KEY|CA)))$" .name }}
    {{- fail (printf "the chart manages %s; remove it from extraEnv" .name) }}
  {{- else if regexMatch "^ACCEDE_(SEATA|DTM|DTM_GRPC)_LISTEN$" .name }}
    {{- fail (printf "the chart opens only the ports in settings; move %s there from extraEnv" .name) }}
  {{- else if and (hasPrefix "ACCEDE_" .name) (not (kindIs "invalid" (index $values.settings (trimPrefix "ACCEDE_" .name | lower)))) }}
    {{- fail (printf "%s is in both extraEnv and settings; remove it from extraEnv, or set the setting to null" .name) }}
  {{- end }}
{{- end }}
{{- if not (regexMatch "^[a-z][a-z0-9-]*$" (include "accede.name" .)) }}
  {{- fail "the release name, or fullnameOverride, becomes the name of a Service, so it must begin with a letter and have no dots" }}
{{- end }}
{{- if $values.serviceMonitor.enabled }}
  {{- if not (or $values.insecure $values.serviceMonitor.tokenSecret) }}
    {{- fail "/metrics needs the role view; set serviceMonitor.tokenSecret to a Secret with such a token" }}
  {{- end }}
  {{- if and $values.networkPolicy.enabled (not $values.networkPolicy.scrapers) }}
    {{- fail "the network policy would block Prometheus; select its pods in networkPolicy.scrapers" }}
  {{- end }}
{{- end }}
{{- if and $values.restore (or $replicas $values.recover) }}
  {{- fail "restore needs all members stopped, and no recover job; set replicas=0 first" }}
{{- end }}
{{- if include "accede.store" . }}
  {{- include "accede.checkStore" . }}
{{- else }}
  {{- include "accede.checkMembers" . }}
{{- end }}
{{- end }}

{{- define "accede.checkStore" -}}
{{- $values := .Values }}
{{- $name := include "accede.name" . }}
{{- $replicas := include "accede.replicas" . | int }}
{{- range $values.extraEnv }}
  {{- if eq .name "ACCEDE_ADVERTISE" }}
    {{- fail "with a store, the chart manages ACCEDE_ADVERTISE; move it from extraEnv to settings" }}
  {{- end }}
{{- end }}
{{- if ne (include "accede.updateStrategy" .) "RollingUpdate" }}
  {{- fail "with a store there is no quorum to protect, and updateStrategy.type must be RollingUpdate" }}
{{- end }}
{{- if $values.recover }}
  {{- fail (printf "with a store, recovery needs no job; run `kubectl exec deployment/%s -- /accede cluster recover --by WHO --reason TEXT`" $name) }}
{{- end }}
{{- if and $values.move (or $replicas $values.restore) }}
  {{- fail "move needs all members stopped, and no restore job; set replicas=0 first" }}
{{- end }}
{{- /* The instances would start an empty log in the store, unless cluster_id makes them refuse it. */}}
{{- $advice := "Move it as \"Move from volumes to a store\" in docs/operations/kubernetes.md describes" }}
{{- $members := include "accede.released" (list . "StatefulSet") | fromYaml }}
{{- if or (($members.spec).replicas) (($members.status).replicas) }}
  {{- fail (printf "the members of the StatefulSet %s are still running, and have the log on their volumes. %s" $members.metadata.name $advice) }}
{{- end }}
{{- if and $replicas (not $values.settings.cluster_id) }}
  {{- $selector := include "accede.selector" . | fromYaml }}
  {{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
    {{- $labels := .metadata.labels | default dict }}
    {{- if deepEqual (merge dict $selector $labels) $labels }}
      {{- fail (printf "the claim %s may hold the release's log, and the store may be empty. %s, and set settings.cluster_id. To start with an empty log instead, delete the release's claims" .metadata.name $advice) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "accede.checkMembers" -}}
{{- $values := .Values }}
{{- $replicas := include "accede.replicas" . | int }}
{{- if gt $replicas (int $values.members) }}
  {{- fail "replicas is greater than members; set members to choose the size of the cluster" }}
{{- end }}
{{- $name := include "accede.members" . | splitList "," | first }}
{{- if gt (len $name) 128 }}
  {{- fail (printf "the member name %s is longer than 128 bytes; choose a shorter release name or fullnameOverride" $name) }}
{{- end }}
{{- if $values.recover }}
  {{- if $replicas }}
    {{- fail "recover needs all members stopped; set replicas=0 first" }}
  {{- end }}
  {{- if ge (int $values.recover.member) (int $values.members) }}
    {{- fail "recover.member is not a member; they are numbered from 0" }}
  {{- end }}
{{- end }}
{{- if $values.move }}
  {{- fail "move needs a store to move the log to; set store.secretName" }}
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
  {{- /* A single node has no quorum to lose, and replicas=0 stops all members on purpose. */}}
  {{- if and $replicas (gt (int .spec.replicas) 1) (eq (include "accede.updateStrategy" $) "RollingUpdate") }}
    {{- include "accede.checkReady" (list $ .) }}
  {{- end }}
{{- else }}
  {{- if .Release.IsUpgrade }}
    {{- /* In both cases, the members would get new volumes and start an empty cluster. */}}
    {{- with (include "accede.released" (list . "StatefulSet") | fromYaml).metadata }}
      {{- fail (printf "the release's StatefulSet is named %s, and under another name it would start without its data; set fullnameOverride=%s" .name .name) }}
    {{- end }}
    {{- if and $replicas (include "accede.released" (list . "Deployment")) }}
      {{- fail "the release has its log in a store, and would start without it; set store.secretName. To move to volumes, stop the instances with replicas=0, take a backup with `accede backup FILE --final --store URL`, and restore it" }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
With parallel pods, a rolling update stops the last member even if an earlier one is down, and it ignores
the disruption budget. Takes the context, and the StatefulSet that is running.
*/}}
{{- define "accede.checkReady" -}}
{{- $ := first . }}
{{- $running := last . }}
{{- $down := list }}
{{- range until (min $running.spec.replicas $.Values.members | int) }}
  {{- $name := printf "%s-%d" (include "accede.name" $) . }}
  {{- $pod := lookup "v1" "Pod" $.Release.Namespace $name }}
  {{- $ready := false }}
  {{- range ($pod.status).conditions }}
    {{- $ready = or $ready (and (eq .type "Ready") (eq .status "True")) }}
  {{- end }}
  {{- if or (not $ready) ($pod.metadata).deletionTimestamp }}
    {{- $down = append $down $name }}
  {{- end }}
{{- end }}
{{- with $down }}
  {{- $flags := "--set updateStrategy.type=OnDelete" }}
  {{- /* Earlier charts left the strategy to a default, which a server-side apply cannot remove. */}}
  {{- range $running.metadata.managedFields }}
    {{- if and (eq .manager "helm") (eq .operation "Apply") (not (dig "fieldsV1" "f:spec" "f:updateStrategy" false .)) }}
      {{- $flags = print $flags " --server-side=false" }}
    {{- end }}
  {{- end }}
  {{- fail (printf "not ready: %s. A rolling update would stop another member, which can lose the quorum. Wait until all are ready. If this upgrade is the cure, add %s, run `kubectl delete pod %s`, and once all are ready upgrade again as usual" (join ", " .) $flags (join " " .)) }}
{{- end }}
{{- end }}

{{/* Takes the context and a kind. The release's object of that kind, under whatever name, or nothing. */}}
{{- define "accede.released" -}}
{{- $selector := include "accede.selector" (first .) | fromYaml }}
{{- range (lookup "apps/v1" (last .) (first .).Release.Namespace "").items }}
  {{- if deepEqual .spec.selector.matchLabels $selector }}
    {{- toYaml . }}
  {{- end }}
{{- end }}
{{- end }}
