# Written by `make manifests` from the Helm chart.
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
    - appProtocol: http
      name: http
      port: 8081
      targetPort: http
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: gateway
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-gateway
spec:
  ports:
    - appProtocol: http
      name: http
      port: 8080
      targetPort: http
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
  ports:
    - appProtocol: http
      name: http
      port: 7100
      targetPort: http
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
  template:
    spec:
      containers:
        - name: admin
          env:
            - name: SCATTER_AUTH__FILE
              $patch: delete
            - name: SCATTER_AUTH__MODE
              value: 'off'
            - name: SCATTER_TLS__AUTHORITY
              $patch: delete
            - name: SCATTER_TLS__CERTIFICATE
              $patch: delete
            - name: SCATTER_TLS__HTTP
              value: 'off'
            - name: SCATTER_TLS__KEY
              $patch: delete
            - name: SCATTER_TLS__PEERS
              value: 'off'
            - name: SCATTER_TLS__REVOKED
              $patch: delete
          volumeMounts:
            - mountPath: /etc/scatter/security
              $patch: delete
      volumes:
        - name: security
          $patch: delete
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: gateway
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-gateway
spec:
  template:
    spec:
      containers:
        - name: gateway
          env:
            - name: SCATTER_AUTH__FILE
              $patch: delete
            - name: SCATTER_AUTH__MODE
              value: 'off'
            - name: SCATTER_TLS__AUTHORITY
              $patch: delete
            - name: SCATTER_TLS__CERTIFICATE
              $patch: delete
            - name: SCATTER_TLS__HTTP
              value: 'off'
            - name: SCATTER_TLS__KEY
              $patch: delete
            - name: SCATTER_TLS__PEERS
              value: 'off'
            - name: SCATTER_TLS__REVOKED
              $patch: delete
          volumeMounts:
            - mountPath: /etc/scatter/security
              $patch: delete
      volumes:
        - name: security
          $patch: delete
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
  template:
    spec:
      containers:
        - name: node
          env:
            - name: SCATTER_AUTH__FILE
              $patch: delete
            - name: SCATTER_AUTH__MODE
              value: 'off'
            - name: SCATTER_TLS__AUTHORITY
              $patch: delete
            - name: SCATTER_TLS__CERTIFICATE
              $patch: delete
            - name: SCATTER_TLS__HTTP
              value: 'off'
            - name: SCATTER_TLS__KEY
              $patch: delete
            - name: SCATTER_TLS__PEERS
              value: 'off'
            - name: SCATTER_TLS__REVOKED
              $patch: delete
          volumeMounts:
            - mountPath: /etc/scatter/security
              $patch: delete
      volumes:
        - name: security
          $patch: delete
