# Written by `make manifests` from the Helm chart.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-root
spec:
  commonName: scatter authority
  duration: 87600h
  isCA: true
  issuerRef:
    kind: Issuer
    name: scatter-self
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Never
    size: 256
  secretName: scatter-root
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-node
spec:
  commonName: node
  dnsNames:
    - node.scatter.scatter.internal
    - localhost
  ipAddresses:
    - 127.0.0.1
  issuerRef:
    kind: Issuer
    name: scatter
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
    size: 256
  secretName: scatter-node-cert
  usages:
    - digital signature
    - server auth
    - client auth
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-gateway
spec:
  commonName: gateway
  dnsNames:
    - gateway.scatter.scatter.internal
    - localhost
    - scatter-gateway
  ipAddresses:
    - 127.0.0.1
  issuerRef:
    kind: Issuer
    name: scatter
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
    size: 256
  secretName: scatter-gateway-cert
  usages:
    - digital signature
    - server auth
    - client auth
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-admin
spec:
  commonName: admin
  dnsNames:
    - admin.scatter.scatter.internal
    - localhost
    - scatter-admin
  ipAddresses:
    - 127.0.0.1
  issuerRef:
    kind: Issuer
    name: scatter
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Always
    size: 256
  secretName: scatter-admin-cert
  usages:
    - digital signature
    - server auth
    - client auth
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter-self
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  labels:
    app.kubernetes.io/component: security
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter
spec:
  ca:
    secretName: scatter-root
