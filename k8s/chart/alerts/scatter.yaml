# Alerts for Prometheus. `severity: critical`: clients notice, or will within hours. What to do is in docs/runbooks.md.
#
# Every series has the label `scatter_cluster`, and `job` is scatter-node, scatter-gateway or scatter-admin. A rolling restart, in which
# each node is away for up to a minute, fires none: what one node after the other would keep up is not counted until five minutes after
# the last start of a node.
groups:
  - name: scatter
    rules:
      - alert: ScatterNoMajority
        expr: max by (scatter_cluster) (scatter_problems{kind="no_majority"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} groups have lost their majority"
          description: Keys of these groups can be neither written nor read, except with consistency=any. Bring their nodes back.
          runbook_url: docs/runbooks.md#no-majority

      - alert: ScatterNoLeader
        # A node that sees no leader may be cut off itself; two of them, or the admin program, mean the group. When all nodes are
        # down nobody tells of groups: then it counts that neither Prometheus nor the admin program reaches one.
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
          description: Its keys cannot be written. An election takes less than a second, so nodes are down or it does not come to an end.
          runbook_url: docs/runbooks.md#no-leader

      - alert: ScatterRingGap
        expr: |
          max by (scatter_cluster) (scatter_problems{kind=~"gap|overlap"}) > 0
          or max by (scatter_cluster) (scatter_ring_gaps) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the ring is torn"
          description: Some positions belong to no group that is known, or to more than one. Their keys may not be served.
          runbook_url: docs/runbooks.md#ring-gap

      - alert: ScatterUnderReplicated
        expr: |
          max by (scatter_cluster) (scatter_problems{kind="under_replicated"}) > 0
          unless on (scatter_cluster)
            time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} groups lack a voter"
          description: The next loss may stop them. Dead members are replaced after five minutes, if there are nodes to take their place.
          runbook_url: docs/runbooks.md#under-replicated

      - alert: ScatterStuckOperation
        expr: max by (scatter_cluster) (scatter_group_operation_oldest_pending_seconds) > 120
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: an operation has held a group for {{ $value | humanizeDuration }}"
          description: A merge or a moving boundary waits for the other group. Keys that are about to move answer 503 until it goes on.
          runbook_url: docs/runbooks.md#stuck-operation

      - alert: ScatterNodeDown
        # Where nodes are discovered, one that is gone has no series: then the admin program misses it.
        expr: |
          avg_over_time(up{job="scatter-node"}[5m]) < 0.5
          or (
            max by (scatter_cluster) (scatter_problems{kind="unreachable"}) > 0
            unless on (scatter_cluster) up{job="scatter-node"} == 0
            unless on (scatter_cluster)
              time() - max by (scatter_cluster) (process_start_time_seconds{job="scatter-node"}) < 300
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a node is down{{ with $labels.instance }}: {{ . }}{{ end }}"
          description: It has not answered for most of the last minutes, or ends again and again. Its groups have a member less to lose.
          runbook_url: docs/runbooks.md#node-down

      - alert: ScatterSlowSync
        expr: |
          histogram_quantile(0.99,
            sum by (scatter_cluster, instance, le) (rate(scatter_log_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: syncs of the log take {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: One sync in a hundred takes that long. Writes wait for it, and at 0.3 s leaders begin to change.
          runbook_url: docs/runbooks.md#slow-sync

      - alert: ScatterSlowPeers
        expr: max by (scatter_cluster, instance) (scatter_peer_round_trip_seconds) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} waits {{ $value | humanizeDuration }} for a peer"
          description: Each write waits for a round trip between nodes, and at 0.3 s leaders begin to change.
          runbook_url: docs/runbooks.md#slow-peers

      - alert: ScatterErrors
        # At this rate the errors that 99.9 % allow for 30 days are used up in two days. The long window says that it matters, the
        # short one that it goes on; a handful of errors is none of it.
        expr: |
          sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5.."}[1h]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[1h])) > 0.0144
          and sum by (scatter_cluster) (rate(scatter_requests_total{status=~"5.."}[5m]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.0144
          and sum by (scatter_cluster) (increase(scatter_requests_total{status=~"5.."}[1h])) > 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests fail"
          description: More than 1.44 % of the requests failed with 500, 503 or 504, over the last hour and over the last five minutes.
          runbook_url: docs/runbooks.md#errors

      - alert: ScatterShedding
        expr: |
          sum by (scatter_cluster) (rate(scatter_requests_shed_total[5m]))
            / sum by (scatter_cluster) (rate(scatter_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanizePercentage }} of all requests are refused for too much load"
          description: There is more work than gateways or nodes take on at once. Refused requests did nothing and may be sent again.
          runbook_url: docs/runbooks.md#shedding

      - alert: ScatterNodeSaturated
        # The average keeps a short dip from resetting the alert.
        expr: avg_over_time(scatter_node_saturated[5m]) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} has been saturated for 15 minutes"
          description: Requests queue at this node, and the policies have not relieved it. Add nodes, or remove a hot key.
          runbook_url: docs/runbooks.md#node-saturated

      - alert: ScatterDiskFull
        expr: scatter_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} is full"
          description: The node refuses writes. Reads and deletes go on. If a majority of a group has no room, nobody can write to it.
          runbook_url: docs/runbooks.md#disk-full

      - alert: ScatterDiskFullSoon
        # Both windows, so that a copy of data that is over does not count; and not while half the disk is free.
        expr: |
          predict_linear(scatter_disk_available_bytes[1h], 4 * 3600) < 0
          and predict_linear(scatter_disk_available_bytes[15m], 4 * 3600) < 0
          and scatter_disk_available_bytes < 0.5 * scatter_disk_bytes
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the disk of {{ $labels.instance }} will be full within 4 hours"
          description: It fills at a rate that leaves nothing in 4 hours. The node refuses writes shortly before.
          runbook_url: docs/runbooks.md#disk-full-soon

      - alert: ScatterLeadersFlap
        # In a rolling restart each member of a group may hand over and be given the lead back: after a start twice as many are allowed.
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
          summary: "{{ $labels.scatter_cluster }}: leaders change all the time"
          description: Each change holds up writes for about half a second. A disk, a network or a processor is too slow for the elections.
          runbook_url: docs/runbooks.md#leaders-that-flap

      - alert: ScatterVersionsMixed
        expr: count by (scatter_cluster) (count by (scatter_cluster, version) (scatter_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} releases have run side by side for an hour"
          description: An upgrade stands still. Nodes of one release and the next work together, but new features wait for the last one.
          runbook_url: docs/runbooks.md#versions-mixed

      - alert: ScatterAdminBlind
        expr: |
          max by (scatter_cluster) (scatter_problems{kind=~"no_ring|incomplete"}) > 0
          or time() - max by (scatter_cluster) (scatter_ring_look_timestamp_seconds) > 120
          or count by (scatter_cluster) (max_over_time(up{job="scatter-admin"}[1d]))
            unless on (scatter_cluster) up{job="scatter-admin"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the admin program does not see the ring"
          description: Clients notice nothing, if the nodes run. But alerts on majorities, gaps and replicas depend on what it sees.
          runbook_url: docs/runbooks.md#admin-blind

      - alert: ScatterCertificateEnds
        # A quarter is left when the programs call it a problem; cert-manager renews at a third.
        expr: scatter_certificate_life_left_ratio < 0.25
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its life left"
          description: Once it has ended nobody can connect to the program anew. A new one is taken without a restart.
          runbook_url: docs/runbooks.md#certificate-near-its-end

      - alert: ScatterCertificateEndsNow
        # Without a certificate the end is 0. One that lives for hours only is judged by its share.
        expr: |
          (scatter_certificate_end_timestamp_seconds > 0) - time() < 24 * 3600
          and scatter_certificate_life_left_ratio < 0.1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: the certificate of {{ $labels.instance }} ends within a day, or has ended"
          description: From its end on the program is not ready, and nobody can connect to it anew.
          runbook_url: docs/runbooks.md#certificate-near-its-end

      - alert: ScatterTokenEnds
        expr: min by (scatter_cluster) (scatter_auth_tokens_end_timestamp_seconds > 0) - time() < 14 * 24 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: a caller's last token ends within two weeks, or has ended"
          description: From then on it hears 401. `scatterctl auth check` lists the last days.
          runbook_url: docs/runbooks.md#token-near-its-end

      - alert: ScatterFilesNotTaken
        # A certificate and its key are seldom replaced in the same moment.
        expr: scatter_security_files_not_taken > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} does not take its certificates, auth file or an issuer's keys"
          description: The earlier ones stay in force, so nothing new is granted or revoked. With faulty files it will not start again.
          runbook_url: docs/runbooks.md#files-not-taken

      - alert: ScatterUnprotected
        # The steps from off to required take their time.
        expr: sum by (scatter_cluster) (scatter_unprotected) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value }} programs are open to the network"
          description: They listen beyond their machine without required TLS, or do not judge callers. Anybody can read and write.
          runbook_url: docs/runbooks.md#unprotected

      - alert: ScatterRefusalsRise
        # Against the hour before, so that a steady trickle of strangers is none of it.
        expr: |
          sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m])) > 1
          unless sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[5m]))
            < 3 * sum by (scatter_cluster, kind) (rate(scatter_auth_refusals_total[1h] offset 1h))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $value | humanize }} requests a second are refused as {{ $labels.kind }}"
          description: A token has ended, a right was taken away, a caller is over its limit, or somebody tries what they may not.
          runbook_url: docs/runbooks.md#refusals-rise

      - alert: ScatterAuditLost
        expr: increase(scatter_audit_lost_total[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: {{ $labels.instance }} loses lines of its audit log"
          description: Requests go on, but orders and refusals leave no trace. The file's disk is full or slow, or the file cannot be written.
          runbook_url: docs/runbooks.md#audit-lines-lost

      - alert: ScatterAuthFilesDiffer
        # A program without a file shows 0: that is a matter of `ScatterUnprotected`.
        expr: max by (scatter_cluster) (scatter_auth_file_hash > 0) != min by (scatter_cluster) (scatter_auth_file_hash > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.scatter_cluster }}: programs have judged by different auth files for ten minutes"
          description: A caller is let in by one and refused by another, and a token that was taken out may still be good somewhere.
          runbook_url: docs/runbooks.md#auth-files-differ
