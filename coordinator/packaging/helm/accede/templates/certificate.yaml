{{- with .Values.tls.certManager.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "accede.metadata" (list $ "") | nindent 2 }}
spec:
  secretName: {{ include "accede.tlsSecret" $ }}
  issuerRef: {{- toYaml . | nindent 4 }}
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Always }
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - {{ include "accede.serviceHost" $ }}
    - {{ include "accede.serviceHost" $ }}.{{ $.Values.clusterDomain }}
    {{- if not (include "accede.store" $) }}
    # Always five, so that a new member need not wait for a new certificate.
    {{- range until 5 }}
    - {{ include "accede.name" $ }}-{{ . }}.{{ include "accede.memberDomain" $ }}
    {{- end }}
    {{- end }}
    {{- range $.Values.tls.certManager.extraNames }}
    - {{ quote . }}
    {{- end }}
{{- end }}
