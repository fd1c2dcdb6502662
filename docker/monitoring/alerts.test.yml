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
      - {series: tidewire_certificate_expiry_timestamp_seconds, values: 1300000x20}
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
      - {series: 'tidewire_task_phase{task="b",phase="Retrying"}', values: 1x6}
      - {series: 'tidewire_task_delay_seconds{task="c",instance="c1"}', values: 61x2 stale}
      - {series: 'tidewire_task_delay_seconds{task="c",instance="c2"}', values: _x3 61x3}
      - {series: 'tidewire_task_wal_retained_bytes{task="d"}', values: 90x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="d",threshold="warn"}', values: 10x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="d",threshold="limit"}', values: 100x6}
      - {series: 'tidewire_task_wal_budget_bytes{task="e",threshold="warn"}', values: 10x6}
      - {series: 'tidewire_task_dead_letters_total{task="f",instance="c1"}', values: 7x2 stale}
      - {series: 'tidewire_task_dead_letters_total{task="f",instance="c2"}', values: _x3 8x3}
      - {series: 'tidewire_task_failovers_total{task="g"}', values: 0 1 2 3x3}
      - {series: 'tidewire_task_health{task="h",health="degraded",instance="c1"}', values: 1x4 stale}
      - {series: 'tidewire_task_health{task="h",health="degraded",instance="c2"}', values: _x5 1x1}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidewireTaskFailed",task="a"}', value: 1}
          - {labels: '{alertname="TidewireTaskRetrying",task="b"}', value: 1}
          - {labels: '{alertname="TidewireTaskDelayed",task="c"}', value: 1}
          - {labels: '{alertname="TidewireWalOverBudget",task="d"}', value: 1}
          - {labels: '{alertname="TidewireWalNearLimit",task="d"}', value: 1}
          - {labels: '{alertname="TidewireWalUnknown",task="e"}', value: 1}
          - {labels: '{alertname="TidewireDeadLetters",task="f"}', value: 1}
          - {labels: '{alertname="TidewireFrequentFailovers",task="g"}', value: 1}
          - {labels: '{alertname="TidewireTaskDegraded",task="h"}', value: 1}
