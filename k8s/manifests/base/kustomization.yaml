# Three nodes, two gateways and the admin server, without TLS or tokens. `make manifests` generates the other files.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node.yaml
  - gateway.yaml
  - admin.yaml
