# Run with `promtool test rules alerts.test.yml`. Most cases list every firing alert, so they also catch false alarms.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a leader change in a healthy cluster fires nothing
    interval: 30s
    input_series:
      - {series: 'up{job="tidewire-coordinator",instance="c1"}', values: 1x20}
      - {series: 'tidewire_ready{instance="c1"}', values: 1x4 0 1x14}
      - {series: 'tidewire_raft_is_leader{instance="c1"}', values: 1x4 0x15}
      - {series: 'tidewire_raft_is_leader{instance="c2"}', values: 0x5 1x14}
      - {series: 'tidewire_raft_term{instance="c1"}', values: 1x4 2x15}
      - {series: 'tidewire_raft_member_up{member="c1"}', values: 1x20}
      - {series: 'tidewire_nodes{state="ready"}', values: 2x5 0 2x13}
      - {series: tidewire_certificate_expiry_timestamp_seconds, values: 2600000x20}
      - {series: 'tidewire_token_expiry_timestamp_seconds{token="a"}', values: 700000x20}
      - {series: tidewire_failed_logins_total, values: 0x9 3x10}
      - {series: 'tidewire_task_phase{task="a",phase="Synchronizing"}', values: 1x20}
      - {series: 'tidewire_task_health{task="a",health="degraded"}', values: _x3 1x2 stale}
      - {series: 'tidewire_task_health{task="a",health="healthy"}', values: 1x2 stale _x2 1x13}
      - {series: 'tidewire_task_delay_seconds{task="a"}', values: 60x20}
      - {series: 'tidewire_task_wal_retained_bytes{task="a"}', values: 9x20}
      - {series: 'tidewire_task_wal_budget_bytes{task="a",threshold="warn"}', values: 10x20}
      - {series: 'tidewire_task_wal_budget_bytes{task="a",threshold="limit"}', values: 100x20}
      - {series: 'tidewire_task_dead_letters_total{task="a",instance="c1"}', values: 7x4 stale}
      - {series: 'tidewire_task_dead_letters_total{task="a",instance="c2"}', values: _x6 7x14}
      - {series: 'tidewire_task_failovers_total{task="a"}', values: 0x9 8x10}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[10m])', eval_time: 10m, exp_samples: []}

  - name: quorum is lost while one coordinator survives
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator",instance="c1"}', values: 1x5}
      - {series: 'tidewire_raft_is_leader{instance="c1"}', values: 1 0x4}
    alert_rule_test: &quorum_lost
      - {alertname: TidewireQuorumLost, eval_time: 1m, exp_alerts: []}
      - alertname: TidewireQuorumLost
        eval_time: 90s
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No coordinator is a leader with a quorum
              description: Tasks cannot fail over and task alerts cannot fire. Restart coordinators until a majority is running.

  - name: quorum is lost because every coordinator is down
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator",instance="c1"}', values: 1 0x4}
      - {series: 'tidewire_raft_is_leader{instance="c1"}', values: 1 stale}
    alert_rule_test: *quorum_lost

  - name: quorum is lost and service discovery finds no coordinator
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator",instance="c1"}', values: 1 stale}
      - {series: 'tidewire_raft_is_leader{instance="c1"}', values: 1 stale}
    alert_rule_test: *quorum_lost

  - name: the leader of another cluster does not hide a lost quorum
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator",cluster="east"}', values: 0x5}
      - {series: 'up{job="tidewire-coordinator",cluster="west"}', values: 1x5}
      - {series: 'tidewire_raft_is_leader{cluster="west"}', values: 1x5}
    promql_expr_test:
      - expr: &firing count without (alertstate, severity, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="TidewireQuorumLost",cluster="east"}', value: 1}
          - {labels: '{alertname="TidewireServerDown",cluster="east"}', value: 1}

  - name: the leader of another cluster does not hide coordinators that service discovery has lost
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator",cluster="east"}', values: 1 stale}
      - {series: 'tidewire_raft_is_leader{cluster="east"}', values: 1 stale}
      - {series: 'up{job="tidewire-node",cluster="east"}', values: 1x5}
      - {series: 'up{job="tidewire-coordinator",cluster="west"}', values: 1x5}
      - {series: 'tidewire_raft_is_leader{cluster="west"}', values: 1x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="TidewireQuorumLost",cluster="east"}', value: 1}

  - name: a labelled cluster does not hide one without the label
    interval: 1m
    input_series:
      - {series: 'up{job="tidewire-coordinator"}', values: 1x5}
      - {series: tidewire_raft_is_leader, values: 1 0x4}
      - {series: 'up{job="tidewire-coordinator",cluster="west"}', values: 1x5}
      - {series: 'tidewire_raft_is_leader{cluster="west"}', values: 1x5}
    alert_rule_test: *quorum_lost

  - name: one cluster silences no task alert of another
    interval: 1m
    input_series:
      - {series: 'tidewire_raft_is_leader{cluster="east"}', values: 1x6}
      - {series: 'tidewire_nodes{state="ready",cluster="east"}', values: 2x6}
      - {series: 'tidewire_task_delay_seconds{task="a",cluster="east"}', values: 61x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="a",threshold="warn",cluster="east"}', values: 10x6}
      - {series: 'tidewire_task_health{task="b",health="degraded",cluster="east"}', values: 1x6}
      - {series: 'tidewire_nodes{state="ready",cluster="west"}', values: 0x6}
      - {series: 'tidewire_task_health{task="a",health="degraded",cluster="west"}', values: 1x6}
      - {series: 'tidewire_task_wal_retained_bytes{task="a",cluster="west"}', values: 99x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidewireTaskDelayed",task="a",cluster="east"}', value: 1}
          - {labels: '{alertname="TidewireWalUnknown",task="a",cluster="east"}', value: 1}
          - {labels: '{alertname="TidewireTaskDegraded",task="b",cluster="east"}', value: 1}
          - {labels: '{alertname="TidewireNoReadyNode",cluster="west"}', value: 1}

  - name: one outage raises one alert
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x20}
      - {series: 'tidewire_task_phase{task="retrying",phase="Retrying"}', values: 1x20}
      - {series: 'tidewire_task_health{task="retrying",health="degraded"}', values: 1x20}
      - {series: 'tidewire_task_delay_seconds{task="retrying"}', values: 0+60x20}
      - {series: 'tidewire_task_wal_budget_bytes{task="retrying",threshold="warn"}', values: 10x20}
      - {series: 'tidewire_task_phase{task="stalled",phase="Synchronizing"}', values: 1x20}
      - {series: 'tidewire_task_health{task="stalled",health="degraded"}', values: 1x20}
      - {series: 'tidewire_task_delay_seconds{task="stalled"}', values: 0+60x20}
      - {series: 'tidewire_task_phase{task="failed",phase="Failed"}', values: 1x20}
      - {series: 'tidewire_task_health{task="failed",health="failed"}', values: 1x20}
      - {series: 'tidewire_task_delay_seconds{task="failed"}', values: 0+60x20}
      - {series: 'tidewire_nodes{state="ready",cluster="empty"}', values: 0x20}
      - {series: 'tidewire_task_phase{task="a",phase="Retrying",cluster="empty"}', values: 1x20}
      - {series: 'tidewire_task_health{task="a",health="degraded",cluster="empty"}', values: 1x20}
      - {series: 'tidewire_task_delay_seconds{task="a",cluster="empty"}', values: 0+60x20}
      - {series: 'tidewire_task_wal_budget_bytes{task="a",threshold="warn",cluster="empty"}', values: 10x20}
    promql_expr_test:
      - expr: &ever_fired count without (alertstate, severity, job) (count_over_time(ALERTS{alertstate="firing"}[2h]))
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TidewireTaskDegraded",task="retrying"}', value: 1}
          - {labels: '{alertname="TidewireTaskDegraded",task="stalled"}', value: 1}
          - {labels: '{alertname="TidewireTaskFailed",task="failed"}', value: 1}
          - {labels: '{alertname="TidewireNoReadyNode",cluster="empty"}', value: 1}

  - name: certificates warn 30 days ahead and are critical from 7 days, also once expired
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x1}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="member",instance="31d"}', values: 2678400x1}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="member",instance="29d"}', values: 2505600x1}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="ca",instance="8d"}', values: 691200x1}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="ca",instance="6d"}', values: 518400x1}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="member",instance="0d"}', values: 0x1}
    promql_expr_test:
      - expr: count by (severity, certificate, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{severity="warning",certificate="member",instance="29d"}', value: 1}
          - {labels: '{severity="warning",certificate="ca",instance="8d"}', value: 1}
          - {labels: '{severity="critical",certificate="ca",instance="6d"}', value: 1}
          - {labels: '{severity="critical",certificate="member",instance="0d"}', value: 1}

  - name: resources and tokens
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x70}
      - {series: 'process_cpu_seconds_total{job="tidewire-coordinator",instance="c1"}', values: 0+55x70}
      - {series: 'process_cpu_seconds_total{job="tidewire-coordinator",instance="c2"}', values: 0+20x70}
      - {series: 'process_cpu_seconds_total{job="tidewire-node",instance="n1"}', values: 0+120x70}
      - {series: 'process_resident_memory_bytes{job="tidewire-coordinator",instance="c1"}', values: 2e8x70}
      - {series: 'process_resident_memory_bytes{job="tidewire-coordinator",instance="c2"}', values: 2e9x70}
      - {series: 'process_resident_memory_bytes{job="prometheus"}', values: 2e9x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c1",le="0.1"}', values: 0+100x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c1",le="1"}', values: 0+100x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c1",le="+Inf"}', values: 0+100x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c2",le="0.1"}', values: 0+90x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c2",le="1"}', values: 0+100x70}
      - {series: 'tidewire_raft_fsync_duration_seconds_bucket{instance="c2",le="+Inf"}', values: 0+100x70}
      - {series: 'tidewire_failed_logins_total{instance="c1",cluster="east"}', values: 0+1x70}
      - {series: 'tidewire_failed_logins_total{instance="c2",cluster="east"}', values: 0+1x70}
      - {series: 'tidewire_failed_logins_total{instance="c1",cluster="west"}', values: 50x70}
      - {series: 'tidewire_token_expiry_timestamp_seconds{token="ci",cluster="east"}', values: 500000x70}
      - {series: 'tidewire_token_expiry_timestamp_seconds{token="ci",cluster="west"}', values: 700000x70}
      - {series: 'tidewire_token_expiry_timestamp_seconds{token="one-hour"}', values: 3600x70}
    promql_expr_test:
      - expr: *ever_fired
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="TidewireCoordinatorBusy",instance="c1"}', value: 1}
          - {labels: '{alertname="TidewireCoordinatorMemoryHigh",instance="c2"}', value: 1}
          - {labels: '{alertname="TidewireSlowRaftDisk",instance="c2"}', value: 1}
          - {labels: '{alertname="TidewireFailedLogins",cluster="east"}', value: 1}
          - {labels: '{alertname="TidewireTokenExpiring",token="ci",cluster="east"}', value: 1}

  - name: server alerts
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x6}
      - {series: 'up{job="tidewire-node",instance="n1"}', values: 0x6}
      - {series: 'tidewire_ready{instance="n2"}', values: 0x6}
      - {series: 'tidewire_raft_member_up{member="c3"}', values: 0x6}
      - {series: tidewire_raft_term, values: 1+1x6}
      - {series: 'tidewire_nodes{state="ready"}', values: 0x6}
      - {series: 'tidewire_certificate_expiry_timestamp_seconds{certificate="ca"}', values: 1200000x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidewireServerDown",instance="n1"}', value: 1}
          - {labels: '{alertname="TidewireServerNotReady",instance="n2"}', value: 1}
          - {labels: '{alertname="TidewireCoordinatorUnreachable",member="c3"}', value: 1}
          - {labels: '{alertname="TidewireFrequentElections"}', value: 1}
          - {labels: '{alertname="TidewireNoReadyNode"}', value: 1}
          - {labels: '{alertname="TidewireCertificateExpiring",certificate="ca"}', value: 1}

  - name: task alerts, also across a leader change
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x6}
      - {series: 'tidewire_task_phase{task="a",phase="Failed"}', values: 1x6}
      - {series: 'tidewire_task_delay_seconds{task="c",instance="c1"}', values: 61x2 stale}
      - {series: 'tidewire_task_delay_seconds{task="c",instance="c2"}', values: _x3 61x3}
      - {series: 'tidewire_task_wal_retained_bytes{task="d"}', values: 90x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="d",threshold="warn"}', values: 10x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="d",threshold="limit"}', values: 100x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="e",threshold="warn"}', values: 10x6}
      - {series: 'tidewire_task_dead_letters_total{task="f",instance="c1"}', values: 7x2 stale}
      - {series: 'tidewire_task_dead_letters_total{task="f",instance="c2"}', values: _x3 8x3}
      - {series: 'tidewire_task_failovers_total{task="g"}', values: 0 1 2 3x3}
      - {series: 'tidewire_task_table_drift{task="i",table="public.t",cause="rewritten"}', values: 1x6}
      - {series: 'tidewire_task_health{task="h",health="degraded",instance="c1"}', values: 1x4 stale}
      - {series: 'tidewire_task_health{task="h",health="degraded",instance="c2"}', values: _x5 1x1}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidewireTaskFailed",task="a"}', value: 1}
          - {labels: '{alertname="TidewireTaskDelayed",task="c"}', value: 1}
          - {labels: '{alertname="TidewireWalOverBudget",task="d"}', value: 1}
          - {labels: '{alertname="TidewireWalNearLimit",task="d"}', value: 1}
          - {labels: '{alertname="TidewireWalUnknown",task="e"}', value: 1}
          - {labels: '{alertname="TidewireDeadLetters",task="f"}', value: 1}
          - {labels: '{alertname="TidewireFrequentFailovers",task="g"}', value: 1}
          - {labels: '{alertname="TidewireTaskDegraded",task="h"}', value: 1}
          - {labels: '{alertname="TidewireTableDrift",task="i",table="public.t"}', value: 1}

  - name: a document that cannot be applied raises an alert without having a task
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x5}
      - {series: tidewire_file_problems, values: 1x5}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="TidewireFileProblem"}', value: 1}

  - name: left-out tables raise an alert, but a mere warning does not
    interval: 1m
    input_series:
      - {series: tidewire_raft_is_leader, values: 1x20}
      - {series: 'tidewire_task_problems{task="a",kind="left_out",cause="SourceState"}', values: 1x20}
      - {series: 'tidewire_task_problems{task="b",kind="warning",cause="source_failover"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, task) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TidewireTaskProblem",task="a"}', value: 1}
