# Firing and non-firing cases for the alerts on watches and sessions.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 1m
tests:
  - name: "ScatterStuckSessionCleanup: fires for one old cleanup, but not for many short ones"
    interval: 1m
    input_series:
      - series: 'scatter_session_cleanup_oldest_seconds{scatter_cluster="stuck", instance="a"}'
        values: '0 60 120 180 0'
      - {series: 'scatter_session_cleanup_oldest_seconds{scatter_cluster="busy", instance="a"}', values: '20x4'}
      - {series: 'scatter_session_cleanup_oldest_seconds{scatter_cluster="busy", instance="b"}', values: '20x4'}
    alert_rule_test:
      - {eval_time: 1m, alertname: ScatterStuckSessionCleanup, exp_alerts: []}
      - eval_time: 2m
        alertname: ScatterStuckSessionCleanup
        exp_alerts:
          - exp_labels: {scatter_cluster: stuck, severity: critical}
            exp_annotations:
              summary: "stuck: keys have outlived their session by 2m 0s"
              description: The session's locks stay taken. Usually a group that owns one of its keys is down.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#stuck-session-cleanup"
      - {eval_time: 4m, alertname: ScatterStuckSessionCleanup, exp_alerts: []}
  - name: "ScatterExpiryDelayed: fires for a lasting delay, but not for a brief or a small one"
    interval: 1m
    input_series:
      - {series: 'scatter_expiry_delay_seconds{scatter_cluster="behind", instance="a"}', values: '0 10 20 30 0'}
      - {series: 'scatter_expiry_delay_seconds{scatter_cluster="burst", instance="a"}', values: '0 0 60 60 0'}
      - {series: 'scatter_expiry_delay_seconds{scatter_cluster="busy", instance="a"}', values: '3x4'}
      - {series: 'scatter_expiry_delay_seconds{scatter_cluster="busy", instance="b"}', values: '3x4'}
    alert_rule_test:
      - {eval_time: 2m, alertname: ScatterExpiryDelayed, exp_alerts: []}
      - eval_time: 3m
        alertname: ScatterExpiryDelayed
        exp_alerts:
          - exp_labels: {scatter_cluster: behind, severity: warning}
            exp_annotations:
              summary: "behind: keys have outlived their TTL by 30s"
              description: Expired keys stay readable, and batches of writes with a TTL may be refused.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#expiry-delayed"
      - {eval_time: 4m, alertname: ScatterExpiryDelayed, exp_alerts: []}
  - name: "ScatterWatchResets: fires for lasting resets, but not for one burst"
    interval: 1m
    input_series:
      - {series: 'scatter_watch_resets_total{scatter_cluster="slow", instance="a"}', values: '0+6x20 120x10'}
      - {series: 'scatter_watch_resets_total{scatter_cluster="restarted", instance="a"}', values: '0 0 10000x29'}
    alert_rule_test:
      - {eval_time: 5m, alertname: ScatterWatchResets, exp_alerts: []}
      - eval_time: 20m
        alertname: ScatterWatchResets
        exp_alerts:
          - exp_labels: {scatter_cluster: slow, severity: warning}
            exp_annotations:
              summary: "slow: 6 watches are reset per minute"
              description: Watchers keep falling behind the history of changes, and list their whole range again.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#watch-resets"
      - {eval_time: 30m, alertname: ScatterWatchResets, exp_alerts: []}
