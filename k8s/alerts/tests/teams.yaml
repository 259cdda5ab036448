# Firing and non-firing cases for quotas.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 1m
tests:
  - name: "ScatterQuotaNearlyUsed: fires at 80 % of either quota, but not for a short peak or without a quota"
    interval: 1m
    input_series:
      - {series: 'scatter_team_bytes{scatter_cluster="c", team="large/"}', values: '80x7 50x2'}
      - {series: 'scatter_team_quota_bytes{scatter_cluster="c", team="large/"}', values: '100x10'}
      - {series: 'scatter_team_bytes{scatter_cluster="c", team="many/"}', values: '1x10'}
      - {series: 'scatter_team_quota_bytes{scatter_cluster="c", team="many/"}', values: '100x10'}
      - {series: 'scatter_team_keys{scatter_cluster="c", team="many/"}', values: '120x7 10x2'}
      - {series: 'scatter_team_quota_keys{scatter_cluster="c", team="many/"}', values: '100x10'}
      - {series: 'scatter_team_bytes{scatter_cluster="c", team="below/"}', values: '79x10'}
      - {series: 'scatter_team_quota_bytes{scatter_cluster="c", team="below/"}', values: '100x10'}
      - {series: 'scatter_team_keys{scatter_cluster="c", team="below/"}', values: '5000x10'}
      - {series: 'scatter_team_bytes{scatter_cluster="c", team="peak/"}', values: '99x3 10x6'}
      - {series: 'scatter_team_quota_bytes{scatter_cluster="c", team="peak/"}', values: '100x10'}
      - {series: 'scatter_team_bytes{scatter_cluster="c", team="(others)"}', values: '9x10'}
      - {series: 'scatter_team_quota_bytes{scatter_cluster="c", team="(others)"}', values: '0x10'}
    alert_rule_test:
      - {eval_time: 4m, alertname: ScatterQuotaNearlyUsed, exp_alerts: []}
      - eval_time: 6m
        alertname: ScatterQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {scatter_cluster: c, team: large/, severity: warning}
            exp_annotations:
              summary: "c: large/ is 80% full"
              description: At 100 %, writes to the prefix are refused with 507. Other prefixes are not affected.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#quota-nearly-used"
          - exp_labels: {scatter_cluster: c, team: many/, severity: warning}
            exp_annotations:
              summary: "c: many/ is 120% full"
              description: At 100 %, writes to the prefix are refused with 507. Other prefixes are not affected.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#quota-nearly-used"
      - {eval_time: 9m, alertname: ScatterQuotaNearlyUsed, exp_alerts: []}
  - name: "ScatterErrors does not fire: a team is over its quota"
    interval: 1m
    input_series:
      - {series: 'scatter_requests_total{scatter_cluster="c", status="200"}', values: '0+600x10'}
      - {series: 'scatter_requests_total{scatter_cluster="c", status="507"}', values: '0+600x10'}
    alert_rule_test:
      - {eval_time: 10m, alertname: ScatterErrors, exp_alerts: []}
