# A service with `accede proxy` as its sidecar, for a release named accede in the namespace shop. Fill in
# both images. docs/operations/kubernetes.md shows how to create the three Secrets.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders
spec:
  replicas: 2
  selector:
    matchLabels: { app: orders }
  template:
    metadata:
      # The chart's network policy admits pods with the second label.
      labels: { app: orders, accede-client: "true" }
    spec:
      # The proxy stops after the service, and needs up to 15 s of this.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        - name: proxy
          # Makes it a sidecar, which starts before the service and stops after it.
          restartPolicy: Always
          image: REGISTRY/accede:0.2.0
          # The kubelet probes the pod's address. The database port stays on loopback.
          args:
            - proxy
            - --listen=127.0.0.1:6543
            - --http-listen=0.0.0.0:6580
            # For AT, leave out the rest. With IPv6, write [$(POD_IP)]:6544.
            - --mode=held
            - --peer-listen=$(POD_IP):6544
            - --tls-certificate=/etc/accede-proxy/tls.crt
            - --tls-key=/etc/accede-proxy/tls.key
          ports:
            # For a PodMonitor. The alerts for the proxy need its /metrics.
            - { name: proxy-metrics, containerPort: 6580 }
            # The proxies of the other replicas connect here.
            - { name: proxy-peers, containerPort: 6544 }
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            - name: PROXY_DATABASE_URL
              valueFrom:
                secretKeyRef: { name: orders-database, key: direct-url }
            - { name: ACCEDE_COORDINATOR, value: "https://accede.shop.svc:7700" }
            - { name: ACCEDE_CLIENT_CA, value: /etc/accede/ca.crt }
            - { name: ACCEDE_CLIENT_TOKEN_FILE, value: /etc/accede/token }
          # Not /readyz, which would stop the service's plain traffic too while the coordinator is down.
          startupProbe:
            httpGet: { path: /healthz, port: 6580 }
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: { path: /healthz, port: 6580 }
            timeoutSeconds: 5
          volumeMounts:
            - { name: accede, mountPath: /etc/accede, readOnly: true }
            - { name: proxy-tls, mountPath: /etc/accede-proxy, readOnly: true }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
      containers:
        - name: orders
          image: REGISTRY/orders:VERSION
          env:
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef: { name: orders-database, key: proxy-url }
            - { name: ACCEDE_COORDINATOR, value: "https://accede.shop.svc:7700" }
            - { name: ACCEDE_CLIENT_CA, value: /etc/accede/ca.crt }
            - { name: ACCEDE_CLIENT_TOKEN_FILE, value: /etc/accede/token }
          volumeMounts:
            - { name: accede, mountPath: /etc/accede, readOnly: true }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
      volumes:
        - name: accede
          secret: { secretName: orders-accede, defaultMode: 288 } # 0440
        - name: proxy-tls
          secret: { secretName: orders-proxy-tls, defaultMode: 288 }
