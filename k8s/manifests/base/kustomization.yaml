# Three nodes, two gateways and the admin server, which require TLS and tokens. The pods wait for the certificates and
# the auth file: see docs/how-to/kubernetes.md. `make manifests` generates the other files.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - node.yaml
  - gateway.yaml
  - admin.yaml
  - security.yaml
