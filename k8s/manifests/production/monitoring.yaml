# Written by `make manifests` from the Helm chart.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.1.0
  name: scatter
spec:
  groups:
    - name: scatter
      rules:
        - alert: ScatterNoMajority
          annotations:
            description: Keys of these groups can be neither written nor read, except with consistency=any. Bring their nodes back.
            runbook_url: docs/runbooks.md#no-majority
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} groups have lost their majority'
          expr: max by (scatter_cluster) (scatter_problems{kind="no_majority"}) > 0
          for: 1m
          labels:
            severity: critical
        - alert: ScatterNoLeader
          annotations:
            description: Its keys cannot be written. An election takes less than a second, so nodes are down or it does not come to an end.
            runbook_url: docs/runbooks.md#no-leader
            summary: '{{ $labels.scatter_cluster }}: a group has had no leader for a minute'
          expr: |
            max by (scatter_cluster) (scatter_problems{kind="no_leader"}) > 0
            or sum by (scatter_cluster) (1 - scatter_has_leader) > 1
            or (
              count by (scatter_cluster) (up{job="scatter-node"} or scatter_problems{kind="no_ring"} > 0)
              unless on (scatter_cluster) up{job="scatter-node"} == 1
              unless on (scatter_cluster) scatter_ring_groups > 0
            )
          for: 1m
          labels:
            severity: critical
        - alert: ScatterRingGap
          annotations:
            description: Some positions belong to no group that is known, or to more than one. Their keys may not be served.
            runbook_url: docs/runbooks.md#ring-gap
            summary: '{{ $labels.scatter_cluster }}: the ring is torn'
          expr: |
            max by (scatter_cluster) (scatter_problems{kind=~"gap|overlap"}) > 0
            or max by (scatter_cluster) (scatter_ring_gaps) > 0
          for: 2m
          labels:
            severity: critical
        - alert: ScatterUnderReplicated
          annotations:
            description: The next loss may stop them. Dead members are replaced after five minutes, if there are nodes to take their place.
            runbook_url: docs/runbooks.md#under-replicated
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} groups lack a voter'
          expr: |
            max by (scatter_cluster) (scatter_problems{kind="under_replicated"}) > 0
            unless on (scatter_cluster)
              time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
          for: 10m
          labels:
            severity: warning
        - alert: ScatterStuckOperation
          annotations:
            description: A merge or a moving boundary waits for the other group. Keys that are about to move answer 503 until it goes on.
            runbook_url: docs/runbooks.md#stuck-operation
            summary: '{{ $labels.scatter_cluster }}: an operation has held a group for {{ $value | humanizeDuration }}'
          expr: max by (scatter_cluster) (scatter_group_operation_oldest_pending_seconds) > 120
          for: 1m
          labels:
            severity: warning
        - alert: ScatterNodeDown
          annotations:
            description: It has not answered for most of the last minutes, or ends again and again. Its groups have a member less to lose.
            runbook_url: docs/runbooks.md#node-down
            summary: '{{ $labels.scatter_cluster }}: a node is down{{ with $labels.instance }}: {{ . }}{{ end }}'
          expr: |
            avg_over_time(up{job="scatter-node"}[5m]) < 0.5
            or (
              max by (scatter_cluster) (scatter_problems{kind="unreachable"}) > 0
              unless on (scatter_cluster) up{job="scatter-node"} == 0
              unless on (scatter_cluster)
                time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
            )
          for: 2m
          labels:
            severity: warning
        - alert: ScatterSlowSync
          annotations:
            description: One sync in a hundred takes that long. Writes wait for it, and at 0.3 s leaders begin to change.
            runbook_url: docs/runbooks.md#slow-sync
            summary: '{{ $labels.scatter_cluster }}: syncs of the log take {{ $value | humanizeDuration }} on {{ $labels.instance }}'
          expr: |
            histogram_quantile(0.99,
              sum by (scatter_cluster, instance, le) (rate(scatter_log_sync_seconds_bucket[5m]))) > 0.1
          for: 10m
          labels:
            severity: warning
        - alert: ScatterSlowPeers
          annotations:
            description: Each write waits for a round trip between nodes, and at 0.3 s leaders begin to change.
            runbook_url: docs/runbooks.md#slow-peers
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} waits {{ $value | humanizeDuration }} for a peer'
          expr: max by (scatter_cluster, instance) (scatter_peer_round_trip_seconds) > 0.1
          for: 10m
          labels:
            severity: warning
        - alert: ScatterErrors
          annotations:
            description: More than 1.44 % of the requests failed with 500, 503 or 504, over the last hour and over the last five minutes.
            runbook_url: docs/runbooks.md#errors
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests fail'
          expr: |
            sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5.."}[1h]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[1h])) > 0.0144
            and sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5.."}[5m]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.0144
            and sum by (scatter_cluster) (increase(scatter_requests_total{status=~"5.."}[1h])) > 10
          for: 1m
          labels:
            severity: critical
        - alert: ScatterShedding
          annotations:
            description: There is more work than gateways or nodes take on at once. Refused requests did nothing and may be sent again.
            runbook_url: docs/runbooks.md#shedding
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests are refused for too much load'
          expr: |
            sum by (scatter_cluster) (rate(scatter_requests_shed_total[5m]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.01
          for: 5m
          labels:
            severity: warning
        - alert: ScatterNodeSaturated
          annotations:
            description: Requests queue at this node, and the policies have not relieved it. Add nodes, or remove a hot key.
            runbook_url: docs/runbooks.md#node-saturated
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} has been saturated for 15 minutes'
          expr: avg_over_time(scatter_node_saturated[5m]) > 0.8
          for: 15m
          labels:
            severity: warning
        - alert: ScatterDiskFull
          annotations:
            description: The node refuses writes. Reads and deletes go on. If a majority of a group has no room, nobody can write to it.
            runbook_url: docs/runbooks.md#disk-full
            summary: '{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is full'
          expr: scatter_disk_full == 1
          for: 1m
          labels:
            severity: critical
        - alert: ScatterDiskFullSoon
          annotations:
            description: It fills at a rate that leaves nothing in 4 hours. The node refuses writes shortly before.
            runbook_url: docs/runbooks.md#disk-full-soon
            summary: '{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} will be full within 4 hours'
          expr: |
            predict_linear(scatter_disk_available_bytes[1h], 4 * 3600) < 0
            and predict_linear(scatter_disk_available_bytes[15m], 4 * 3600) < 0
            and scatter_disk_available_bytes < 0.5 * scatter_disk_bytes
          for: 15m
          labels:
            severity: critical
        - alert: ScatterLeadersFlap
          annotations:
            description: Each change holds up writes for about half a second. A disk, a network or a processor is too slow for the elections.
            runbook_url: docs/runbooks.md#leaders-that-flap
            summary: '{{ $labels.scatter_cluster }}: leaders change all the time'
          expr: |
            max by (scatter_cluster) (increase(scatter_leader_changes_total[15m]) / clamp_min(scatter_replicas, 3)) > 8
            or (
              max by (scatter_cluster) (increase(scatter_leader_changes_total[15m]) / clamp_min(scatter_replicas, 3)) > 4
              unless on (scatter_cluster)
                time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 900
            )
          for: 5m
          labels:
            severity: warning
        - alert: ScatterVersionsMixed
          annotations:
            description: An upgrade stands still. Nodes of one release and the next work together, but new features wait for the last one.
            runbook_url: docs/runbooks.md#versions-mixed
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} releases have run side by side for an hour'
          expr: count by (scatter_cluster) (count by (scatter_cluster, version) (scatter_build_info)) > 1
          for: 1h
          labels:
            severity: warning
        - alert: ScatterAdminBlind
          annotations:
            description: Clients notice nothing, if the nodes run. But alerts on majorities, gaps and replicas depend on what it sees.
            runbook_url: docs/runbooks.md#admin-blind
            summary: '{{ $labels.scatter_cluster }}: the admin server does not see the ring'
          expr: |
            max by (scatter_cluster) (scatter_problems{kind=~"no_ring|incomplete"}) > 0
            or time() - max by (scatter_cluster) (scatter_ring_look_timestamp_seconds) > 120
            or count by (scatter_cluster) (max_over_time(up{job="scatter-admin"}[1d]))
              unless on (scatter_cluster) up{job="scatter-admin"} == 1
          for: 5m
          labels:
            severity: warning
        - alert: ScatterCertificateEnds
          annotations:
            description: Once it has ended nobody can connect to the program anew. A new one is taken without a restart.
            runbook_url: docs/runbooks.md#certificate-near-its-end
            summary: '{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left'
          expr: scatter_certificate_life_left_ratio < 0.25
          for: 15m
          labels:
            severity: warning
        - alert: ScatterCertificateEndsNow
          annotations:
            description: From its end on the program is not ready, and nobody can connect to it anew.
            runbook_url: docs/runbooks.md#certificate-near-its-end
            summary: '{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} ends within a day, or has ended'
          expr: |
            (scatter_certificate_end_timestamp_seconds > 0) - time() < 24 * 3600
            and scatter_certificate_life_left_ratio < 0.1
          for: 1m
          labels:
            severity: critical
        - alert: ScatterTokenEnds
          annotations:
            description: From then on it hears 401. `scatterctl auth check` lists the last days.
            runbook_url: docs/runbooks.md#token-near-its-end
            summary: '{{ $labels.scatter_cluster }}: a caller''s last token ends within two weeks, or has ended'
          expr: min by (scatter_cluster) (scatter_auth_tokens_end_timestamp_seconds > 0) - time() < 14 * 24 * 3600
          for: 15m
          labels:
            severity: warning
        - alert: ScatterFilesNotTaken
          annotations:
            description: The earlier ones stay in force, so nothing new is granted or revoked. With faulty files it will not start again.
            runbook_url: docs/runbooks.md#files-not-taken
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} does not take its certificates, auth file or an issuer''s keys'
          expr: scatter_security_files_not_taken > 0
          for: 5m
          labels:
            severity: warning
        - alert: ScatterUnprotected
          annotations:
            description: They listen beyond their machine without required TLS, or do not judge callers. Anybody can read and write.
            runbook_url: docs/runbooks.md#unprotected
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} programs are open to the network'
          expr: sum by (scatter_cluster) (scatter_unprotected) > 0
          for: 1h
          labels:
            severity: warning
        - alert: ScatterRefusalsRise
          annotations:
            description: A token has ended, a right was taken away, a caller is over its limit, or somebody tries what they may not.
            runbook_url: docs/runbooks.md#refusals-rise
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanize }} requests a second are refused as {{ $labels.kind }}'
          expr: |
            sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m])) > 1
            unless sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m]))
              < 3 * sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[1h] offset 1h))
          for: 10m
          labels:
            severity: warning
        - alert: ScatterAuditLost
          annotations:
            description: Requests go on, but orders and refusals leave no trace. The file's disk is full or slow, or the file cannot be written.
            runbook_url: docs/runbooks.md#audit-lines-lost
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} loses lines of its audit log'
          expr: increase(scatter_audit_lost_total[15m]) > 0
          for: 1m
          labels:
            severity: warning
        - alert: ScatterAuthFilesDiffer
          annotations:
            description: A caller is let in by one and refused by another, and a token that was taken out may still be good somewhere.
            runbook_url: docs/runbooks.md#auth-files-differ
            summary: '{{ $labels.scatter_cluster }}: programs have judged by different auth files for ten minutes'
          expr: max by (scatter_cluster) (scatter_auth_file_hash > 0) != min by (scatter_cluster) (scatter_auth_file_hash > 0)
          for: 10m
          labels:
            severity: warning
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: admin
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.1.0
  name: scatter-admin
spec:
  endpoints:
    - authorization:
        credentials:
          key: prometheus.token
          name: scatter-tokens
      interval: 15s
      path: /metrics
      port: http
      relabelings:
        - replacement: $1/scatter
          sourceLabels:
            - __meta_kubernetes_namespace
          targetLabel: scatter_cluster
        - replacement: scatter-admin
          targetLabel: job
        - sourceLabels:
            - __meta_kubernetes_pod_name
          targetLabel: instance
      scheme: https
      tlsConfig:
        ca:
          secret:
            key: ca.crt
            name: scatter-node-cert
        serverName: admin.scatter.scatter.internal
  selector:
    matchLabels:
      app.kubernetes.io/component: admin
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: gateway
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.1.0
  name: scatter-gateway
spec:
  endpoints:
    - authorization:
        credentials:
          key: prometheus.token
          name: scatter-tokens
      interval: 15s
      path: /metrics
      port: http
      relabelings:
        - replacement: $1/scatter
          sourceLabels:
            - __meta_kubernetes_namespace
          targetLabel: scatter_cluster
        - replacement: scatter-gateway
          targetLabel: job
        - sourceLabels:
            - __meta_kubernetes_pod_name
          targetLabel: instance
      scheme: https
      tlsConfig:
        ca:
          secret:
            key: ca.crt
            name: scatter-node-cert
        serverName: gateway.scatter.scatter.internal
  selector:
    matchLabels:
      app.kubernetes.io/component: gateway
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.1.0
  name: scatter-node
spec:
  endpoints:
    - authorization:
        credentials:
          key: prometheus.token
          name: scatter-tokens
      interval: 15s
      path: /metrics
      port: http
      relabelings:
        - replacement: $1/scatter
          sourceLabels:
            - __meta_kubernetes_namespace
          targetLabel: scatter_cluster
        - replacement: scatter-node
          targetLabel: job
        - sourceLabels:
            - __meta_kubernetes_pod_name
          targetLabel: instance
      scheme: https
      tlsConfig:
        ca:
          secret:
            key: ca.crt
            name: scatter-node-cert
        serverName: node.scatter.scatter.internal
  selector:
    matchLabels:
      app.kubernetes.io/component: node
      app.kubernetes.io/instance: scatter
      app.kubernetes.io/name: scatter
