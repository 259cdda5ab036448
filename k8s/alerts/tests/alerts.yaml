# Firing and non-firing cases for each alert. Run them with `promtool test rules k8s/alerts/tests/*.yaml`.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 15s
tests:
  - name: "ScatterNoMajority: two groups for two minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_majority"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoMajority
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: 2 groups have lost their majority"
              description: Their keys are unavailable, except to reads with consistency=any. Restart the failed nodes.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#no-majority"
  - name: "ScatterNoMajority does not fire: one group for half a minute"
    interval: 15s
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_majority"}', values: '1x2 0x20'}
    alert_rule_test:
      - eval_time: 1m
        alertname: ScatterNoMajority
        exp_alerts: []
  - name: "ScatterNoLeader: two of three nodes see no leader"
    interval: 15s
    input_series:
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-1"}', values: '0x20'}
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-2"}', values: '0x20'}
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-3"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoLeader
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: a group has had no leader for a minute"
              description: The group's keys cannot be written. Either nodes are down or elections keep failing.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#no-leader"
  - name: "ScatterNoLeader: all nodes are down"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoLeader
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: a group has had no leader for a minute"
              description: The group's keys cannot be written. Either nodes are down or elections keep failing.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#no-leader"
  - name: "ScatterNoLeader: all nodes and their scrape targets are gone"
    interval: 15s
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoLeader
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: a group has had no leader for a minute"
              description: The group's keys cannot be written. Either nodes are down or elections keep failing.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#no-leader"
  - name: "ScatterNoLeader does not fire: only Prometheus reaches no node"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '0x20'}
      - {series: 'scatter_ring_groups{scatter_cluster="a"}', values: '3x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoLeader
        exp_alerts: []
  - name: "ScatterNoLeader does not fire: only the admin server reaches no node"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x20'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterNoLeader
        exp_alerts: []
  - name: "ScatterNoLeader does not fire: one node is cut off from the others"
    interval: 15s
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_leader"}', values: '0x20'}
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-1"}', values: '0x20'}
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-2"}', values: '1x20'}
      - {series: 'scatter_has_leader{scatter_cluster="a", instance="node-3"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 5m
        alertname: ScatterNoLeader
        exp_alerts: []
  - name: "ScatterRingGap: a node knows no neighbour for three minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_ring_gaps{scatter_cluster="a", instance="node-1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: ScatterRingGap
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: the ring has a gap or overlap"
              description: A key range has no known owner, or more than one. Its keys may be unavailable.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#ring-gap"
  - name: "ScatterRingGap does not fire: a starting node has not found its neighbours yet"
    interval: 15s
    input_series:
      - {series: 'scatter_ring_gaps{scatter_cluster="a", instance="node-1"}', values: '1x4 0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterRingGap
        exp_alerts: []
  - name: "ScatterUnderReplicated: a dead node is not replaced, while other nodes keep starting"
    interval: 15s
    input_series:
      - {series: 'scatter_ring_missing_copies{scatter_cluster="a"}', values: '1x80'}
      - {series: 'scatter_ring_missing_copies_seconds{scatter_cluster="a"}', values: '0+15x80'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '0+15x80'}
    alert_rule_test:
      - eval_time: 9m
        alertname: ScatterUnderReplicated
        exp_alerts: []
      - eval_time: 11m
        alertname: ScatterUnderReplicated
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: a group lacks 1 of its copies"
              description: Further failures may stop the group or lose its data. Restart or replace the missing nodes.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#under-replicated"
  - name: "ScatterUnderReplicated: a group stays shrunken for four minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_ring_missing_copies{scatter_cluster="a"}', values: '2x16 0x8'}
      - {series: 'scatter_ring_missing_copies_seconds{scatter_cluster="a"}', values: '0+15x16 0x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: ScatterUnderReplicated
        exp_alerts: []
      - eval_time: 3m
        alertname: ScatterUnderReplicated
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: a group lacks 2 of its copies"
              description: Further failures may stop the group or lose its data. Restart or replace the missing nodes.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#under-replicated"
      - eval_time: 5m
        alertname: ScatterUnderReplicated
        exp_alerts: []
  - name: "ScatterUnderReplicated does not fire: one group after another is repaired in six minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_ring_missing_copies{scatter_cluster="a"}', values: '1x80'}
      - {series: 'scatter_ring_missing_copies_seconds{scatter_cluster="a"}', values: '0+15x24 0+15x24 0+15x24'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterUnderReplicated
        exp_alerts: []
  - name: "ScatterStuckOperation: an operation stays pending"
    interval: 15s
    input_series:
      - {series: 'scatter_group_operation_oldest_pending_seconds{scatter_cluster="a", instance="node-1"}', values: '0+15x20'}
    alert_rule_test:
      - eval_time: 4m
        alertname: ScatterStuckOperation
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: an operation has blocked a group for 4m 0s"
              description: A merge or repartition is waiting for the other group. Requests for the moving keys get 503.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#stuck-operation"
  - name: "ScatterStuckOperation does not fire: consecutive operations take a minute each"
    interval: 15s
    input_series:
      - {series: 'scatter_group_operation_oldest_pending_seconds{scatter_cluster="a", instance="node-1"}', values: '0+15x4 0+15x4 0+15x4'}
    alert_rule_test:
      - eval_time: 4m
        alertname: ScatterStuckOperation
        exp_alerts: []
  - name: "ScatterNodeDown: a node is down for six minutes"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x40 0x30'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x80'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterNodeDown
        exp_alerts:
          - exp_labels: {scatter_cluster: a, job: scatter-node, instance: node-1, severity: warning}
            exp_annotations:
              summary: "a: a node is down: node-1"
              description: The node is unreachable or keeps crashing. Its groups tolerate one failure fewer.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-down"
  - name: "ScatterNodeDown: a node and its scrape target are gone"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x20 _x60'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x80'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="unreachable"}', values: '0x20 1x60'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '-86400x80'}
    alert_rule_test:
      - eval_time: 8m
        alertname: ScatterNodeDown
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: a node is down"
              description: The node is unreachable or keeps crashing. Its groups tolerate one failure fewer.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-down"
  - name: "ScatterNodeDown does not fire: a node restarts within a minute"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x20 0x3 1x60'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x80'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="unreachable"}', values: '0x20 1x3 0x60'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '-86400x80'}
    alert_rule_test:
      - eval_time: 8m
        alertname: ScatterNodeDown
        exp_alerts: []
  - name: "ScatterSlowSync: 2 % of fsyncs take over 0.1 s"
    interval: 15s
    input_series:
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.0512"}', values: '0+90x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.1024"}', values: '0+98x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.2048"}', values: '0+100x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="+Inf"}', values: '0+100x80'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterSlowSync
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: warning}
            exp_annotations:
              summary: "a: log fsyncs take 153.6ms on node-1"
              description: This is the 99th percentile. Writes wait for the fsync, and leaders start to change at 0.3 s.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#slow-sync"
  - name: "ScatterSlowSync does not fire: all fsyncs are fast"
    interval: 15s
    input_series:
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.0512"}', values: '0+95x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.1024"}', values: '0+100x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="0.2048"}', values: '0+100x80'}
      - {series: 'scatter_log_sync_seconds_bucket{scatter_cluster="a", instance="node-1", le="+Inf"}', values: '0+100x80'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterSlowSync
        exp_alerts: []
  - name: "ScatterSlowPeers: a peer is slow for 15 minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_peer_round_trip_seconds{scatter_cluster="a", instance="node-1", peer="1"}', values: '0.15x80'}
      - {series: 'scatter_peer_round_trip_seconds{scatter_cluster="a", instance="node-1", peer="2"}', values: '0.001x80'}
    alert_rule_test:
      - eval_time: 12m
        alertname: ScatterSlowPeers
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: warning}
            exp_annotations:
              summary: "a: node-1 waits 150ms for a peer"
              description: Each write waits for a round trip between nodes, and at 0.3 s leaders begin to change.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#slow-peers"
  - name: "ScatterSlowPeers does not fire: a peer is slow for five minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_peer_round_trip_seconds{scatter_cluster="a", instance="node-1", peer="1"}', values: '0.15x20 0.01x60'}
    alert_rule_test:
      - eval_time: 12m
        alertname: ScatterSlowPeers
        exp_alerts: []
  - name: "ScatterErrors: 4 % of requests fail"
    interval: 15s
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="200"}', values: '0+1440x80'}
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="503"}', values: '0+60x80'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterErrors
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: 4% of all requests fail"
              description: Over 1.44 % of requests got 500, 503 or 504, both in the last hour and the last five minutes.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#errors"
  - name: "ScatterErrors does not fire: the errors stopped six minutes ago"
    interval: 15s
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="200"}', values: '0+1440x80'}
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="503"}', values: '0+60x40 2400x60'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterErrors
        exp_alerts: []
  - name: "ScatterErrors does not fire: only five requests failed, out of a hundred"
    interval: 15s
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="200"}', values: '0+2x60'}
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="get", status="503"}', values: '0x20 5x60'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterErrors
        exp_alerts: []
  - name: "ScatterShedding: 2 % of requests are shed"
    interval: 15s
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="put", status="200"}', values: '0+1500x80'}
      - {series: 'scatter_requests_shed_total{scatter_cluster="a", instance="gateway-1", operation="put"}', values: '0+30x80'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterShedding
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: 2% of all requests are shed"
              description: Gateways or nodes are overloaded. Rejected requests had no effect and can be retried.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#shedding"
  - name: "ScatterShedding does not fire: 0.5 % of requests are shed"
    interval: 15s
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="put", status="200"}', values: '0+1500x80'}
      - {series: 'scatter_requests_shed_total{scatter_cluster="a", instance="gateway-1", operation="put"}', values: '0+7x80'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterShedding
        exp_alerts: []
  - name: "ScatterDiskFull: a disk stays full"
    interval: 15s
    input_series:
      - {series: 'scatter_disk_full{scatter_cluster="a", instance="node-1"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterDiskFull
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: critical}
            exp_annotations:
              summary: "a: the disk of node-1 is full"
              description: The node serves only reads and deletes. A group rejects writes if most of its members are full.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#disk-full"
  - name: "ScatterDiskFull does not fire: deletes free space within half a minute"
    interval: 15s
    input_series:
      - {series: 'scatter_disk_full{scatter_cluster="a", instance="node-1"}', values: '1x2 0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterDiskFull
        exp_alerts: []
  - name: "ScatterDiskFullSoon: 300 of 1000 bytes are free, and two more are used each minute"
    interval: 15s
    input_series:
      - {series: 'scatter_disk_bytes{scatter_cluster="a", instance="node-1"}', values: '1000x300'}
      - {series: 'scatter_disk_available_bytes{scatter_cluster="a", instance="node-1"}', values: '300-0.5x300'}
    alert_rule_test:
      - eval_time: 1h
        alertname: ScatterDiskFullSoon
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: critical}
            exp_annotations:
              summary: "a: the disk of node-1 will be full within 4 hours"
              description: At the current rate, free space runs out in 4 hours. The node rejects writes shortly before.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#disk-full-soon"
  - name: "ScatterDiskFullSoon does not fire: a transfer of 100 bytes has finished"
    interval: 15s
    input_series:
      - {series: 'scatter_disk_bytes{scatter_cluster="a", instance="node-1"}', values: '1000x300'}
      - {series: 'scatter_disk_available_bytes{scatter_cluster="a", instance="node-1"}', values: '300x40 300-5x20 200x240'}
    alert_rule_test:
      - eval_time: 35m
        alertname: ScatterDiskFullSoon
        exp_alerts: []
  - name: "ScatterLeadersFlap: the leader changes every 30 s"
    interval: 15s
    input_series:
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", instance="node-1"}', values: '0+1x1 1+0.5x100'}
      - {series: 'scatter_replicas{scatter_cluster="a", instance="node-1"}', values: '1x100'}
    alert_rule_test:
      - eval_time: 21m
        alertname: ScatterLeadersFlap
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: leaders are flapping"
              description: Each change delays writes by about 0.5 s. A disk, network or CPU is too slow for the timeouts.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#leaders-that-flap"
  - name: "ScatterLeadersFlap does not fire: each member transfers leadership to restart, then gets it back"
    interval: 15s
    input_series:
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", instance="node-1"}', values: '0x10 0+1x18 18x60'}
      - {series: 'scatter_replicas{scatter_cluster="a", instance="node-1"}', values: '3x100'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '-86400x12 190x80'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ScatterLeadersFlap
        exp_alerts: []
  - name: "ScatterLeadersFlap does not fire: one change after each of five restarts"
    interval: 15s
    input_series:
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", instance="node-1"}', values: '0x10 1x5 2x5 3x5 4x5 5x60'}
      - {series: 'scatter_replicas{scatter_cluster="a", instance="node-1"}', values: '1x100'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterLeadersFlap
        exp_alerts: []
  - name: "ScatterVersionsMixed: an upgrade stalls"
    interval: 15s
    input_series:
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-1", version="0.1.0"}', values: '1x400'}
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-2", version="0.2.0"}', values: '1x400'}
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-1", version="0.2.0"}', values: '_x400'}
    alert_rule_test:
      - eval_time: 65m
        alertname: ScatterVersionsMixed
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: 2 releases have run side by side for an hour"
              description: An upgrade has stalled. Consecutive releases work together, but new features need every node.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#versions-mixed"
  - name: "ScatterVersionsMixed does not fire: an upgrade takes half an hour"
    interval: 15s
    input_series:
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-1", version="0.1.0"}', values: '1x120 _x280'}
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-2", version="0.2.0"}', values: '1x400'}
      - {series: 'scatter_build_info{scatter_cluster="a", instance="node-1", version="0.2.0"}', values: '_x121 1x280'}
    alert_rule_test:
      - eval_time: 65m
        alertname: ScatterVersionsMixed
        exp_alerts: []
  - name: "ScatterAdminBlind: the admin server is down"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-admin", instance="admin"}', values: '1x20 0x60'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterAdminBlind
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: the admin server cannot see the ring"
              description: Clients are unaffected if the nodes are up, but majority, gap and replica alerts may not fire.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#admin-blind"
  - name: "ScatterAdminBlind: no reachable node knows a group"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-admin", instance="admin"}', values: '1x80'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '1x80'}
    alert_rule_test:
      - eval_time: 6m
        alertname: ScatterAdminBlind
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: the admin server cannot see the ring"
              description: Clients are unaffected if the nodes are up, but majority, gap and replica alerts may not fire.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#admin-blind"
  - name: "ScatterAdminBlind: the admin server is up but has stopped polling"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-admin", instance="admin"}', values: '1x80'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '0x80'}
      - {series: 'scatter_ring_look_timestamp_seconds{scatter_cluster="a"}', values: '0+15x20 300x60'}
    alert_rule_test:
      - eval_time: 13m
        alertname: ScatterAdminBlind
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: the admin server cannot see the ring"
              description: Clients are unaffected if the nodes are up, but majority, gap and replica alerts may not fire.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#admin-blind"
  - name: "ScatterAdminBlind does not fire: the admin server restarts within two minutes"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-admin", instance="admin"}', values: '1x20 0x8 1x60'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '0x20 _x8 1 0x60'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterAdminBlind
        exp_alerts: []
  - name: "ScatterAdminBlind does not fire: no admin server is deployed"
    interval: 15s
    input_series:
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x80'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterAdminBlind
        exp_alerts: []
  - name: "ScatterNodeSaturated: one node stays saturated, apart from a short dip"
    interval: 15s
    input_series:
      - {series: 'scatter_node_saturated{scatter_cluster="a", instance="node-1"}', values: '1x30 0x1 1x60'}
      - {series: 'scatter_node_saturated{scatter_cluster="a", instance="node-2"}', values: '0x92'}
    alert_rule_test:
      - eval_time: 14m
        alertname: ScatterNodeSaturated
        exp_alerts: []
      - eval_time: 17m
        alertname: ScatterNodeSaturated
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: warning}
            exp_annotations:
              summary: "a: node-1 has been saturated for 15 minutes"
              description: Requests wait for CPU or disk despite rebalancing. `scatterctl doctor` names the resource.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-saturated"
  - name: "ScatterNodeSaturated does not fire: the load spreads within ten minutes"
    interval: 15s
    input_series:
      - {series: 'scatter_node_saturated{scatter_cluster="a", instance="node-1"}', values: '1x40 0x60'}
    alert_rule_test:
      - eval_time: 16m
        alertname: ScatterNodeSaturated
        exp_alerts: []
  - name: "ScatterNodeDegraded: one node has slow fsyncs, apart from a short recovery"
    interval: 15s
    input_series:
      - series: 'scatter_node_degraded{scatter_cluster="a", instance="node-1", resource="fsync"}'
        values: '1x15 0x7 1x23 0x30'
      - {series: 'scatter_node_degraded{scatter_cluster="a", instance="node-1", resource="cpu"}', values: '0x80'}
      - {series: 'scatter_node_degraded{scatter_cluster="a", instance="node-2", resource="fsync"}', values: '0x80'}
    alert_rule_test:
      - eval_time: 11m
        alertname: ScatterNodeDegraded
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, resource: fsync, severity: warning}
            exp_annotations:
              summary: "a: node-1 is degraded: slow fsync"
              description: The node is much slower than its peers, which take over its leaderships and reads.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-degraded"
      - eval_time: 18m
        alertname: ScatterNodeDegraded
        exp_alerts: []
  - name: "ScatterNodeDegraded does not fire: a cold cache warms up within four minutes"
    interval: 15s
    input_series:
      - series: 'scatter_node_degraded{scatter_cluster="a", instance="node-1", resource="disk_reads"}'
        values: '1x16 0x40'
    alert_rule_test:
      - eval_time: 8m
        alertname: ScatterNodeDegraded
        exp_alerts: []
      - eval_time: 11m
        alertname: ScatterNodeDegraded
        exp_alerts: []
  - name: "ScatterReplicasDiffer: no digest has a majority"
    interval: 15s
    input_series:
      - {series: 'scatter_replica_checks{scatter_cluster="a", instance="node-1", result="disputed"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterReplicasDiffer
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: the replicas of a group have different data"
              description: Clients may have read wrong values. `scatterctl doctor` names the group.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#replicas-differ"
  - name: "ScatterReplicasDiffer does not fire: a member has not reported"
    interval: 15s
    input_series:
      - {series: 'scatter_replica_checks{scatter_cluster="a", instance="node-1", result="incomplete"}', values: '1x20'}
      - {series: 'scatter_replica_checks{scatter_cluster="a", instance="node-1", result="disputed"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 4m
        alertname: ScatterReplicasDiffer
        exp_alerts: []
  - name: "ScatterPossiblyLostWrites: a witness has returned too late"
    interval: 15s
    input_series:
      - series: 'scatter_disk_findings{scatter_cluster="a", instance="node-1", kind="possibly_lost_writes"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterPossiblyLostWrites
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: a node has served from a rolled-back disk"
              description: Acknowledged writes may have been lost. `scatterctl doctor` names the node.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#possibly-lost-writes"
  - name: "ScatterPossiblyLostWrites does not fire: the rolled-back node has not voted"
    interval: 15s
    input_series:
      - series: 'scatter_disk_findings{scatter_cluster="a", instance="node-1", kind="held_node"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: ScatterPossiblyLostWrites
        exp_alerts: []
  - name: "ScatterHeldNode: a node waits for a majority"
    interval: 15s
    input_series:
      - series: 'scatter_disk_findings{scatter_cluster="a", instance="node-1", kind="held_node"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 6m
        alertname: ScatterHeldNode
        exp_alerts:
          - exp_labels: {scatter_cluster: a, kind: held_node, severity: warning}
            exp_annotations:
              summary: "a: a node with a rolled-back or copied disk is refused"
              description: The node keeps its data, but does not vote. `scatterctl doctor` names it.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#held-node"
  - name: "ScatterHeldNode does not fire: the node is replaced within a minute"
    interval: 15s
    input_series:
      - series: 'scatter_disk_findings{scatter_cluster="a", instance="node-1", kind="held_node"}'
        values: '1x4 0x40'
    alert_rule_test:
      - eval_time: 6m
        alertname: ScatterHeldNode
        exp_alerts: []
  - name: "ScatterDiskFailing: one node drains, and the compactions of another keep failing"
    interval: 15s
    input_series:
      - series: 'scatter_disk_findings{scatter_cluster="a", instance="node-1", kind="failing_disk"}'
        values: '1x40'
      - series: 'scatter_rocksdb_background_errors_total{scatter_cluster="a", instance="node-2"}'
        values: '0+15x40'
      - series: 'scatter_disk_full{scatter_cluster="a", instance="node-2"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 7m
        alertname: ScatterDiskFailing
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: node-1, severity: critical}
            exp_annotations:
              summary: "a: the disk of node-1 is failing"
              description: Reads, flushes or compactions keep failing. The node's log names the file and the error.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#disk-failing"
          - exp_labels: {scatter_cluster: a, instance: node-2, severity: critical}
            exp_annotations:
              summary: "a: the disk of node-2 is failing"
              description: Reads, flushes or compactions keep failing. The node's log names the file and the error.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#disk-failing"
  - name: "ScatterDiskFailing does not fire: a repaired block, and a full disk"
    interval: 15s
    input_series:
      - series: 'scatter_rocksdb_background_errors_total{scatter_cluster="a", instance="node-1"}'
        values: '0x4 3x40'
      - series: 'scatter_rocksdb_background_errors_total{scatter_cluster="a", instance="node-2"}'
        values: '0+15x40'
      - series: 'scatter_disk_full{scatter_cluster="a", instance="node-2"}'
        values: '1x40'
    alert_rule_test:
      - eval_time: 7m
        alertname: ScatterDiskFailing
        exp_alerts: []
  - name: "ScatterStuckTransaction: an intent stays on one node"
    interval: 15s
    input_series:
      - {series: 'scatter_txn_oldest_intent_seconds{scatter_cluster="a", instance="node-1"}', values: '0+15x20'}
      - {series: 'scatter_txn_oldest_intent_seconds{scatter_cluster="a", instance="node-2"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterStuckTransaction
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: critical}
            exp_annotations:
              summary: "a: a transaction has locked keys for 2m 0s"
              description: Requests for the locked keys fail. Usually the group that decides the transaction is down.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#stuck-transaction"
  - name: "ScatterStuckTransaction does not fire: slow transactions, and an outage of a minute"
    interval: 15s
    input_series:
      - {series: 'scatter_txn_oldest_intent_seconds{scatter_cluster="a", instance="node-1"}', values: '16x20'}
      - {series: 'scatter_txn_oldest_intent_seconds{scatter_cluster="a", instance="node-2"}', values: '0x4 15+15x3 0'}
    alert_rule_test:
      - eval_time: 2m
        alertname: ScatterStuckTransaction
        exp_alerts: []
