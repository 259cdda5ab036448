# Three nodes, two gateways and the admin program, without TLS and tokens. The other files are written by `make manifests`.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node.yaml
  - gateway.yaml
  - admin.yaml
