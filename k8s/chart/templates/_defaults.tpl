{{/* The values' defaults, written by `make manifests`: templates see no values.yaml. */}}
{{- define "scatter.defaults" -}}
fullnameOverride: ''
labels: {}
annotations: {}
image:
  registry: ''
  tag: ''
  pullPolicy: IfNotPresent
  pullSecrets: []
node:
  replicas: 3
  founders: 3
  image:
    name: scatter-node
    digest: ''
  config: {}
  storage:
    size: 10Gi
    class: ''
  resources: {}
  drain:
    enabled: true
    timeout: 4m30s
  spreadHosts: true
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ''
  merge: {}
gateway:
  enabled: true
  replicas: 2
  image:
    name: scatter-gateway
    digest: ''
  config: {}
  resources: {}
  service:
    type: ClusterIP
    port: 8080
    annotations: {}
  autoscaling:
    enabled: false
    minReplicas: 2
    maxReplicas: 10
    cpu: 70
  ingress:
    enabled: false
    className: ''
    hosts: []
    annotations: {}
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ''
  merge: {}
admin:
  enabled: true
  image:
    name: scatter-admin
    digest: ''
  config: {}
  resources: {}
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ''
  merge: {}
ctl:
  image:
    name: scatterctl
    digest: ''
  resources: {}
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ''
  merge: {}
security:
  peers: ''
  http: ''
  auth: ''
  certificates:
    hosts: []
    certManager:
      enabled: false
      issuerRef: {}
    secrets:
      node: ''
      gateway: ''
      admin: ''
    authority: ''
    revoked: ''
  callers:
    file: ''
    configMap: ''
    tokenSecret: ''
    tokenDays: 365
    kubernetes:
      enabled: false
      audience: scatter
      apiServer: []
  merge: {}
networkPolicy:
  enabled: true
monitoring:
  namespace: ''
  serviceMonitors:
    enabled: false
    labels: {}
    interval: 15s
  rules:
    enabled: false
    labels: {}
  dashboards:
    enabled: false
    labels: {}
  merge: {}
{{- end -}}
