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
    - appProtocol: https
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
    - appProtocol: https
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
    - appProtocol: https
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
              value: /etc/scatter/security/auth.toml
            - name: SCATTER_AUTH__MODE
              value: 'on'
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
          volumeMounts:
            - mountPath: /etc/scatter/security
              name: security
              readOnly: true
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
              value: /etc/scatter/security/auth.toml
            - name: SCATTER_AUTH__MODE
              value: 'on'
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
          volumeMounts:
            - mountPath: /etc/scatter/security
              name: security
              readOnly: true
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
                  name: scatter-gateway-cert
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
              value: /etc/scatter/security/auth.toml
            - name: SCATTER_AUTH__MODE
              value: 'on'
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
          volumeMounts:
            - mountPath: /etc/scatter/security
              name: security
              readOnly: true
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
