{{/* The coordinator's pod, in the StatefulSet or the Deployment. */}}
{{- define "accede.template" -}}
{{- $scheme := include "accede.scheme" . -}}
{{- $store := include "accede.store" . -}}
metadata:
  {{- include "accede.labelsAndAnnotations" (list . (include "accede.selector" . | fromYaml) .Values.podLabels .Values.podAnnotations) | nindent 2 }}
spec:
  {{- include "accede.pod" (list . (include "accede.hostAliases" . | fromYamlArray)) | nindent 2 }}
  terminationGracePeriodSeconds: {{ add .Values.drainSeconds 30 }}
  {{- $members := dict "matchLabels" (include "accede.selector" . | fromYaml) | toJson }}
  affinity:
    {{- with .Values.affinity }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
    podAntiAffinity:
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {{ $members }}
          {{- if $store }}
          # A new pod may start beside an old one, so that an update needs no spare node.
          matchLabelKeys: [pod-template-hash]
          {{- end }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - weight: 100
          podAffinityTerm:
            topologyKey: {{ . }}
            labelSelector: {{ $members }}
        {{- end }}
    {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with .Values.initContainers }}
  initContainers: {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: accede
      {{- include "accede.container" . | nindent 6 }}
      args: [serve]
      {{- with .Values.extraEnvFrom }}
      envFrom: {{- toYaml . | nindent 8 }}
      {{- end }}
      env:
        {{- if $store }}
        - name: ACCEDE_NAME
          valueFrom:
            fieldRef: { fieldPath: status.podIP }
        {{- include "accede.storeVariable" . | nindent 8 }}
        - { name: ACCEDE_STORE_FAILOVER, value: {{ .Values.store.failover | default "wait" }} }
        {{- if not .Values.settings.advertise }}
        # No certificate names a pod's address, so the instances verify each other against this host.
        - { name: ACCEDE_ADVERTISE, value: {{ include "accede.serviceHost" . }} }
        {{- end }}
        {{- else }}
        - name: POD_NAME
          valueFrom:
            fieldRef: { fieldPath: metadata.name }
        - name: ACCEDE_NAME
          value: $(POD_NAME).{{ include "accede.memberDomain" . }}
        {{- if gt (int .Values.members) 1 }}
        - name: ACCEDE_MEMBERS
          value: {{ include "accede.members" . }}
        {{- end }}
        {{- end }}
        - { name: ACCEDE_LISTEN, value: "{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:7700" }
        {{- if not $store }}
        - { name: ACCEDE_DATA_DIR, value: /data }
        {{- end }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- range $key, $value := .Values.settings }}
        {{- if not (kindIs "invalid" $value) }}
        - name: ACCEDE_{{ upper $key }}
          {{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
          value: {{ kindIs "float64" $value | ternary (int64 $value) $value | join " " | quote }}
        {{- end }}
        {{- end }}
        {{- if .Values.insecure }}
        - { name: ACCEDE_INSECURE, value: "true" }
        {{- else }}
        - { name: ACCEDE_TLS_CERTIFICATE, value: /etc/accede/tls/tls.crt }
        - { name: ACCEDE_TLS_KEY, value: /etc/accede/tls/tls.key }
        - { name: ACCEDE_TLS_CA, value: /etc/accede/tls/ca.crt }
        - { name: ACCEDE_CLIENTS_FILE, value: /etc/accede/access/clients }
        # For commands that are run with kubectl exec.
        - { name: ACCEDE_COORDINATOR, value: "https://{{ empty $store | ternary "$(ACCEDE_NAME)" (include "accede.serviceHost" .) }}:7700" }
        - { name: ACCEDE_CLIENT_CERTIFICATE, value: $(ACCEDE_TLS_CERTIFICATE) }
        - { name: ACCEDE_CLIENT_KEY, value: $(ACCEDE_TLS_KEY) }
        - { name: ACCEDE_CLIENT_CA, value: $(ACCEDE_TLS_CA) }
        {{- end }}
      ports:
        {{- range $name, $port := include "accede.clientPorts" . | fromYaml }}
        - { name: {{ $name }}, containerPort: {{ $port }} }
        {{- end }}
        - { name: peer, containerPort: 7701 }
      startupProbe:
        httpGet: { path: /healthz, port: client, scheme: {{ upper $scheme }} }
        periodSeconds: 1
        timeoutSeconds: 5
        failureThreshold: {{ int .Values.startupSeconds }}
      {{- if $store }}
      # Not /readyz: a restart would discard the rows that the leader can put back after a failover.
      {{- else }}
      # Not /readyz: restarting a member does not bring a quorum back.
      {{- end }}
      livenessProbe:
        httpGet: { path: /healthz, port: client, scheme: {{ upper $scheme }} }
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # An election is over before the third failure, so it does not empty the Service.
      readinessProbe:
        httpGet: { path: /readyz, port: client, scheme: {{ upper $scheme }} }
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 3
      {{- with .Values.drainSeconds }}
      lifecycle:
        preStop:
          sleep: { seconds: {{ int . }} }
      {{- end }}
      {{- if or (not $store) (not .Values.insecure) .Values.extraVolumeMounts }}
      volumeMounts:
        {{- if not $store }}
        - { name: data, mountPath: /data }
        {{- end }}
        {{- if not .Values.insecure }}
        # Whole directories, because a subPath would never see a renewed file.
        - { name: tls, mountPath: /etc/accede/tls, readOnly: true }
        - { name: access, mountPath: /etc/accede/access, readOnly: true }
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- if or (not .Values.insecure) .Values.extraVolumes }}
  volumes:
    {{- if not .Values.insecure }}
    - name: tls
      secret: { secretName: {{ include "accede.tlsSecret" . | quote }}, defaultMode: 288 } # 0440
    - name: access
      secret: { secretName: {{ include "accede.name" . }}-clients, defaultMode: 288 }
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}

{{/*
Commands that are run with kubectl exec must reach their own instance, also while none is ready, under a
name that the certificate has. So with a store, the Service's host is the loopback address in each pod.
*/}}
{{- define "accede.hostAliases" -}}
{{- $all := .Values.hostAliases | default list }}
{{- if and (include "accede.store" .) (not .Values.insecure) }}
  {{- $own := dict "ip" (ternary "::1" "127.0.0.1" .Values.ipv6) "hostnames" (list (include "accede.serviceHost" .)) }}
  {{- /* Kubernetes allows each address only once. */}}
  {{- range $all }}
    {{- if eq .ip $own.ip }}
      {{- $_ := set $own "hostnames" (concat .hostnames $own.hostnames) }}
      {{- $all = without $all . }}
    {{- end }}
  {{- end }}
  {{- $all = append $all $own }}
{{- end }}
{{- toYaml $all }}
{{- end }}
