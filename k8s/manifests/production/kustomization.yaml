# Five nodes on at least four hosts, with fast volumes and objects for the Prometheus operator. Before you apply this
# overlay, set the image registry, the storage class and the namespace of Prometheus.
#
# The nodes always use three hosts or more, so that no host has a majority of them. The fourth host lets you drain one.
# Use five hosts if volumes cannot move between them. Before you apply a change that restarts the nodes, run
#
#   kubectl rollout status statefulset/scatter-node && scatterctl ok-to-stop --any --wait
#
# TLS and tokens are required. Install cert-manager, and create the users as follows. Of the generated files, commit
# only auth.toml.
#
#   scatterctl auth new
#   kubectl create configmap scatter-callers --from-file=security/auth.toml
#   kubectl create secret generic scatter-tokens --from-file=security/prometheus.token
#
# Secure a running cluster in steps: see docs/how-to/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../base
  - certificates.yaml
  - monitoring.yaml
images:
  - {name: scatter-node, newName: registry.example.com/scatter-node}
  - {name: scatter-gateway, newName: registry.example.com/scatter-gateway}
  - {name: scatter-admin, newName: registry.example.com/scatter-admin}
replicas:
  - {name: scatter-node, count: 5}
  - {name: scatter-gateway, count: 3}
patches:
  - target: {kind: StatefulSet, name: scatter-node}
    patch: |
      - {op: add, path: /spec/volumeClaimTemplates/0/spec/storageClassName, value: fast}
      - {op: replace, path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage, value: 500Gi}
      - {op: add, path: /spec/template/spec/topologySpreadConstraints/0/minDomains, value: 3}
  - patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata: {name: scatter-node}
      spec:
        template:
          spec:
            containers:
              - name: node
                resources:
                  requests: {cpu: "2", memory: 8Gi}
                  limits: {memory: 8Gi}
  - target: {kind: NetworkPolicy, name: scatter-(node|admin)}
    patch: |
      - op: add
        path: /spec/ingress/-
        value:
          from:
            - namespaceSelector:
                matchLabels: {kubernetes.io/metadata.name: monitoring}
          ports: [{port: http}]
