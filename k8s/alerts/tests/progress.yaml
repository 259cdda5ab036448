# Firing and non-firing cases for the alerts on work that has stopped.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 1m
tests:
  - name: "ScatterNodeStalled: fires only while the condition lasts"
    interval: 1m
    input_series:
      - {series: 'scatter_node_stalled{scatter_cluster="frozen"}', values: '1x20 0x10'}
      - {series: 'scatter_problems{scatter_cluster="behind", kind="stalled"}', values: '1x20 0x10'}
      - {series: 'scatter_node_stalled{scatter_cluster="brief"}', values: '0x17 1x2 0x10'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterNodeStalled
        exp_alerts:
          - exp_labels: {scatter_cluster: frozen, severity: warning}
            exp_annotations:
              summary: "frozen: a node runs, but makes no progress"
              description: Its groups may stop if another node does. `scatterctl doctor` names the node.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-stalled"
          - exp_labels: {scatter_cluster: behind, severity: warning}
            exp_annotations:
              summary: "behind: a node runs, but makes no progress"
              description: Its groups may stop if another node does. `scatterctl doctor` names the node.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#node-stalled"
      - {eval_time: 22m, alertname: ScatterNodeStalled, exp_alerts: []}
  - name: "ScatterChecksOverdue: fires only while the condition lasts"
    interval: 1m
    input_series:
      - {series: 'scatter_replica_checks_overdue{scatter_cluster="stopped"}', values: '2x20 0x10'}
      - {series: 'scatter_replica_checks_overdue{scatter_cluster="brief"}', values: '0x17 1x2 0x10'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterChecksOverdue
        exp_alerts:
          - exp_labels: {scatter_cluster: stopped, severity: warning}
            exp_annotations:
              summary: "stopped: a group has passed no replica check for three intervals"
              description: Wrong data can stay unnoticed. `scatterctl doctor` names the group.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#checks-overdue"
      - {eval_time: 22m, alertname: ScatterChecksOverdue, exp_alerts: []}
