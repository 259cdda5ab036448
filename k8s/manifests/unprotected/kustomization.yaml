# Turns TLS and tokens off, so that anyone who can reach a gateway can read and write. Add it to a kustomization with
#
#   components: [../unprotected]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patches.yaml
