# Written by `make manifests` from the Helm chart.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-node
spec:
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/instance: scatter
              app.kubernetes.io/name: scatter
      ports:
        - port: peer
        - port: http
  podSelector:
    matchLabels:
      app.kubernetes.io/component: node
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
  policyTypes:
    - Ingress
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-node
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: node
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
  unhealthyPodEvictionPolicy: IfHealthyBudget
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-peers
spec:
  clusterIP: None
  ports:
    - appProtocol: tcp
      name: peer
      port: 7000
      targetPort: peer
    - appProtocol: https
      name: http
      port: 7100
      targetPort: http
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-node
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: node
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
  serviceName: scatter-peers
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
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
            - name: SCATTER_CLUSTER__FOUNDERS
              value: scatter-node-0.scatter-peers.$(POD_NAMESPACE).svc:7000,scatter-node-1.scatter-peers.$(POD_NAMESPACE).svc:7000,scatter-node-2.scatter-peers.$(POD_NAMESPACE).svc:7000
            - name: SCATTER_HTTP__LINGER_MS
              value: '5000'
            - name: SCATTER_HTTP__LISTEN
              value: 0.0.0.0:7100
            - name: SCATTER_NODE__DATA_DIR
              value: /var/lib/scatter/data
            - name: SCATTER_PEER__ADVERTISE
              value: $(POD_NAME).scatter-peers.$(POD_NAMESPACE).svc:7000
            - name: SCATTER_PEER__LISTEN
              value: 0.0.0.0:7000
            - name: SCATTER_STORAGE__CACHE_BYTES
              value: '0'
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
              value: /var/lib/scatter/audit.log
            - name: SCATTER_HOST_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            - name: SCATTER_NODE__ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          image: scatter-node:0.5.0
          imagePullPolicy: IfNotPresent
          livenessProbe:
            failureThreshold: 6
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          name: node
          ports:
            - containerPort: 7000
              name: peer
            - containerPort: 7100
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
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 1Gi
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
            - mountPath: /var/lib/scatter
              name: data
            - mountPath: /etc/scatter/security
              name: security
              readOnly: true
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
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: node
              app.kubernetes.io/instance: scatter
              app.kubernetes.io/name: scatter
          maxSkew: 1
          nodeTaintsPolicy: Honor
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: node
              app.kubernetes.io/instance: scatter
              app.kubernetes.io/name: scatter
          maxSkew: 1
          nodeTaintsPolicy: Honor
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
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
                  name: scatter-node-cert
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
  updateStrategy:
    type: RollingUpdate
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 10Gi
