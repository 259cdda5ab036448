# Twelve nodes restart back to back, each down for a minute, so the cluster is degraded for about 15 minutes.
# Two releases run side by side, leaders change, and some requests fail. No alert fires.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 15s
tests:
  - name: a rolling restart fires nothing
    interval: 15s
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="under_replicated"}', values: '0x7 4x59 0x60'}
      - {series: 'scatter_ring_missing_copies{scatter_cluster="a"}', values: '0x7 1x59 0x60'}
      - {series: 'scatter_ring_missing_copies_seconds{scatter_cluster="a"}', values: '0x7 0+15x19 0+15x19 0+15x19 0x60'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="unreachable"}', values: '0x7 1x59 0x60'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_leader"}', values: '0x7 1 0 0 0 1 0x100'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_majority"}', values: '0x120'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="gap"}', values: '0x120'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="no_ring"}', values: '0x120'}
      - {series: 'up{scatter_cluster="a", job="scatter-admin", instance="admin"}', values: '1x20 0x3 1x100'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '1x7 0x3 1x116'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '-86400x7 _x4 170x116'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '1x7 _x4 0 1x116'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '0x7 _x4 1 0x116'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '1x7 _x4 1x116'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-0"}', values: '7x7 _x4 1 2 3x116'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-0", version="0.1.0"}', values: '1x7'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-0", version="0.2.0"}', values: '_x12 1x116'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x12 0x3 1x111'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '-86400x12 _x4 245x111'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x12 _x4 0 1x111'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '0x12 _x4 1 0x111'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '1x12 _x4 1x111'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-1"}', values: '7x12 _x4 1 2 3x111'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-1", version="0.1.0"}', values: '1x12'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-1", version="0.2.0"}', values: '_x17 1x111'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x17 0x3 1x106'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '-86400x17 _x4 320x106'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x17 _x4 0 1x106'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '0x17 _x4 1 0x106'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '1x17 _x4 1x106'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-2"}', values: '7x17 _x4 1 2 3x106'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-2", version="0.1.0"}', values: '1x17'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-2", version="0.2.0"}', values: '_x22 1x106'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '1x22 0x3 1x101'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '-86400x22 _x4 395x101'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '1x22 _x4 0 1x101'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '0x22 _x4 1 0x101'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '1x22 _x4 1x101'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-3"}', values: '7x22 _x4 1 2 3x101'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-3", version="0.1.0"}', values: '1x22'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-3", version="0.2.0"}', values: '_x27 1x101'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '1x27 0x3 1x96'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '-86400x27 _x4 470x96'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '1x27 _x4 0 1x96'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '0x27 _x4 1 0x96'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '1x27 _x4 1x96'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-4"}', values: '7x27 _x4 1 2 3x96'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-4", version="0.1.0"}', values: '1x27'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-4", version="0.2.0"}', values: '_x32 1x96'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '1x32 0x3 1x91'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '-86400x32 _x4 545x91'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '1x32 _x4 0 1x91'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '0x32 _x4 1 0x91'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '1x32 _x4 1x91'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-5"}', values: '7x32 _x4 1 2 3x91'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-5", version="0.1.0"}', values: '1x32'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-5", version="0.2.0"}', values: '_x37 1x91'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '1x37 0x3 1x86'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '-86400x37 _x4 620x86'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '1x37 _x4 0 1x86'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '0x37 _x4 1 0x86'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '1x37 _x4 1x86'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-6"}', values: '7x37 _x4 1 2 3x86'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-6", version="0.1.0"}', values: '1x37'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-6", version="0.2.0"}', values: '_x42 1x86'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '1x42 0x3 1x81'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '-86400x42 _x4 695x81'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '1x42 _x4 0 1x81'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '0x42 _x4 1 0x81'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '1x42 _x4 1x81'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-7"}', values: '7x42 _x4 1 2 3x81'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-7", version="0.1.0"}', values: '1x42'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-7", version="0.2.0"}', values: '_x47 1x81'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '1x47 0x3 1x76'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '-86400x47 _x4 770x76'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '1x47 _x4 0 1x76'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '0x47 _x4 1 0x76'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '1x47 _x4 1x76'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-8"}', values: '7x47 _x4 1 2 3x76'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-8", version="0.1.0"}', values: '1x47'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-8", version="0.2.0"}', values: '_x52 1x76'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '1x52 0x3 1x71'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '-86400x52 _x4 845x71'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '1x52 _x4 0 1x71'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '0x52 _x4 1 0x71'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '1x52 _x4 1x71'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-9"}', values: '7x52 _x4 1 2 3x71'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-9", version="0.1.0"}', values: '1x52'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-9", version="0.2.0"}', values: '_x57 1x71'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '1x57 0x3 1x66'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '-86400x57 _x4 920x66'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '1x57 _x4 0 1x66'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '0x57 _x4 1 0x66'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '1x57 _x4 1x66'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-10"}', values: '7x57 _x4 1 2 3x66'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-10", version="0.1.0"}', values: '1x57'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-10", version="0.2.0"}', values: '_x62 1x66'}
      - {series: 'up{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '1x62 0x3 1x61'}
      - {series: 'process_start_time_seconds{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '-86400x62 _x4 995x61'}
      - {series: 'scatter_has_leader{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '1x62 _x4 0 1x61'}
      - {series: 'scatter_ring_gaps{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '0x62 _x4 1 0x61'}
      - {series: 'scatter_replicas{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '1x62 _x4 1x61'}
      - {series: 'scatter_leader_changes_total{scatter_cluster="a", job="scatter-node", instance="node-11"}', values: '7x62 _x4 1 2 3x61'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-11", version="0.1.0"}', values: '1x62'}
      - {series: 'scatter_build_info{scatter_cluster="a", job="scatter-node", instance="node-11", version="0.2.0"}', values: '_x67 1x61'}
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="put", status="200"}', values: '0+1500x128'}
      - {series: 'scatter_requests_total{scatter_cluster="a", instance="gateway-1", operation="put", status="503"}', values: '0+3x128'}
    promql_expr_test:
      # Some alerts were pending, which shows that the input exercises the rules.
      - expr: count(count_over_time(ALERTS{alertstate="pending"}[30m])) > bool 3
        eval_time: 30m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count_over_time(ALERTS{alertstate="firing"}[30m])
        eval_time: 30m
        exp_samples: []
