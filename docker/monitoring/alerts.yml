# Prometheus alert rules for Tidewire. Test them with `promtool test rules *.test.yml`.
#
# The rules expect the jobs `tidewire-coordinator` and `tidewire-node`. If one Prometheus scrapes several clusters, give
# their targets a `cluster` label. Rules on the leader's metrics drop `instance`, which changes with the leader.
# The Helm chart ships this file, and adds its `cluster` to each selector of `up`, `process_*` and Tidewire's metrics.
groups:
  - name: tidewire-cluster
    rules:
      - alert: TidewireQuorumLost
        # `up` remains when every coordinator is down, and that of the nodes when service discovery drops them all.
        expr: |
          (count by (cluster) (up{job=~"tidewire-(coordinator|node)"}) unless on (cluster) tidewire_raft_is_leader == 1)
          or on () absent(tidewire_raft_is_leader == 1)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: No coordinator is a leader with a quorum
          description: Tasks cannot fail over and task alerts cannot fire. Restart coordinators until a majority is running.

      - alert: TidewireServerDown
        expr: up{job=~"tidewire-(coordinator|node)"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: Check that the server is running and was started with --http-listen.

      - alert: TidewireServerNotReady
        expr: tidewire_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.instance }} is not ready
          description: The response of its /readyz endpoint gives the reason.

      - alert: TidewireCoordinatorUnreachable
        expr: max by (cluster, member) (tidewire_raft_member_up) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The leader cannot reach coordinator {{ $labels.member }}
          description: Restart or replace it before another failure costs the quorum. See `tidewire cluster members`.

      - alert: TidewireFrequentElections
        expr: max by (cluster) (changes(tidewire_raft_term[15m])) > 4
        labels: {severity: warning}
        annotations:
          summary: The coordinators held {{ $value }} or more elections in 15 minutes
          description: Check the disks, CPU and network of the coordinators.

      - alert: TidewireNoReadyNode
        expr: max by (cluster) (tidewire_nodes{state="ready"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node accepts shards
          description: Start or resume a node. See `tidewire nodes list`.

      - alert: TidewireSlowRaftDisk
        expr: |
          histogram_quantile(0.99, sum by (cluster, instance, le) (rate(tidewire_raft_fsync_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The slowest 1% of Raft writes on {{ $labels.instance }} take {{ $value | humanizeDuration }} or more
          description: Slow writes delay failovers and cause elections. Give the coordinator a faster or dedicated disk.

      - alert: TidewireCoordinatorBusy
        expr: rate(process_cpu_seconds_total{job="tidewire-coordinator"}[5m]) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Coordinator {{ $labels.instance }} has used more than 0.8 cores for 15 minutes
          description: Look for a client that polls too often, and check the coordinator's CPU limit.

      - alert: TidewireCoordinatorMemoryHigh
        expr: process_resident_memory_bytes{job="tidewire-coordinator"} > 2 ^ 30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Coordinator {{ $labels.instance }} uses {{ $value | humanize1024 }}B of memory
          description: Check its memory limit, and restart it if the use keeps growing.

      - alert: TidewireBackupOld
        expr: time() - max by (cluster) (tidewire_last_backup_timestamp_seconds) > 26 * 3600
        labels: {severity: warning}
        annotations:
          summary: The last backup is {{ $value | humanizeDuration }} old
          description: Check the job that runs `tidewire cluster backup`, and whether its token is still valid.

      - alert: TidewireNoBackup
        # The ranges keep a leader change from restarting the 26 hours.
        expr: |
          max by (cluster) (max_over_time(tidewire_tasks[10m])) > 0
          unless on (cluster) max_over_time(tidewire_last_backup_timestamp_seconds[10m])
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: The cluster has tasks and no known backup
          description: Run `tidewire cluster backup` on a schedule.

  - name: tidewire-credentials
    rules:
      - alert: TidewireCertificateExpiring
        expr: 7 * 86400 <= (tidewire_certificate_expiry_timestamp_seconds - time()) < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} has less than 30 days left
          description: Replace the file, which the server reloads. If it should have renewed itself, its log has the cause.

      - alert: TidewireCertificateNearExpiry
        expr: tidewire_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: {severity: critical}
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} has less than 7 days left
          description: Replace the file now. Once it expires, new connections of the server and its clients fail.

      - alert: TidewireTokenExpiring
        expr: 0 < (max by (cluster, token) (tidewire_token_expiry_timestamp_seconds) - time()) < 7 * 86400
        # Ignores tokens that last only an hour.
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Token {{ $labels.token }} expires in {{ $value | humanizeDuration }}
          description: Give its holder a new one from `tidewire token create`, then revoke it.

      - alert: TidewireFailedLogins
        expr: sum by (cluster) (increase(tidewire_failed_logins_total[10m])) > 10
        labels: {severity: warning}
        annotations:
          summary: More than 10 calls had an invalid token in 10 minutes
          description: The coordinators' logs have the addresses. A client may be using an expired or revoked token.

  # One outage raises one alert: a rule is silent while another one reports its cause.
  - name: tidewire-tasks
    rules:
      - alert: TidewireTaskFailed
        expr: max by (cluster, task) (tidewire_task_phase{phase="Failed"})
        labels: {severity: critical}
        annotations:
          summary: Task {{ $labels.task }} has failed
          description: Run `tidewire task get {{ $labels.task }}` for the cause and the fix.

      - alert: TidewireTaskDegraded
        expr: |
          max by (cluster, task) (tidewire_task_health{health="degraded"})
          unless on (cluster) tidewire_nodes{state="ready"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} has been degraded for 2 minutes
          description: Run `tidewire task get {{ $labels.task }}` for the cause and the fix.

      - alert: TidewireFileProblem
        expr: max by (cluster) (tidewire_file_problems) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The files of `tidewire run` have needed attention for 2 minutes
          description: Run `tidewire task list` for the cause and the fix.

      - alert: TidewireTableDrift
        expr: max by (cluster, task, table) (tidewire_task_table_drift)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Table {{ $labels.table }} of task {{ $labels.task }} may not match its topic
          description: Run `tidewire task get {{ $labels.task }}` for the cause and the fix.

      - alert: TidewireTaskProblem
        # The other kinds of problem have their own rules.
        expr: max by (cluster, task, kind, cause) (tidewire_task_problems{kind=~"topic_differs|left_out|not_applied"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} has a problem of the kind {{ $labels.kind }}
          description: "`tidewire task get {{ $labels.task }}` shows its cause and the next step."

      - alert: TidewireTaskDelayed
        expr: |
          max by (cluster, task) (tidewire_task_delay_seconds) > 60
          unless on (cluster, task) tidewire_task_health{health="degraded"}
          unless on (cluster, task) tidewire_task_phase{phase="Failed"}
          unless on (cluster) tidewire_nodes{state="ready"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} is {{ $value | humanizeDuration }} behind its source
          description: Check its rate limits and the commit latency of the target.

      - alert: TidewireWalOverBudget
        expr: |
          max by (cluster, task) (tidewire_task_wal_retained_bytes)
          >= max by (cluster, task) (tidewire_task_wal_budget_bytes{threshold="warn"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The slot of task {{ $labels.task }} retains {{ $value | humanize1024 }}B of WAL
          description: Resume or repair the task, or delete it to drop the slot.

      - alert: TidewireWalNearLimit
        expr: |
          max by (cluster, task) (tidewire_task_wal_retained_bytes)
          >= 0.9 * max by (cluster, task) (tidewire_task_wal_budget_bytes{threshold="limit"})
        labels: {severity: critical}
        annotations:
          summary: The slot of task {{ $labels.task }} has reached 90% of its WAL limit
          description: The disk of the source can fill up, or the task drops its slot if atLimit is drop_slot.

      - alert: TidewireWalUnknown
        expr: |
          max by (cluster, task) (tidewire_task_wal_budget_bytes) unless on (cluster, task) tidewire_task_wal_retained_bytes
          unless on (cluster, task) tidewire_task_health{health="degraded"}
          unless on (cluster) tidewire_nodes{state="ready"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No node is measuring the WAL that task {{ $labels.task }} retains
          description: Check that a node is running and can reach the source.

      - alert: TidewireDeadLetters
        expr: delta(max by (cluster, task) (tidewire_task_dead_letters_total)[15m:15s]) > 0
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} wrote to its dead-letter topic in the last 15 minutes
          description: Run `tidewire task logs {{ $labels.task }}` for the cause.

      - alert: TidewireFrequentFailovers
        # Counts events rather than shards: one dead node can hold many shards of a task.
        expr: changes(max by (cluster, task) (tidewire_task_failovers_total)[30m:1m]) > 2
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} failed over {{ $value }} times in 30 minutes
          description: Check the nodes for crashes, memory pressure and network problems.
