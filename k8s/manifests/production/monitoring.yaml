# Written by `make manifests` from the Helm chart.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  labels:
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/instance: scatter
    app.kubernetes.io/name: scatter
    app.kubernetes.io/version: 0.5.0
  name: scatter
spec:
  groups:
    - name: scatter
      rules:
        - alert: ScatterNoMajority
          annotations:
            description: Their keys are unavailable, except to reads with consistency=any. Restart the failed nodes.
            runbook_url: http://127.0.0.1:8900/runbooks.html#no-majority
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} groups have lost their majority'
          expr: max by (scatter_cluster) (scatter_problems{kind="no_majority"}) > 0
          for: 1m
          labels:
            severity: critical
        - alert: ScatterNoLeader
          annotations:
            description: The group's keys cannot be written. Either nodes are down or elections keep failing.
            runbook_url: http://127.0.0.1:8900/runbooks.html#no-leader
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
            description: A key range has no known owner, or more than one. Its keys may be unavailable.
            runbook_url: http://127.0.0.1:8900/runbooks.html#ring-gap
            summary: '{{ $labels.scatter_cluster }}: the ring has a gap or overlap'
          expr: |
            max by (scatter_cluster) (scatter_problems{kind=~"gap|overlap"}) > 0
            or max by (scatter_cluster) (scatter_ring_gaps) > 0
          for: 2m
          labels:
            severity: critical
        - alert: ScatterUnderReplicated
          annotations:
            description: Further failures may stop the group or lose its data. Restart or replace the missing nodes.
            runbook_url: http://127.0.0.1:8900/runbooks.html#under-replicated
            summary: '{{ $labels.scatter_cluster }}: a group lacks {{ $value }} of its copies'
          expr: |
            max by (scatter_cluster) (
              scatter_ring_missing_copies > 1
              or (scatter_ring_missing_copies and scatter_ring_missing_copies_seconds > 480)
            )
          for: 2m
          labels:
            severity: warning
        - alert: ScatterStuckOperation
          annotations:
            description: A merge or repartition is waiting for the other group. Requests for the moving keys get 503.
            runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-operation
            summary: '{{ $labels.scatter_cluster }}: an operation has blocked a group for {{ $value | humanizeDuration }}'
          expr: max by (scatter_cluster) (scatter_group_operation_oldest_pending_seconds) > 120
          for: 1m
          labels:
            severity: warning
        - alert: ScatterStuckTransaction
          annotations:
            description: Requests for the locked keys fail. Usually the group that decides the transaction is down.
            runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-transaction
            summary: '{{ $labels.scatter_cluster }}: a transaction has locked keys for {{ $value | humanizeDuration }}'
          expr: max by (scatter_cluster) (scatter_txn_oldest_intent_seconds) > 30
          for: 1m
          labels:
            severity: critical
        - alert: ScatterStuckSessionCleanup
          annotations:
            description: The session's locks stay taken. Usually a group that owns one of its keys is down.
            runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-session-cleanup
            summary: '{{ $labels.scatter_cluster }}: keys have outlived their session by {{ $value | humanizeDuration }}'
          expr: max by (scatter_cluster) (scatter_session_cleanup_oldest_seconds) > 30
          for: 1m
          labels:
            severity: critical
        - alert: ScatterExpiryDelayed
          annotations:
            description: Expired keys stay readable, and batches of writes with a TTL may be refused.
            runbook_url: http://127.0.0.1:8900/runbooks.html#expiry-delayed
            summary: '{{ $labels.scatter_cluster }}: keys have outlived their TTL by {{ $value | humanizeDuration }}'
          expr: max by (scatter_cluster) (scatter_expiry_delay_seconds) > 5
          for: 2m
          labels:
            severity: warning
        - alert: ScatterWatchResets
          annotations:
            description: Watchers keep falling behind the history of changes, and list their whole range again.
            runbook_url: http://127.0.0.1:8900/runbooks.html#watch-resets
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanize }} watches are reset per minute'
          expr: sum by (scatter_cluster) (rate(scatter_watch_resets_total[5m])) * 60 > 1
          for: 15m
          labels:
            severity: warning
        - alert: ScatterNodeDown
          annotations:
            description: The node is unreachable or keeps crashing. Its groups tolerate one failure fewer.
            runbook_url: http://127.0.0.1:8900/runbooks.html#node-down
            summary: '{{ $labels.scatter_cluster }}: a node is down{{ with $labels.instance }}: {{ . }}{{ end }}'
          expr: |
            avg_over_time(up{job="scatter-node"}[5m]) < 0.5
            or (
              max by (scatter_cluster) (scatter_problems{kind=~"unreachable|foreign_seed"}) > 0
              unless on (scatter_cluster) up{job="scatter-node"} == 0
              unless on (scatter_cluster)
                time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
            )
          for: 2m
          labels:
            severity: warning
        - alert: ScatterNodeStalled
          annotations:
            description: Its groups may stop if another node does. `scatterctl doctor` names the node.
            runbook_url: http://127.0.0.1:8900/runbooks.html#node-stalled
            summary: '{{ $labels.scatter_cluster }}: a node runs, but makes no progress'
          expr: |
            max by (scatter_cluster) (scatter_node_stalled) > 0
            or max by (scatter_cluster) (scatter_problems{kind="stalled"}) > 0
          for: 5m
          labels:
            severity: warning
        - alert: ScatterSlowSync
          annotations:
            description: This is the 99th percentile. Writes wait for the fsync, and leaders start to change at 0.3 s.
            runbook_url: http://127.0.0.1:8900/runbooks.html#slow-sync
            summary: '{{ $labels.scatter_cluster }}: log fsyncs take {{ $value | humanizeDuration }} on {{ $labels.instance }}'
          expr: |
            histogram_quantile(0.99,
              sum by (scatter_cluster, instance, le) (rate(scatter_log_sync_seconds_bucket[5m]))) > 0.1
          for: 10m
          labels:
            severity: warning
        - alert: ScatterSlowPeers
          annotations:
            description: Each write waits for a round trip between nodes, and at 0.3 s leaders begin to change.
            runbook_url: http://127.0.0.1:8900/runbooks.html#slow-peers
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} waits {{ $value | humanizeDuration }} for a peer'
          expr: max by (scatter_cluster, instance) (scatter_peer_round_trip_seconds) > 0.1
          for: 10m
          labels:
            severity: warning
        - alert: ScatterErrors
          annotations:
            description: Over 1.44 % of requests got 500, 503 or 504, both in the last hour and the last five minutes.
            runbook_url: http://127.0.0.1:8900/runbooks.html#errors
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests fail'
          expr: |
            sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5..", status!="507"}[1h]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[1h])) > 0.0144
            and sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5..", status!="507"}[5m]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.0144
            and sum by (scatter_cluster) (increase(scatter_requests_total{status=~"5..", status!="507"}[1h])) > 10
          for: 1m
          labels:
            severity: critical
        - alert: ScatterShedding
          annotations:
            description: Gateways or nodes are overloaded. Rejected requests had no effect and can be retried.
            runbook_url: http://127.0.0.1:8900/runbooks.html#shedding
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests are shed'
          expr: |
            sum by (scatter_cluster) (rate(scatter_requests_shed_total[5m]))
              / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.01
          for: 5m
          labels:
            severity: warning
        - alert: ScatterNodeSaturated
          annotations:
            description: Requests wait for CPU or disk despite rebalancing. `scatterctl doctor` names the resource.
            runbook_url: http://127.0.0.1:8900/runbooks.html#node-saturated
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} has been saturated for 15 minutes'
          expr: avg_over_time(scatter_node_saturated[5m]) > 0.8
          for: 15m
          labels:
            severity: warning
        - alert: ScatterNodeDegraded
          annotations:
            description: The node is much slower than its peers, which take over its leaderships and reads.
            runbook_url: http://127.0.0.1:8900/runbooks.html#node-degraded
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} is degraded: slow {{ $labels.resource }}'
          expr: max_over_time(scatter_node_degraded[5m]) == 1
          for: 10m
          labels:
            severity: warning
        - alert: ScatterReplicasDiffer
          annotations:
            description: Clients may have read wrong values. `scatterctl doctor` names the group.
            runbook_url: http://127.0.0.1:8900/runbooks.html#replicas-differ
            summary: '{{ $labels.scatter_cluster }}: the replicas of a group have different data'
          expr: |-
            max by (scatter_cluster) (max_over_time(scatter_replica_checks{result=~"diverged|disputed"}[5m])) > 0
            or max by (scatter_cluster) (scatter_replicas_quarantined) > 0
          for: 1m
          labels:
            severity: critical
        - alert: ScatterChecksOverdue
          annotations:
            description: Wrong data can stay unnoticed. `scatterctl doctor` names the group.
            runbook_url: http://127.0.0.1:8900/runbooks.html#checks-overdue
            summary: '{{ $labels.scatter_cluster }}: a group has passed no replica check for three intervals'
          expr: max by (scatter_cluster) (scatter_replica_checks_overdue) > 0
          for: 15m
          labels:
            severity: warning
        - alert: ScatterPossiblyLostWrites
          annotations:
            description: Acknowledged writes may have been lost. `scatterctl doctor` names the node.
            runbook_url: http://127.0.0.1:8900/runbooks.html#possibly-lost-writes
            summary: '{{ $labels.scatter_cluster }}: a node has served from a rolled-back disk'
          expr: max by (scatter_cluster) (scatter_disk_findings{kind="possibly_lost_writes"}) > 0
          for: 1m
          labels:
            severity: critical
        - alert: ScatterHeldNode
          annotations:
            description: The node keeps its data, but does not vote. `scatterctl doctor` names it.
            runbook_url: http://127.0.0.1:8900/runbooks.html#held-node
            summary: '{{ $labels.scatter_cluster }}: a node with a rolled-back or copied disk is refused'
          expr: max by (scatter_cluster, kind) (scatter_disk_findings{kind=~"held_node|copied_cluster"}) > 0
          for: 5m
          labels:
            severity: warning
        - alert: ScatterDiskFailing
          annotations:
            description: Reads, flushes or compactions keep failing. The node's log names the file and the error.
            runbook_url: http://127.0.0.1:8900/runbooks.html#disk-failing
            summary: '{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is failing'
          expr: |-
            max by (scatter_cluster, instance) (scatter_disk_findings{kind="failing_disk"}) > 0
            or max by (scatter_cluster, instance) (
              rate(scatter_rocksdb_background_errors_total[2m]) unless scatter_disk_full == 1
            ) > 0
          for: 5m
          labels:
            severity: critical
        - alert: ScatterDiskFull
          annotations:
            description: The node serves only reads and deletes. A group rejects writes if most of its members are full.
            runbook_url: http://127.0.0.1:8900/runbooks.html#disk-full
            summary: '{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is full'
          expr: scatter_disk_full == 1
          for: 1m
          labels:
            severity: critical
        - alert: ScatterDiskFullSoon
          annotations:
            description: At the current rate, free space runs out in 4 hours. The node rejects writes shortly before.
            runbook_url: http://127.0.0.1:8900/runbooks.html#disk-full-soon
            summary: '{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} will be full within 4 hours'
          expr: |
            predict_linear(scatter_disk_available_bytes[1h], 4 * 3600) < 0
            and predict_linear(scatter_disk_available_bytes[15m], 4 * 3600) < 0
            and scatter_disk_available_bytes < 0.5 * scatter_disk_bytes
          for: 15m
          labels:
            severity: critical
        - alert: ScatterQuotaNearlyUsed
          annotations:
            description: At 100 %, writes to the prefix are refused with 507. Other prefixes are not affected.
            runbook_url: http://127.0.0.1:8900/runbooks.html#quota-nearly-used
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.team }} is {{ $value | humanizePercentage }} full'
          expr: |
            max by (scatter_cluster, team) (
              scatter_team_bytes{team!="(others)"} / scatter_team_quota_bytes >= 0.8
              or scatter_team_keys{team!="(others)"} / scatter_team_quota_keys >= 0.8
            )
          for: 5m
          labels:
            severity: warning
        - alert: ScatterLeadersFlap
          annotations:
            description: Each change delays writes by about 0.5 s. A disk, network or CPU is too slow for the timeouts.
            runbook_url: http://127.0.0.1:8900/runbooks.html#leaders-that-flap
            summary: '{{ $labels.scatter_cluster }}: leaders are flapping'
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
            description: An upgrade has stalled. Consecutive releases work together, but new features need every node.
            runbook_url: http://127.0.0.1:8900/runbooks.html#versions-mixed
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} releases have run side by side for an hour'
          expr: count by (scatter_cluster) (count by (scatter_cluster, version) (scatter_build_info)) > 1
          for: 1h
          labels:
            severity: warning
        - alert: ScatterAdminBlind
          annotations:
            description: Clients are unaffected if the nodes are up, but majority, gap and replica alerts may not fire.
            runbook_url: http://127.0.0.1:8900/runbooks.html#admin-blind
            summary: '{{ $labels.scatter_cluster }}: the admin server cannot see the ring'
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
            description: After expiry, new connections to the program fail. A new certificate loads without a restart.
            runbook_url: http://127.0.0.1:8900/runbooks.html#certificate-near-its-end
            summary: '{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left'
          expr: scatter_certificate_life_left_ratio < 0.25
          for: 15m
          labels:
            severity: warning
        - alert: ScatterCertificateEndsNow
          annotations:
            description: After expiry, the program is not ready and new connections to it fail.
            runbook_url: http://127.0.0.1:8900/runbooks.html#certificate-near-its-end
            summary: '{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} expires within a day, or has expired'
          expr: |
            (scatter_certificate_end_timestamp_seconds > 0) - time() < 24 * 3600
            and scatter_certificate_life_left_ratio < 0.1
          for: 1m
          labels:
            severity: critical
        - alert: ScatterTokenEnds
          annotations:
            description: After expiry, the user gets 401. `scatterctl auth check` lists the expiry dates.
            runbook_url: http://127.0.0.1:8900/runbooks.html#token-near-its-end
            summary: '{{ $labels.scatter_cluster }}: a user''s last token expires within two weeks, or has expired'
          expr: min by (scatter_cluster) (scatter_auth_tokens_end_timestamp_seconds > 0) - time() < 14 * 24 * 3600
          for: 15m
          labels:
            severity: warning
        - alert: ScatterFilesNotTaken
          annotations:
            description: The old files stay in effect, so nothing is granted or revoked. Invalid files block a restart.
            runbook_url: http://127.0.0.1:8900/runbooks.html#files-not-taken
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} cannot load its certificates, auth file or issuer keys'
          expr: scatter_security_files_not_taken > 0
          for: 5m
          labels:
            severity: warning
        - alert: ScatterUnprotected
          annotations:
            description: These programs do not require TLS or authentication. Anyone who reaches them can read and write.
            runbook_url: http://127.0.0.1:8900/runbooks.html#unprotected
            summary: '{{ $labels.scatter_cluster }}: {{ $value }} programs are unprotected'
          expr: sum by (scatter_cluster) (scatter_unprotected) > 0
          for: 1h
          labels:
            severity: warning
        - alert: ScatterRefusalsRise
          annotations:
            description: Likely causes are an expired token, a revoked permission, a rate limit or an intruder.
            runbook_url: http://127.0.0.1:8900/runbooks.html#refusals-rise
            summary: '{{ $labels.scatter_cluster }}: {{ $value | humanize }} requests per second are rejected as {{ $labels.kind }}'
          expr: |
            sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m])) > 1
            unless sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m]))
              < 3 * sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[1h] offset 1h))
          for: 10m
          labels:
            severity: warning
        - alert: ScatterAuditLost
          annotations:
            description: Admin operations and rejections go unrecorded. The disk is full or slow, or the file unwritable.
            runbook_url: http://127.0.0.1:8900/runbooks.html#audit-lines-lost
            summary: '{{ $labels.scatter_cluster }}: {{ $labels.instance }} is dropping audit records'
          expr: increase(scatter_audit_lost_total[15m]) > 0
          for: 1m
          labels:
            severity: warning
        - alert: ScatterAuthFilesDiffer
          annotations:
            description: One program may accept a user that another rejects. A revoked token may still work.
            runbook_url: http://127.0.0.1:8900/runbooks.html#auth-files-differ
            summary: '{{ $labels.scatter_cluster }}: programs have used different auth files for ten minutes'
          expr: max by (scatter_cluster) (scatter_auth_file_hash > 0) != min by (scatter_cluster) (scatter_auth_file_hash > 0)
          for: 10m
          labels:
            severity: warning
        - alert: ScatterBackupOld
          annotations:
            description: A restore would lose all writes since that backup. Check the backup job and its target.
            runbook_url: http://127.0.0.1:8900/runbooks.html#backup-old-or-missing
            summary: '{{ $labels.scatter_cluster }}: the last backup is {{ $value | humanizeDuration }} old'
          expr: |
            time() - max by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds > 0)
            > (
              max by (scatter_cluster) (scatter:backup_max_age_seconds)
              or 26 * 3600 * group by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds)
            )
          for: 10m
          labels:
            severity: warning
        - alert: ScatterBackupMissing
          annotations:
            description: Backups are scheduled, but none has succeeded. Check the backup job and its target.
            runbook_url: http://127.0.0.1:8900/runbooks.html#backup-old-or-missing
            summary: '{{ $labels.scatter_cluster }}: there is no backup'
          expr: |
            max by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds) == 0
            and on (scatter_cluster) scatter:backup_max_age_seconds
          for: 26h
          labels:
            severity: warning
        - alert: ScatterRestorePointOld
          annotations:
            description: A restore would lose all writes since that point. Check the follower and its target.
            runbook_url: http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing
            summary: '{{ $labels.scatter_cluster }}: the last restore point is {{ $value | humanizeDuration }} old'
          expr: |
            time() - (
              max by (scatter_cluster) (scatter_backup_restore_point_timestamp_seconds)
              > max by (scatter_cluster) (scatter_backup_unfollow_timestamp_seconds)
            )
            and max by (scatter_cluster) (scatter_backup_restore_point_due_timestamp_seconds) < time()
          for: 1m
          labels:
            severity: warning
        - alert: ScatterRestorePointMissing
          annotations:
            description: Continuous backup is on, but has not succeeded. Check the follower and its target.
            runbook_url: http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing
            summary: '{{ $labels.scatter_cluster }}: there is no restore point'
          expr: |
            max by (scatter_cluster) (scatter_backup_restore_point_timestamp_seconds)
            <= max by (scatter_cluster) (scatter_backup_unfollow_timestamp_seconds)
            and on (scatter_cluster) scatter:backup_follows
          for: 1h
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
    app.kubernetes.io/version: 0.5.0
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
    app.kubernetes.io/version: 0.5.0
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
    app.kubernetes.io/version: 0.5.0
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
