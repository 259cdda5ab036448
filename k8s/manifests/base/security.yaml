# Written by `make manifests` from the Helm chart.
apiVersion: v1
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-security
data:
  revoked.pem: ''
