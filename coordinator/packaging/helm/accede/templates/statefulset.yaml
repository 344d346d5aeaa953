{{- include "accede.check" . -}}
{{- $scheme := include "accede.scheme" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "accede.metadata" (list . "" dict (dict "accede/members" (toString .Values.members))) | nindent 2 }}
spec:
  serviceName: {{ include "accede.name" . }}-members
  replicas: {{ include "accede.replicas" . }}
  # No member is ready until it has found the others. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  updateStrategy:
    type: {{ include "accede.updateStrategy" . }}
    # Explicit, because the API server would keep its own default and then refuse OnDelete.
    rollingUpdate: {{ eq (include "accede.updateStrategy" .) "OnDelete" | ternary "null" "{ partition: 0 }" }}
  selector:
    matchLabels: {{- include "accede.selector" . | nindent 6 }}
  template:
    metadata:
      {{- include "accede.labelsAndAnnotations" (list . (include "accede.selector" . | fromYaml) .Values.podLabels .Values.podAnnotations) | nindent 6 }}
    spec:
      {{- include "accede.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 30 }}
      {{- $members := dict "matchLabels" (include "accede.selector" . | fromYaml) | toJson }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey (.Values.affinity | default dict) "podAntiAffinity") }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {{ $members }}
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
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: accede
          {{- include "accede.container" . | nindent 10 }}
          args: [serve]
          {{- with .Values.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: ACCEDE_NAME
              value: $(POD_NAME).{{ include "accede.memberDomain" . }}
            {{- if gt (int .Values.members) 1 }}
            - name: ACCEDE_MEMBERS
              value: {{ include "accede.members" . }}
            {{- end }}
            - { name: ACCEDE_LISTEN, value: "{{ ternary "[::]" "0.0.0.0" .Values.ipv6 }}:7700" }
            - { name: ACCEDE_DATA_DIR, value: /data }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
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
            - { name: ACCEDE_COORDINATOR, value: "https://$(ACCEDE_NAME):7700" }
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
          # Not /readyz: restarting a member does not bring a quorum back.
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
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if not .Values.insecure }}
            # Whole directories, because a subPath would never see a renewed file.
            - { name: tls, mountPath: /etc/accede/tls, readOnly: true }
            - { name: access, mountPath: /etc/accede/access, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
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
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
  # Immutable, so nothing here may depend on the chart's version.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        {{- include "accede.claimSpec" . | nindent 8 }}
