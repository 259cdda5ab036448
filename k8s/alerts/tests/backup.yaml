# Firing and non-firing cases for the alerts on backups.
rule_files: [../../chart/alerts/scatter.yaml]
evaluation_interval: 5m
tests:
  - name: "ScatterBackupOld: fires after 26 hours, until any node knows of a newer backup"
    interval: 5m
    input_series:
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="daily", instance="a"}'
        values: '3600x360'
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="daily", instance="b"}'
        values: '0x340 100000x19'
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x360'
    alert_rule_test:
      - {eval_time: 26h, alertname: ScatterBackupOld, exp_alerts: []}
      - eval_time: 28h
        alertname: ScatterBackupOld
        exp_alerts:
          - exp_labels: {scatter_cluster: daily, severity: warning}
            exp_annotations:
              summary: "daily: the last backup is 1d 3h 0m 0s old"
              description: A restore would lose all writes since that backup. Check the backup job and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#backup-old-or-missing"
      - {eval_time: 29h, alertname: ScatterBackupOld, exp_alerts: []}
  - name: "ScatterBackupOld: each cluster can have its own limit"
    interval: 5m
    input_series:
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="hourly", instance="a"}'
        values: '3600x360'
      - {series: 'scatter:backup_max_age_seconds{scatter_cluster="hourly"}', values: '7200x360'}
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="weekly", instance="a"}'
        values: '3600x360'
      - {series: 'scatter:backup_max_age_seconds{scatter_cluster="weekly"}', values: '612000x360'}
    alert_rule_test:
      - eval_time: 4h
        alertname: ScatterBackupOld
        exp_alerts:
          - exp_labels: {scatter_cluster: hourly, severity: warning}
            exp_annotations:
              summary: "hourly: the last backup is 3h 0m 0s old"
              description: A restore would lose all writes since that backup. Check the backup job and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#backup-old-or-missing"
      - eval_time: 28h
        alertname: ScatterBackupOld
        exp_alerts:
          - exp_labels: {scatter_cluster: hourly, severity: warning}
            exp_annotations:
              summary: "hourly: the last backup is 1d 3h 0m 0s old"
              description: A restore would lose all writes since that backup. Check the backup job and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#backup-old-or-missing"
  - name: "ScatterBackupMissing: fires only if backups are scheduled and no node knows of one"
    interval: 5m
    input_series:
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="failing", instance="a"}'
        values: '0x360'
      - {series: 'scatter:backup_max_age_seconds{scatter_cluster="failing"}', values: '93600x360'}
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="unscheduled", instance="a"}'
        values: '0x360'
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="good", instance="a"}'
        values: '0x360'
      - series: 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="good", instance="b"}'
        values: '3600x360'
      - {series: 'scatter:backup_max_age_seconds{scatter_cluster="good"}', values: '93600x360'}
    alert_rule_test:
      - {eval_time: 25h, alertname: ScatterBackupMissing, exp_alerts: []}
      - eval_time: 27h
        alertname: ScatterBackupMissing
        exp_alerts:
          - exp_labels: {scatter_cluster: failing, severity: warning}
            exp_annotations:
              summary: "failing: there is no backup"
              description: Backups are scheduled, but none has succeeded. Check the backup job and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#backup-old-or-missing"
  - name: "ScatterRestorePointOld: fires when a point is overdue, until any node knows that following has ended"
    interval: 5m
    input_series:
      - series: 'scatter_backup_restore_point_timestamp_seconds{scatter_cluster="late", instance="a"}'
        values: '300x12'
      - series: 'scatter_backup_restore_point_due_timestamp_seconds{scatter_cluster="late", instance="a"}'
        values: '1210x12'
      - series: 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="late", instance="a"}'
        values: '0x12'
      - series: 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="late", instance="b"}'
        values: '0x7 2400x4'
      - series: 'scatter_backup_restore_point_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x12'
      - series: 'scatter_backup_restore_point_due_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x12'
      - series: 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x12'
    alert_rule_test:
      - {eval_time: 20m, alertname: ScatterRestorePointOld, exp_alerts: []}
      - eval_time: 30m
        alertname: ScatterRestorePointOld
        exp_alerts:
          - exp_labels: {scatter_cluster: late, severity: warning}
            exp_annotations:
              summary: "late: the last restore point is 25m 0s old"
              description: A restore would lose all writes since that point. Check the follower and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing"
      - {eval_time: 45m, alertname: ScatterRestorePointOld, exp_alerts: []}
  - name: "ScatterRestorePointMissing: fires only where a follower is expected, until its first point"
    interval: 5m
    input_series:
      - series: 'scatter_backup_restore_point_timestamp_seconds{scatter_cluster="new", instance="a"}'
        values: '0x14 4400x5'
      - series: 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="new", instance="a"}'
        values: '0x20'
      - series: 'scatter_backup_restore_point_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x20'
      - series: 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="never", instance="a"}'
        values: '0x20'
      - {series: 'scatter:backup_follows{scatter_cluster="new"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 55m, alertname: ScatterRestorePointMissing, exp_alerts: []}
      - eval_time: 65m
        alertname: ScatterRestorePointMissing
        exp_alerts:
          - exp_labels: {scatter_cluster: new, severity: warning}
            exp_annotations:
              summary: "new: there is no restore point"
              description: Continuous backup is on, but has not succeeded. Check the follower and its target.
              runbook_url: "http://127.0.0.1:8900/runbooks.html#restore-point-old-or-missing"
      - {eval_time: 80m, alertname: ScatterRestorePointMissing, exp_alerts: []}
