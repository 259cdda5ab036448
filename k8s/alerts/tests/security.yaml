# Firing and non-firing cases for the alerts on certificates, authentication and the audit log.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 1m
tests:
  - name: "ScatterCertificateEnds: a fifth of the lifetime is left"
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
              description: After expiry, new connections to the program fail. A new certificate loads without a restart.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#certificate-near-its-end"
  - name: "ScatterCertificateEnds does not fire: a third is left, or there is no certificate"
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
              summary: "a: the certificate of gateway-1 expires within a day, or has expired"
              description: After expiry, the program is not ready and new connections to it fail.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#certificate-near-its-end"
  - name: "ScatterCertificateEndsNow does not fire: ten hours are left of a day, or there is no certificate"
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
  - name: "ScatterFilesNotTaken: reloading fails for ten minutes"
    interval: 1m
    input_series:
      - {series: 'scatter_security_files_not_taken{scatter_cluster="a", instance="gateway-1"}', values: '1x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterFilesNotTaken
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: warning}
            exp_annotations:
              summary: "a: gateway-1 cannot load its certificates, auth file or issuer keys"
              description: The old files stay in effect, so nothing is granted or revoked. Invalid files block a restart.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#files-not-taken"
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
              summary: "a: 2 programs are unprotected"
              description: These programs do not require TLS or authentication. Anyone who reaches them can read and write.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#unprotected"
  - name: "ScatterUnprotected does not fire: the cluster is secured within half an hour"
    interval: 1m
    input_series:
      - {series: 'scatter_unprotected{scatter_cluster="a", instance="gateway-1"}', values: '1x30 0x50'}
    alert_rule_test:
      - eval_time: 70m
        alertname: ScatterUnprotected
        exp_alerts: []
  - name: "ScatterRefusalsRise: rejections rise from 0 to 5 per second"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="forbidden"}', values: '0x130 300+300x30'}
    alert_rule_test:
      - eval_time: 150m
        alertname: ScatterRefusalsRise
        exp_alerts:
          - exp_labels: {scatter_cluster: a, kind: forbidden, severity: warning}
            exp_annotations:
              summary: "a: 5 requests per second are rejected as forbidden"
              description: Likely causes are an expired token, a revoked permission, a rate limit or an intruder.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#refusals-rise"
  - name: "ScatterRefusalsRise does not fire: a steady 2 per second, plus a few new rejections"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="quota"}', values: '0+120x160'}
      - {series: 'scatter_auth_refusals_total{scatter_cluster="a", instance="gateway-1", kind="forbidden"}', values: '0x130 6+6x30'}
    alert_rule_test:
      - eval_time: 150m
        alertname: ScatterRefusalsRise
        exp_alerts: []
  - name: "ScatterAuditLost: three records are lost"
    interval: 1m
    input_series:
      - {series: 'scatter_audit_lost_total{scatter_cluster="a", instance="gateway-1"}', values: '0x5 3x30'}
    alert_rule_test:
      - eval_time: 10m
        alertname: ScatterAuditLost
        exp_alerts:
          - exp_labels: {scatter_cluster: a, instance: gateway-1, severity: warning}
            exp_annotations:
              summary: "a: gateway-1 is dropping audit records"
              description: Admin operations and rejections go unrecorded. The disk is full or slow, or the file unwritable.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#audit-lines-lost"
  - name: "ScatterAuditLost does not fire: the records were lost long ago"
    interval: 1m
    input_series:
      - {series: 'scatter_audit_lost_total{scatter_cluster="a", instance="gateway-1"}', values: '0x5 3x30'}
    alert_rule_test:
      - eval_time: 30m
        alertname: ScatterAuditLost
        exp_alerts: []
  - name: "ScatterAuthFilesDiffer: one program keeps the old file"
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
              summary: "a: programs have used different auth files for ten minutes"
              description: One program may accept a user that another rejects. A revoked token may still work.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#auth-files-differ"
  - name: "ScatterAuthFilesDiffer does not fire: one program is five minutes late, another has no file"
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
  - name: "Security problems do not fire ring alerts"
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
              summary: "a: a user's last token expires within two weeks, or has expired"
              description: After expiry, the user gets 401. `scatterctl auth check` lists the expiry dates.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#token-near-its-end"
  - name: "ScatterTokenEnds does not fire: twenty days are left, or there is no token"
    interval: 1m
    input_series:
      - {series: 'scatter_auth_tokens_end_timestamp_seconds{scatter_cluster="a"}', values: '1728000x30'}
      - {series: 'scatter_auth_tokens_end_timestamp_seconds{scatter_cluster="b"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: ScatterTokenEnds
        exp_alerts: []
