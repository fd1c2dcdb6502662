# These cases span a day, so they evaluate the rules less often than those of alerts.test.yml.
rule_files: [alerts.yml]
evaluation_interval: 5m

tests:
  - name: backups, also across a leader change
    interval: 5m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x324}
      - {series: 'tidewire_tasks{cluster="daily"}', values: 1x324}
      - {series: 'tidewire_last_backup_timestamp_seconds{cluster="daily"}', values: 0x287 86400x36}
      - {series: 'tidewire_last_backup_timestamp_seconds{cluster="old"}', values: 0x324}
      - {series: 'tidewire_tasks{cluster="never",instance="c1"}', values: 1x99 stale}
      - {series: 'tidewire_tasks{cluster="never",instance="c2"}', values: _x101 1x223}
      - {series: 'tidewire_tasks{cluster="empty"}', values: 0x324}
    promql_expr_test:
      - expr: &firing count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples: []
      - expr: *firing
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="TidewireBackupOld",cluster="old"}', value: 1}
          - {labels: '{alertname="TidewireNoBackup",cluster="never"}', value: 1}
