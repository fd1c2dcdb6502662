# Prometheus alert rules for Tidewire. Test them with `promtool test rules alerts.test.yml`.
#
# The rules expect the jobs `tidewire-coordinator` and `tidewire-node`. If one Prometheus scrapes several clusters, give
# their targets a `cluster` label. Rules on the leader's metrics drop `instance`, which changes with the leader.
groups:
  - name: tidewire-cluster
    rules:
      - alert: TidewireQuorumLost
        # `up` remains when every coordinator is down. `absent` covers service discovery dropping them all.
        expr: |
          (count by (cluster) (up{job="tidewire-coordinator"}) unless on (cluster) tidewire_raft_is_leader == 1)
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

      - alert: TidewireCertificateExpiring
        expr: tidewire_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} has less than 14 days left
          description: Replace the file. The server reloads it without a restart.

  - name: tidewire-tasks
    rules:
      - alert: TidewireTaskFailed
        expr: max by (cluster, task) (tidewire_task_phase{phase="Failed"})
        labels: {severity: critical}
        annotations:
          summary: Task {{ $labels.task }} has failed
          description: Run `tidewire task get {{ $labels.task }}` for the cause and the fix.

      - alert: TidewireTaskDegraded
        expr: max by (cluster, task) (tidewire_task_health{health="degraded"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} has errors in some of its tables or topics
          description: Run `tidewire task get {{ $labels.task }}` for their names, the cause and the fix.

      - alert: TidewireTaskRetrying
        expr: max by (cluster, task) (tidewire_task_phase{phase="Retrying"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} has been retrying for 5 minutes
          description: Run `tidewire task get {{ $labels.task }}` for the cause and the fix.

      - alert: TidewireTaskDelayed
        expr: max by (cluster, task) (tidewire_task_delay_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Task {{ $labels.task }} is {{ $value | humanizeDuration }} behind its source
          description: Check its errors, its rate limits and the commit latency of the target.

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
        expr: max by (cluster, task) (tidewire_task_wal_budget_bytes) unless on (cluster, task) tidewire_task_wal_retained_bytes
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
