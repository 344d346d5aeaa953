{{- with .Values.recover -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "accede.metadata" (list $ "-recover") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    # Without the members' labels, so that no Service or budget selects it.
    metadata:
      labels: {{- merge (dict "app.kubernetes.io/component" "recover") $.Values.podLabels | toYaml | nindent 8 }}
    spec:
      {{- include "accede.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: recover
          {{- include "accede.container" $ | nindent 10 }}
          args:
            - cluster
            - recover
            - --data-dir=/data
            - {{ printf "--by=%s" .by | quote }}
            - {{ printf "--reason=%s" .reason | quote }}
          volumeMounts:
            - { name: data, mountPath: /data }
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ include "accede.name" $ }}-{{ int .member }}
{{- end }}
