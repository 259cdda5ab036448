# Every key is optional. README.md has the same as a table.

# Begins the names of all objects, instead of the release's name. Another one later makes another, empty cluster.
fullnameOverride: ""
# Labels for every object; pods have `podLabels`.
labels: {}
# Annotations for every object; pods have `podAnnotations`.
annotations: {}

image:
  # Where the images are, such as registry.example.com/team; without it the hosts must have them already.
  registry: ""
  # Which of them; without it the chart's own version.
  tag: ""
  # IfNotPresent, Always or Never.
  pullPolicy: IfNotPresent
  # Names of secrets for the registry.
  pullSecrets: []

# The nodes keep the data.
node:
  # How many there are. To take some away, do no more than lower this: they are emptied first, or the upgrade is refused.
  replicas: 3
  # The first so many nodes found the cluster when it is installed. With one, only for a cluster of one node: once there are
  # three, set three.
  founders: 3
  image:
    # The image's name in the registry.
    name: scatter-node
    # Such as sha256:…; then the tag says nothing.
    digest: ""
  # Settings of scatter-node, as in its sample file: `policy: {split: false}`. A change restarts the nodes, one after the other.
  # The chart sets those of addresses, data and zone, an `http.linger_ms` of 5000, and a quarter of the memory as cache.
  config: {}
  storage:
    # Of each node's volume. Larger later: see docs/how-to/kubernetes.md.
    size: 10Gi
    # The storage class; without it the cluster's default.
    class: ""
  # Processor and memory. A limit of the processor would hold up consensus.
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}
  # Emptying nodes before an upgrade takes them away.
  drain:
    # Whether that is done.
    enabled: true
    # How long it may take. Helm itself waits for no longer than its own --timeout, which is 5m without one.
    timeout: 4m30s
  # Whether a node waits for room rather than run where there is one already, as long as another host has none.
  spreadHosts: true
  # Labels for the pods.
  podLabels: {}
  # Annotations for the pods.
  podAnnotations: {}
  # Which hosts may run the pods.
  nodeSelector: {}
  # Which taints of hosts the pods bear.
  tolerations: []
  # Kubernetes' affinity.
  affinity: {}
  # Who gives way to whom when room is short.
  priorityClassName: ""
  # Whatever else an object should have, by its kind: StatefulSet, Service, PodDisruptionBudget, NetworkPolicy, ServiceMonitor, as in
  # `StatefulSet: {spec: {…}}`. Lists of named things are merged by name, others are replaced.
  merge: {}

# Gateways serve the data to clients.
gateway:
  # Whether there are any.
  enabled: true
  # How many, unless the autoscaler says.
  replicas: 2
  image:
    # The image's name in the registry.
    name: scatter-gateway
    # Such as sha256:…; then the tag says nothing.
    digest: ""
  # Settings of scatter-gateway, as in its sample file.
  config: {}
  # Processor and memory.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
  service:
    # ClusterIP, NodePort or LoadBalancer. Further names and addresses belong into `security.certificates.hosts`.
    type: ClusterIP
    # The port of the service.
    port: 8080
    # Annotations for the service.
    annotations: {}
  autoscaling:
    # Whether the number follows the load.
    enabled: false
    # The fewest.
    minReplicas: 2
    # The most.
    maxReplicas: 10
    # Percent of the requested processor time that are aimed at.
    cpu: 70
  # A way in from outside, for /v1/kv alone.
  ingress:
    # Whether there is one. Give it TLS of its own by `merge`, since tokens pass through it.
    enabled: false
    # Which controller serves it.
    className: ""
    # Names under which it is served; without any, all.
    hosts: []
    # Annotations. These keep nginx from repeating writes, and from refusing values before the gateway does.
    annotations:
      nginx.ingress.kubernetes.io/proxy-next-upstream: "off"
      nginx.ingress.kubernetes.io/proxy-body-size: "0"
  # Labels for the pods.
  podLabels: {}
  # Annotations for the pods.
  podAnnotations: {}
  # Which hosts may run the pods.
  nodeSelector: {}
  # Which taints of hosts the pods bear.
  tolerations: []
  # Kubernetes' affinity.
  affinity: {}
  # Who gives way to whom when room is short.
  priorityClassName: ""
  # As of `node.merge`: Deployment, Service, PodDisruptionBudget, HorizontalPodAutoscaler, Ingress, NetworkPolicy, ServiceMonitor.
  merge: {}

# The admin program shows the ring, and takes orders. It has no way in from outside: `kubectl port-forward` leads there.
admin:
  # Whether there is one. Without it nodes are not emptied before an upgrade takes them away.
  enabled: true
  image:
    # The image's name in the registry.
    name: scatter-admin
    # Such as sha256:…; then the tag says nothing.
    digest: ""
  # Settings of scatter-admin, as in its sample file.
  config: {}
  # Processor and memory.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}
  # Labels for the pods.
  podLabels: {}
  # Annotations for the pods.
  podAnnotations: {}
  # Which hosts may run the pods.
  nodeSelector: {}
  # Which taints of hosts the pods bear.
  tolerations: []
  # Kubernetes' affinity.
  affinity: {}
  # Who gives way to whom when room is short.
  priorityClassName: ""
  # As of `node.merge`: Deployment, Service, NetworkPolicy, ServiceMonitor.
  merge: {}

# scatterctl empties nodes before an upgrade, and runs `helm test`.
ctl:
  image:
    # The image's name in the registry.
    name: scatterctl
    # Such as sha256:…; then the tag says nothing.
    digest: ""
  # Processor and memory.
  resources:
    requests: {cpu: 50m, memory: 32Mi}
    limits: {memory: 128Mi}
  # Labels for the pods.
  podLabels: {}
  # Annotations for the pods.
  podAnnotations: {}
  # Which hosts may run the pods.
  nodeSelector: {}
  # Which taints of hosts the pods bear.
  tolerations: []
  # Kubernetes' affinity.
  affinity: {}
  # Who gives way to whom when room is short.
  priorityClassName: ""
  # As of `node.merge`: ConfigMap, Job, Pod.
  merge: {}

# TLS and callers. A mode that is empty is the strictest in a new installation, and stays as it is in an upgrade.
security:
  # TLS between the programs: off, allow or require. A running release gets from one end to the other by way of allow.
  peers: ""
  # TLS for HTTP clients: off, allow or require.
  http: ""
  # Whether callers are judged: off, observe or on.
  auth: ""
  # The chart makes a root and certificates for a year, unless cert-manager or secrets of yours bring them.
  certificates:
    # Further names and addresses by which clients reach gateways and the admin program. Those of services and ingress are there.
    hosts: []
    certManager:
      # Whether cert-manager makes and renews them.
      enabled: false
      # Its issuer, such as `{kind: ClusterIssuer, name: inner}`; without one it makes a root for this release.
      issuerRef: {}
    # Names of existing secrets, each with tls.crt and tls.key, the nodes' with ca.crt too. All three or none.
    secrets:
      # With the DNS name node.CLUSTER.scatter.internal.
      node: ""
      # With gateway.CLUSTER.scatter.internal, and the name of its service.
      gateway: ""
      # With admin.CLUSTER.scatter.internal, and the name of its service.
      admin: ""
    # The roots to trust as PEM, instead of ca.crt: the old and the new one, while one replaces the other.
    authority: ""
    # Revocation lists as PEM, for an authority of your own.
    revoked: ""
  # The auth file has the roles `data`, `operator` and `scrape`, and the callers `operator`, `app` and `prometheus`.
  callers:
    # TOML that is added to it: further roles, callers and issuers. A change restarts nobody.
    file: ""
    # The name of an existing ConfigMap whose auth.toml is the whole file instead. It needs `tokenSecret`.
    configMap: ""
    # The name of an existing secret with operator.token and prometheus.token, for hooks and monitors. Then the chart makes no
    # tokens and no callers: yours go into `file` or `configMap`.
    tokenSecret: ""
    # The chart's tokens are good for so many days from each installation or upgrade.
    tokenDays: 365
    # Kubernetes as the issuer `cluster`, so that pods call with tokens of their service accounts.
    kubernetes:
      # Whether it is one. The programs get a projected token, with which they fetch its keys.
      # Leave it off on Amazon EKS, and put the issuer into `file`: see docs/how-to/kubernetes.md.
      enabled: false
      # The audience of callers' tokens.
      audience: scatter
      # The API server's addresses, such as 192.0.2.1/32, where a namespace denies the way out. The programs' network policies
      # then let them reach these, name servers and nodes, and nothing else. That blocks fetching another issuer's keys.
      apiServer: []
  # As of `node.merge`: Secret, ConfigMap, Issuer, Certificate.
  merge: {}

networkPolicy:
  # Whether nodes and the admin program answer only to those of this release. Gateways answer to everybody in the cluster.
  enabled: true

monitoring:
  # The namespace that Prometheus runs in: the network policies let it in.
  namespace: ""
  # For the Prometheus operator: a ServiceMonitor for each program.
  serviceMonitors:
    # Whether they are made.
    enabled: false
    # Labels by which Prometheus finds them.
    labels: {}
    # How often metrics are fetched.
    interval: 15s
  # Alerts, as a PrometheusRule.
  rules:
    # Whether it is made.
    enabled: false
    # Labels by which Prometheus finds it.
    labels: {}
  # Dashboards for Grafana, each as a ConfigMap.
  dashboards:
    # Whether they are made.
    enabled: false
    # Labels by which Grafana finds them.
    labels:
      grafana_dashboard: "1"
  # As of `node.merge`: PrometheusRule, ConfigMap.
  merge: {}
