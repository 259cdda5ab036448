# Written by `make manifests` from the Helm chart.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: admin
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-admin
spec:
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/component: ctl
              app.kubernetes.io/instance: scatter
              app.kubernetes.io/name: scatter
      ports:
        - port: http
  podSelector:
    matchLabels:
      app.kubernetes.io/component: admin
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
  policyTypes:
    - Ingress
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: admin
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-admin
spec:
  ports:
    - appProtocol: https
      name: http
      port: 8081
      targetPort: http
  selector:
    app.kubernetes.io/component: admin
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: admin
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-admin
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: admin
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
  template:
    metadata:
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: audit-copy
      labels:
        app.kubernetes.io/component: admin
        app.kubernetes.io/instance: scatter
        app.kubernetes.io/name: scatter
        istio.io/dataplane-mode: none
    spec:
      automountServiceAccountToken: false
      containers:
        - env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: SCATTER_AUTH__FILE
              value: /etc/scatter/security/auth.toml
            - name: SCATTER_AUTH__MODE
              value: 'on'
            - name: SCATTER_CLUSTER__SEEDS
              value: scatter-node-0.scatter-peers.$(POD_NAMESPACE).svc:7000,scatter-node-1.scatter-peers.$(POD_NAMESPACE).svc:7000,scatter-node-2.scatter-peers.$(POD_NAMESPACE).svc:7000,scatter-peers.$(POD_NAMESPACE).svc:7000
            - name: SCATTER_HTTP__LINGER_MS
              value: '5000'
            - name: SCATTER_HTTP__LISTEN
              value: 0.0.0.0:8081
            - name: SCATTER_TLS__AUTHORITY
              value: /etc/scatter/security/authority.pem
            - name: SCATTER_TLS__CERTIFICATE
              value: /etc/scatter/security/tls.crt
            - name: SCATTER_TLS__HTTP
              value: require
            - name: SCATTER_TLS__KEY
              value: /etc/scatter/security/tls.key
            - name: SCATTER_TLS__PEERS
              value: require
            - name: SCATTER_TLS__REVOKED
              value: /etc/scatter/security/revoked.pem
            - name: SCATTER_AUDIT_COPY
              value: /var/log/scatter-audit/audit.log
          image: scatter-admin:0.5.0
          imagePullPolicy: IfNotPresent
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          name: admin
          ports:
            - containerPort: 8081
              name: http
          readinessProbe:
            failureThreshold: 2
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
                - ALL
            readOnlyRootFilesystem: true
          startupProbe:
            failureThreshold: 1800
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - mountPath: /etc/scatter/security
              name: security
              readOnly: true
            - mountPath: /var/log/scatter-audit
              name: audit-copy
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 20
      volumes:
        - name: security
          projected:
            defaultMode: 288
            sources:
              - secret:
                  items:
                    - key: tls.crt
                      path: tls.crt
                    - key: tls.key
                      path: tls.key
                  name: scatter-admin-cert
              - secret:
                  items:
                    - key: ca.crt
                      path: authority.pem
                  name: scatter-node-cert
              - configMap:
                  items:
                    - key: revoked.pem
                      path: revoked.pem
                  name: scatter-security
              - configMap:
                  items:
                    - key: auth.toml
                      path: auth.toml
                  name: scatter-callers
        - emptyDir: {}
          name: audit-copy
