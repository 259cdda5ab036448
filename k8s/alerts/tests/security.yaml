# The alerts on certificates, callers and the audit log: a case in which each fires, and one in which it must not.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 1m
tests:
  - name: "ScatterCertificateEnds: a fifth is left"
    interval: 1m
    input_series:
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="a", instance="gateway-1"}', values: '0.2x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterCertificateEnds
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: warning}
            exp_annotations:
              summary: "a: the certificate of gateway-1 has 20% of its life left"
              description: Once it has ended nobody can connect to the program anew. A new one is taken without a restart.
              runbook_url: "docs/runbooks.md#certificate-near-its-end"
  - name: "ScatterCertificateEnds does not fire: a third is left, or there is none"
    interval: 1m
    input_series:
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="a", instance="gateway-1"}', values: '0.33x30'}
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="b"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterCertificateEnds
        exp_alerts: []
  - name: "ScatterCertificateEndsNow: ten hours are left of a year"
    interval: 1m
    input_series:
      - {series: 'scatter_certificate_end_timestamp_seconds{scatter_cluster="a", instance="gateway-1"}', values: '36000x30'}
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="a", instance="gateway-1"}', values: '0.001x30'}
    alert_rule_test:
      - eval_time: 5m
        alertname: ScatterCertificateEndsNow
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: critical}
            exp_annotations:
              summary: "a: the certificate of gateway-1 ends within a day, or has ended"
              description: From its end on the program is not ready, and nobody can connect to it anew.
              runbook_url: "docs/runbooks.md#certificate-near-its-end"
  - name: "ScatterCertificateEndsNow does not fire: ten hours are left of a day, or there is none"
    interval: 1m
    input_series:
      - {series: 'scatter_certificate_end_timestamp_seconds{scatter_cluster="a", instance="gateway-1"}', values: '36000x30'}
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="a", instance="gateway-1"}', values: '0.4x30'}
      - {series: 'scatter_certificate_end_timestamp_seconds{scatter_cluster="b"}', values: '0x30'}
      - {series: 'scatter_certificate_life_left_ratio{scatter_cluster="b"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 5m
        alertname: ScatterCertificateEndsNow
        exp_alerts: []
  - name: "ScatterFilesNotTaken: for ten minutes"
    interval: 1m
    input_series:
      - {series: 'scatter_security_files_not_taken{scatter_cluster="a", instance="gateway-1"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterFilesNotTaken
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: warning}
            exp_annotations:
              summary: "a: gateway-1 does not take its certificates, auth file or an issuer's keys"
              description: The earlier ones stay in force, so nothing new is granted or revoked. With faulty files it will not start again.
              runbook_url: "docs/runbooks.md#files-not-taken"
  - name: "ScatterFilesNotTaken does not fire: the key comes two minutes after its certificate"
    interval: 1m
    input_series:
      - {series: 'scatter_security_files_not_taken{scatter_cluster="a", instance="gateway-1"}', values: '1 1 0x30'}
    alert_rule_test:
      - eval_time: 6m
        alertname: ScatterFilesNotTaken
        exp_alerts: []
  - name: "ScatterUnprotected: two programs for over an hour"
    interval: 1m
    input_series:
      - {series: 'scatter_unprotected{scatter_cluster="a", instance="gateway-1"}', values: '1x80'}
      - {series: 'scatter_unprotected{scatter_cluster="a", instance="node-1"}', values: '1x80'}
    alert_rule_test:
      - eval_time: 70m
        alertname: ScatterUnprotected
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: 2 programs are open to the network"
              description: They listen beyond their machine without required TLS, or do not judge callers. Anybody can read and write.
              runbook_url: "docs/runbooks.md#unprotected"
  - name: "ScatterUnprotected does not fire: it is made secure within half an hour"
    interval: 1m
    input_series:
      - {series: 'scatter_unprotected{scatter_cluster="a", instance="gateway-1"}', values: '1x30 0x50'}
    alert_rule_test:
      - eval_time: 70m
        alertname: ScatterUnprotected
        exp_alerts: []
  - name: "ScatterRefusalsRise: from none to five a second"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="forbidden"}', values: '0x130 300+300x30'}
    alert_rule_test:
      - eval_time: 150m
        alertname: ScatterRefusalsRise
        exp_alerts:
          - exp_labels: {scatter_cluster: a, kind: forbidden, severity: warning}
            exp_annotations:
              summary: "a: 5 requests a second are refused as forbidden"
              description: A token has ended, a right was taken away, a caller is over its limit, or somebody tries what they may not.
              runbook_url: "docs/runbooks.md#refusals-rise"
  - name: "ScatterRefusalsRise does not fire: two a second as ever, and a few new ones"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="quota"}', values: '0+120x160'}
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="forbidden"}', values: '0x130 6+6x30'}
    alert_rule_test:
      - eval_time: 150m
        alertname: ScatterRefusalsRise
        exp_alerts: []
  - name: "ScatterAuditLost: three lines"
    interval: 1m
    input_series:
      - {series: 'scatter_audit_lost_total{scatter_cluster="a", instance="gateway-1"}', values: '0x5 3x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterAuditLost
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: warning}
            exp_annotations:
              summary: "a: gateway-1 loses lines of its audit log"
              description: Requests go on, but orders and refusals leave no trace. The file's disk is full or slow, or the file cannot be written.
              runbook_url: "docs/runbooks.md#audit-lines-lost"
  - name: "ScatterAuditLost does not fire: they were lost long ago"
    interval: 1m
    input_series:
      - {series: 'scatter_audit_lost_total{scatter_cluster="a", instance="gateway-1"}', values: '0x5 3x30'}
    alert_rule_test:
      - eval_time: 30m
        alertname: ScatterAuditLost
        exp_alerts: []
  - name: "ScatterAuthFilesDiffer: one keeps the old file"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_file_hash{scatter_cluster="a", instance="gateway-1"}', values: '281474976710655x30'}
      - {series: 'scatter_auth_file_hash{scatter_cluster="a", instance="node-1"}', values: '281474976710654x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ScatterAuthFilesDiffer
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: programs have judged by different auth files for ten minutes"
              description: A caller is let in by one and refused by another, and a token that was taken out may still be good somewhere.
              runbook_url: "docs/runbooks.md#auth-files-differ"
  - name: "ScatterAuthFilesDiffer does not fire: one is five minutes late, one has none"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_file_hash{scatter_cluster="a", instance="gateway-1"}', values: '7x30'}
      - {series: 'scatter_auth_file_hash{scatter_cluster="a", instance="node-1"}', values: '5x5 7x25'}
      - {series: 'scatter_auth_file_hash{scatter_cluster="a", instance="node-2"}', values: '0x30'}
      - {series: 'scatter_auth_file_hash{scatter_cluster="b", instance="node-1"}', values: '9x30'}
    alert_rule_test:
      - eval_time: 15m
        alertname: ScatterAuthFilesDiffer
        exp_alerts: []
  - name: "Problems of security are none of the ring"
    interval: 1m
    input_series:
      - {series: 'scatter_problems{scatter_cluster="a", kind="unprotected"}', values: '3x30'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="certificate"}', values: '3x30'}
      - {series: 'scatter_problems{scatter_cluster="a", kind="files_not_taken"}', values: '3x30'}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 20m, exp_samples: []}
  - name: "ScatterTokenEnds: ten days are left"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_tokens_end_timestamp_seconds{scatter_cluster="a", instance="gateway-1"}', values: '864000x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterTokenEnds
        exp_alerts:
          - exp_labels: {scatter_cluster: a, severity: warning}
            exp_annotations:
              summary: "a: a caller's last token ends within two weeks, or has ended"
              description: From then on it hears 401. `scatterctl auth check` lists the last days.
              runbook_url: "docs/runbooks.md#token-near-its-end"
  - name: "ScatterTokenEnds does not fire: twenty days are left, or there is none"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_tokens_end_timestamp_seconds{scatter_cluster="a"}', values: '1728000x30'}
      - {series: 'scatter_auth_tokens_end_timestamp_seconds{scatter_cluster="b"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterTokenEnds
        exp_alerts: []
