# Prometheus alert rules. `severity: critical` means that clients are affected, or will be within hours. Each alert has
# a runbook in docs/runbooks.md. The links open a local copy of the manual, which `make book SERVE=1` serves. To use a
# hosted copy, replace the address, or set the chart's value monitoring.rules.runbookBaseUrl.
#
# Every series has the label `scatter_cluster`, and `job` is scatter-node, scatter-gateway or scatter-admin. A rolling
# restart in which each node is down for up to a minute fires no alert. Conditions that such a restart would keep true
# are ignored until five minutes after the latest node start.
groups:
  - name: scatter
    rules:
      - alert: ScatterNoMajority
        expr: max by (scatter_cluster) (scatter_problems{kind="no_majority"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} groups have lost their majority"
          description: Their keys are unavailable, except to reads with consistency=any. Restart the failed nodes.
          runbook_url: http://127.0.0.1:8900/runbooks.html#no-majority

      - alert: ScatterNoLeader
        # A single node without a leader may just be partitioned, so the rule needs two nodes or the admin server. If
        # all nodes are down, there are no group metrics. The last clause covers that case: neither Prometheus nor the
        # admin server reaches a node.
        expr: |
          max by (scatter_cluster) (scatter_problems{kind="no_leader"}) > 0
          or sum by (scatter_cluster) (1 - scatter_has_leader) > 1
          or (
            count by (scatter_cluster) (up{job="scatter-node"} or scatter_problems{kind="no_ring"} > 0)
            unless on (scatter_cluster) up{job="scatter-node"} == 1
            unless on (scatter_cluster) scatter_ring_groups > 0
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a group has had no leader for a minute"
          description: The group's keys cannot be written. Either nodes are down or elections keep failing.
          runbook_url: http://127.0.0.1:8900/runbooks.html#no-leader

      - alert: ScatterRingGap
        expr: |
          max by (scatter_cluster) (scatter_problems{kind=~"gap|overlap"}) > 0
          or max by (scatter_cluster) (scatter_ring_gaps) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the ring has a gap or overlap"
          description: A key range has no known owner, or more than one. Its keys may be unavailable.
          runbook_url: http://127.0.0.1:8900/runbooks.html#ring-gap

      - alert: ScatterUnderReplicated
        # One copy may be missing for ten minutes, which covers a restart or a replacement. Node starts do not silence
        # this rule, because short-lived nodes start all the time.
        expr: |
          max by (scatter_cluster) (
            scatter_ring_missing_copies > 1
            or (scatter_ring_missing_copies and scatter_ring_missing_copies_seconds > 480)
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a group lacks {{ $value }} of its copies"
          description: Further failures may stop the group or lose its data. Restart or replace the missing nodes.
          runbook_url: http://127.0.0.1:8900/runbooks.html#under-replicated

      - alert: ScatterStuckOperation
        expr: max by (scatter_cluster) (scatter_group_operation_oldest_pending_seconds) > 120
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: an operation has blocked a group for {{ $value | humanizeDuration }}"
          description: A merge or repartition is waiting for the other group. Requests for the moving keys get 503.
          runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-operation

      - alert: ScatterStuckTransaction
        # Leaders abort an abandoned transaction after at most 16 seconds.
        expr: max by (scatter_cluster) (scatter_txn_oldest_intent_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a transaction has locked keys for {{ $value | humanizeDuration }}"
          description: Requests for the locked keys fail. Usually the group that decides the transaction is down.
          runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-transaction

      - alert: ScatterStuckSessionCleanup
        expr: max by (scatter_cluster) (scatter_session_cleanup_oldest_seconds) > 30
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: keys have outlived their session by {{ $value | humanizeDuration }}"
          description: The session's locks stay taken. Usually a group that owns one of its keys is down.
          runbook_url: http://127.0.0.1:8900/runbooks.html#stuck-session-cleanup

      - alert: ScatterExpiryDelayed
        expr: max by (scatter_cluster) (scatter_expiry_delay_seconds) > 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: keys have outlived their TTL by {{ $value | humanizeDuration }}"
          description: Expired keys stay readable, and batches of writes with a TTL may be refused.
          runbook_url: http://127.0.0.1:8900/runbooks.html#expiry-delayed

      - alert: ScatterWatchResets
        # A restart can reset every watch at once. That burst leaves the window before the alert fires.
        expr: sum by (scatter_cluster) (rate(scatter_watch_resets_total[5m])) * 60 > 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanize }} watches are reset per minute"
          description: Watchers keep falling behind the history of changes, and list their whole range again.
          runbook_url: http://127.0.0.1:8900/runbooks.html#watch-resets

      - alert: ScatterNodeDown
        # With service discovery, a deleted node has no `up` series. The admin server still reports it as unreachable.
        expr: |
          avg_over_time(up{job="scatter-node"}[5m]) < 0.5
          or (
            max by (scatter_cluster) (scatter_problems{kind=~"unreachable|foreign_seed"}) > 0
            unless on (scatter_cluster) up{job="scatter-node"} == 0
            unless on (scatter_cluster)
              time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a node is down{{ with $labels.instance }}: {{ . }}{{ end }}"
          description: The node is unreachable or keeps crashing. Its groups tolerate one failure fewer.
          runbook_url: http://127.0.0.1:8900/runbooks.html#node-down

      - alert: ScatterNodeStalled
        expr: |
          max by (scatter_cluster) (scatter_node_stalled) > 0
          or max by (scatter_cluster) (scatter_problems{kind="stalled"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a node runs, but makes no progress"
          description: Its groups may stop if another node does. `scatterctl doctor` names the node.
          runbook_url: http://127.0.0.1:8900/runbooks.html#node-stalled

      - alert: ScatterSlowSync
        expr: |
          histogram_quantile(0.99,
            sum by (scatter_cluster, instance, le) (rate(scatter_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            log fsyncs take {{ $value | humanizeDuration }} on {{ $labels.instance }}
          description: This is the 99th percentile. Writes wait for the fsync, and leaders start to change at 0.3 s.
          runbook_url: http://127.0.0.1:8900/runbooks.html#slow-sync

      - alert: ScatterSlowPeers
        expr: max by (scatter_cluster, instance) (scatter_peer_round_trip_seconds) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            {{ $labels.instance }} waits {{ $value | humanizeDuration }} for a peer
          description: Each write waits for a round trip between nodes, and at 0.3 s leaders begin to change.
          runbook_url: http://127.0.0.1:8900/runbooks.html#slow-peers

      - alert: ScatterErrors
        # This burn rate uses up a 30-day error budget of 0.1 % in two days. The long window shows that the errors are
        # significant, and the short window that they continue. The last clause ignores a handful of errors.
        expr: |
          sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5..", status!="507"}[1h]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[1h])) > 0.0144
          and sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5..", status!="507"}[5m]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.0144
          and sum by (scatter_cluster) (increase(scatter_requests_total{status=~"5..", status!="507"}[1h])) > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests fail"
          description: Over 1.44 % of requests got 500, 503 or 504, both in the last hour and the last five minutes.
          runbook_url: http://127.0.0.1:8900/runbooks.html#errors

      - alert: ScatterShedding
        expr: |
          sum by (scatter_cluster) (rate(scatter_requests_shed_total[5m]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests are shed"
          description: Gateways or nodes are overloaded. Rejected requests had no effect and can be retried.
          runbook_url: http://127.0.0.1:8900/runbooks.html#shedding

      - alert: ScatterNodeSaturated
        # The average keeps a short dip from resetting the alert.
        expr: avg_over_time(scatter_node_saturated[5m]) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} has been saturated for 15 minutes"
          description: Requests wait for CPU or disk despite rebalancing. `scatterctl doctor` names the resource.
          runbook_url: http://127.0.0.1:8900/runbooks.html#node-saturated

      - alert: ScatterNodeDegraded
        # The window keeps the alert pending if the node recovers while idle, and is slow again when work returns.
        expr: max_over_time(scatter_node_degraded[5m]) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} is degraded: slow {{ $labels.resource }}"
          description: The node is much slower than its peers, which take over its leaderships and reads.
          runbook_url: http://127.0.0.1:8900/runbooks.html#node-degraded

      - alert: ScatterReplicasDiffer
        # The window bridges the time in which the next check is running.
        expr: |-
          max by (scatter_cluster) (max_over_time(scatter_replica_checks{result=~"diverged|disputed"}[5m])) > 0
          or max by (scatter_cluster) (scatter_replicas_quarantined) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the replicas of a group have different data"
          description: Clients may have read wrong values. `scatterctl doctor` names the group.
          runbook_url: http://127.0.0.1:8900/runbooks.html#replicas-differ

      - alert: ScatterChecksOverdue
        expr: max by (scatter_cluster) (scatter_replica_checks_overdue) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a group has passed no replica check for three intervals"
          description: Wrong data can stay unnoticed. `scatterctl doctor` names the group.
          runbook_url: http://127.0.0.1:8900/runbooks.html#checks-overdue

      - alert: ScatterPossiblyLostWrites
        expr: max by (scatter_cluster) (scatter_disk_findings{kind="possibly_lost_writes"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a node has served from a rolled-back disk"
          description: Acknowledged writes may have been lost. `scatterctl doctor` names the node.
          runbook_url: http://127.0.0.1:8900/runbooks.html#possibly-lost-writes

      - alert: ScatterHeldNode
        expr: max by (scatter_cluster, kind) (scatter_disk_findings{kind=~"held_node|copied_cluster"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a node with a rolled-back or copied disk is refused"
          description: The node keeps its data, but does not vote. `scatterctl doctor` names it.
          runbook_url: http://127.0.0.1:8900/runbooks.html#held-node

      - alert: ScatterDiskFailing
        expr: |-
          max by (scatter_cluster, instance) (scatter_disk_findings{kind="failing_disk"}) > 0
          or max by (scatter_cluster, instance) (
            rate(scatter_rocksdb_background_errors_total[2m]) unless scatter_disk_full == 1
          ) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is failing"
          description: Reads, flushes or compactions keep failing. The node's log names the file and the error.
          runbook_url: http://127.0.0.1:8900/runbooks.html#disk-failing

      - alert: ScatterDiskFull
        expr: scatter_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is full"
          description: The node serves only reads and deletes. A group rejects writes if most of its members are full.
          runbook_url: http://127.0.0.1:8900/runbooks.html#disk-full

      - alert: ScatterDiskFullSoon
        # The short window ignores a data transfer that has finished. A disk that is at least half free never alerts.
        expr: |
          predict_linear(scatter_disk_available_bytes[1h], 4 * 3600) < 0
          and predict_linear(scatter_disk_available_bytes[15m], 4 * 3600) < 0
          and scatter_disk_available_bytes < 0.5 * scatter_disk_bytes
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} will be full within 4 hours"
          description: At the current rate, free space runs out in 4 hours. The node rejects writes shortly before.
          runbook_url: http://127.0.0.1:8900/runbooks.html#disk-full-soon

      - alert: ScatterQuotaNearlyUsed
        expr: |
          max by (scatter_cluster, team) (
            scatter_team_bytes{team!="(others)"} / scatter_team_quota_bytes >= 0.8
            or scatter_team_keys{team!="(others)"} / scatter_team_quota_keys >= 0.8
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.team }} is {{ $value | humanizePercentage }} full"
          description: At 100 %, writes to the prefix are refused with 507. Other prefixes are not affected.
          runbook_url: http://127.0.0.1:8900/runbooks.html#quota-nearly-used

      - alert: ScatterLeadersFlap
        # In a rolling restart, each member may transfer leadership away and get it back. The threshold is therefore
        # doubled after a node start.
        expr: |
          max by (scatter_cluster) (increase(scatter_leader_changes_total[15m]) / clamp_min(scatter_replicas, 3)) > 8
          or (
            max by (scatter_cluster) (increase(scatter_leader_changes_total[15m]) / clamp_min(scatter_replicas, 3)) > 4
            unless on (scatter_cluster)
              time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 900
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: leaders are flapping"
          description: Each change delays writes by about 0.5 s. A disk, network or CPU is too slow for the timeouts.
          runbook_url: http://127.0.0.1:8900/runbooks.html#leaders-that-flap

      - alert: ScatterVersionsMixed
        expr: count by (scatter_cluster) (count by (scatter_cluster, version) (scatter_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} releases have run side by side for an hour"
          description: An upgrade has stalled. Consecutive releases work together, but new features need every node.
          runbook_url: http://127.0.0.1:8900/runbooks.html#versions-mixed

      - alert: ScatterAdminBlind
        expr: |
          max by (scatter_cluster) (scatter_problems{kind=~"no_ring|incomplete"}) > 0
          or time() - max by (scatter_cluster) (scatter_ring_look_timestamp_seconds) > 120
          or count by (scatter_cluster) (max_over_time(up{job="scatter-admin"}[1d]))
            unless on (scatter_cluster) up{job="scatter-admin"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the admin server cannot see the ring"
          description: Clients are unaffected if the nodes are up, but majority, gap and replica alerts may not fire.
          runbook_url: http://127.0.0.1:8900/runbooks.html#admin-blind

      - alert: ScatterCertificateEnds
        # The programs report a problem when a quarter of the lifetime is left. cert-manager renews at a third.
        expr: scatter_certificate_life_left_ratio < 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            the certificate of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left
          description: After expiry, new connections to the program fail. A new certificate loads without a restart.
          runbook_url: http://127.0.0.1:8900/runbooks.html#certificate-near-its-end

      - alert: ScatterCertificateEndsNow
        # The timestamp is 0 without a certificate. The ratio keeps short-lived certificates from always alerting.
        expr: |
          (scatter_certificate_end_timestamp_seconds > 0) - time() < 24 * 3600
          and scatter_certificate_life_left_ratio < 0.1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            the certificate of {{ $labels.instance }} expires within a day, or has expired
          description: After expiry, the program is not ready and new connections to it fail.
          runbook_url: http://127.0.0.1:8900/runbooks.html#certificate-near-its-end

      - alert: ScatterTokenEnds
        expr: min by (scatter_cluster) (scatter_auth_tokens_end_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a user's last token expires within two weeks, or has expired"
          description: After expiry, the user gets 401. `scatterctl auth check` lists the expiry dates.
          runbook_url: http://127.0.0.1:8900/runbooks.html#token-near-its-end

      - alert: ScatterFilesNotTaken
        # The delay allows for a certificate and its key being replaced at different times.
        expr: scatter_security_files_not_taken > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            {{ $labels.instance }} cannot load its certificates, auth file or issuer keys
          description: The old files stay in effect, so nothing is granted or revoked. Invalid files block a restart.
          runbook_url: http://127.0.0.1:8900/runbooks.html#files-not-taken

      - alert: ScatterUnprotected
        # The delay leaves time for the stepwise migration from `off` to `require`.
        expr: sum by (scatter_cluster) (scatter_unprotected) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} programs are unprotected"
          description: These programs do not require TLS or authentication. Anyone who reaches them can read and write.
          runbook_url: http://127.0.0.1:8900/runbooks.html#unprotected

      - alert: ScatterRefusalsRise
        # The comparison with the previous hour ignores a steady background rate.
        expr: |
          sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m])) > 1
          unless sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m]))
            < 3 * sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[1h] offset 1h))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.scatter_cluster }}:
            {{ $value | humanize }} requests per second are rejected as {{ $labels.kind }}
          description: Likely causes are an expired token, a revoked permission, a rate limit or an intruder.
          runbook_url: http://127.0.0.1:8900/runbooks.html#refusals-rise

      - alert: ScatterAuditLost
        expr: increase(scatter_audit_lost_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} is dropping audit records"
          description: Admin operations and rejections go unrecorded. The disk is full or slow, or the file unwritable.
          runbook_url: http://127.0.0.1:8900/runbooks.html#audit-lines-lost

      - alert: ScatterAuthFilesDiffer
        # A program without an auth file reports 0. `ScatterUnprotected` covers that case.
        expr: max by (scatter_cluster) (scatter_auth_file_hash > 0) != min by (scatter_cluster) (scatter_auth_file_hash > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: programs have used different auth files for ten minutes"
          description: One program may accept a user that another rejects. A revoked token may still work.
          runbook_url: http://127.0.0.1:8900/runbooks.html#auth-files-differ

      - alert: ScatterBackupOld
        # The limit is 26 hours, unless a recording rule sets `scatter:backup_max_age_seconds` for the cluster.
        expr: |
          time() - max by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds > 0)
          > (
            max by (scatter_cluster) (scatter:backup_max_age_seconds)
            or 26 * 3600 * group by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds)
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the last backup is {{ $value | humanizeDuration }} old"
          description: A restore would lose all writes since that backup. Check the backup job and its target.
          runbook_url: http://127.0.0.1:8900/runbooks.html#backup-old-or-missing

      - alert: ScatterBackupMissing
        # The recording rule shows that the cluster is meant to have backups.
        expr: |
          max by (scatter_cluster) (scatter_backup_last_success_timestamp_seconds) == 0
          and on (scatter_cluster) scatter:backup_max_age_seconds
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: there is no backup"
          description: Backups are scheduled, but none has succeeded. Check the backup job and its target.
          runbook_url: http://127.0.0.1:8900/runbooks.html#backup-old-or-missing

      - alert: ScatterRestorePointOld
        # A node without replicas misses `backup unfollow`, so the newest record counts.
        expr: |
          time() - (
            max by (scatter_cluster) (scatter_backup_restore_point_timestamp_seconds)
            > max by (scatter_cluster) (scatter_backup_unfollow_timestamp_seconds)
          )
          and max by (scatter_cluster) (scatter_backup_restore_point_due_timestamp_seconds) < time()
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the last restore point is {{ $value | humanizeDuration }} old"
          description: A restore would lose all writes since that point. Check the follower and its target.
          runbook_url: http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing

      - alert: ScatterRestorePointMissing
        # The recording rule shows that the cluster is meant to have a follower.
        expr: |
          max by (scatter_cluster) (scatter_backup_restore_point_timestamp_seconds)
          <= max by (scatter_cluster) (scatter_backup_unfollow_timestamp_seconds)
          and on (scatter_cluster) scatter:backup_follows
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: there is no restore point"
          description: Continuous backup is on, but has not succeeded. Check the follower and its target.
          runbook_url: http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing
