//! Every metric, grouped by the processes that export it.
//!
//! A metric's doc comment is also its `HELP` text and its description in the reference.

use prometheus::proto::MetricType;

use crate::scrape::{Metric, MetricDescriptor};

/// Metrics that the same processes export.
#[derive(Debug)]
pub struct Group {
    /// The heading in the reference.
    pub title: &'static str,
    /// Which processes export the metrics, and when.
    pub description: &'static str,
    /// The metrics, in declaration order.
    pub metrics: &'static [MetricDescriptor],
}

macro_rules! catalog {
    ($(
        $(#[doc = $description:literal])+
        mod $group:ident $title:literal {$(
            $(#[doc = $help:literal])+
            $constant:ident: $kind:ident $name:literal [$($label:ident),*];
        )+}
    )+) => {
        $(
            $(#[doc = $description])+
            pub mod $group {
                use super::{MetricDescriptor, Metric, MetricType};
                $(
                    $(#[doc = $help])+
                    pub const $constant: Metric<{ <[&str]>::len(&[$(stringify!($label)),*]) }> =
                        Metric(MetricDescriptor {
                            name: $name,
                            kind: MetricType::$kind,
                            help: concat!($($help),+),
                            labels: &[$(stringify!($label)),*],
                        });
                )+
            }
        )+

        /// The whole catalog.
        pub const GROUPS: &[Group] = &[$(Group {
            title: $title,
            description: concat!($($description),+),
            metrics: &[$($group::$constant.0),+],
        }),+];
    };
}

catalog! {
    /// Exported by every coordinator and node.
    mod server "All servers" {
        /// Always 1. The labels give the role (`coordinator` or `node`), name and release of the
        /// server.
        BUILD_INFO: GAUGE "tidewire_build_info" [role, name, version];
        /// Unix time at which the server started.
        START_TIME: GAUGE "tidewire_start_time_seconds" [];
        /// 1 if `/readyz` succeeds, otherwise 0.
        READY: GAUGE "tidewire_ready" [];
        /// Unix time at which the loaded `member` or `ca` certificate expires. Absent without TLS.
        CERTIFICATE_EXPIRY: GAUGE "tidewire_certificate_expiry_timestamp_seconds" [certificate];
        /// User and system CPU time that the process has used.
        PROCESS_CPU: COUNTER "process_cpu_seconds_total" [];
        /// Resident memory of the process. Only on Linux.
        PROCESS_MEMORY: GAUGE "process_resident_memory_bytes" [];
    }

    /// Exported by every coordinator that has joined a cluster.
    mod coordinator "Coordinators" {
        /// 1 if this coordinator is the leader and a quorum has recently acknowledged it,
        /// otherwise 0.
        RAFT_IS_LEADER: GAUGE "tidewire_raft_is_leader" [];
        /// The current Raft term. It rises with every election.
        RAFT_TERM: GAUGE "tidewire_raft_term" [];
        /// Index of the last entry in this coordinator's log.
        RAFT_LAST_LOG_INDEX: GAUGE "tidewire_raft_last_log_index" [];
        /// Index of the last entry that this coordinator has applied.
        RAFT_APPLIED_INDEX: GAUGE "tidewire_raft_applied_index" [];
        /// Number of voting coordinators.
        RAFT_VOTERS: GAUGE "tidewire_raft_voters" [];
        /// The cluster version, which `cluster finalize-upgrade` raises.
        CLUSTER_VERSION: GAUGE "tidewire_cluster_version" [];
        /// Duration of durable commits to the Raft log. Each includes two calls of fsync.
        RAFT_FSYNC_DURATION: HISTOGRAM "tidewire_raft_fsync_duration_seconds" [];
        /// Calls that this coordinator refused for a malformed, unknown, revoked or expired token.
        FAILED_LOGINS: COUNTER "tidewire_failed_logins_total" [];
    }

    /// Exported only by the leader, and only while it has a quorum. The counters cover the whole
    /// life of a task: they continue across node failovers, and the next leader takes them over.
    mod leader "The leader" {
        /// 1 if the coordinator answers the leader's heartbeats, otherwise 0.
        RAFT_MEMBER_UP: GAUGE "tidewire_raft_member_up" [member];
        /// Log entries that the coordinator has not yet acknowledged. If it has not answered this
        /// leader, the entries since the election.
        RAFT_MEMBER_LAG: GAUGE "tidewire_raft_member_lag_entries" [member];
        /// Unix time at which the API token expires. Absent for a token that never expires.
        TOKEN_EXPIRY: GAUGE "tidewire_token_expiry_timestamp_seconds" [token];
        /// Unix time of the latest backup. Absent until one is taken.
        LAST_BACKUP: GAUGE "tidewire_last_backup_timestamp_seconds" [];
        /// Number of nodes that are `ready`, `silent`, `draining`, `drained` or `gone`.
        NODES: GAUGE "tidewire_nodes" [state];
        /// Number of tasks in each phase.
        TASKS: GAUGE "tidewire_tasks" [phase];
        /// 1 for the current phase of the task. The other phases have no series.
        TASK_PHASE: GAUGE "tidewire_task_phase" [task, phase];
        /// 1 for the current health of the task: `healthy`, `degraded`, `failed` or `unknown`. The
        /// other values have no series.
        TASK_HEALTH: GAUGE "tidewire_task_health" [task, health];
        /// Number of entries with this kind and cause in the task's list of problems. Absent while
        /// it has none.
        TASK_PROBLEMS: GAUGE "tidewire_task_problems" [task, kind, cause];
        /// 1 if the task's revision differs from its file, otherwise 0. Only for the tasks of
        /// `tidewire run`.
        TASK_FILE_DIFFERS: GAUGE "tidewire_task_file_differs" [task];
        /// Number of errors in the files of `tidewire run` that concern no existing task.
        FILE_PROBLEMS: GAUGE "tidewire_file_problems" [];
        /// 1 while the task has an error of this kind, otherwise absent.
        TASK_ERROR: GAUGE "tidewire_task_error" [task, kind];
        /// Age of the oldest undelivered change, or 0 when caught up. Keeps growing while the task
        /// is failed or has no node. Absent while the task is paused, terminated or not started.
        TASK_DELAY: GAUGE "tidewire_task_delay_seconds" [task];
        /// WAL between the newest known source position and the position that is durable at the
        /// target. Only for PostgreSQL sources, while the task streams.
        TASK_LAG_BYTES: GAUGE "tidewire_task_lag_bytes" [task];
        /// Source offsets not yet copied, including transaction markers. Only for Kafka sources,
        /// while every shard reports its partitions.
        TASK_LAG_OFFSETS: GAUGE "tidewire_task_lag_offsets" [task];
        /// WAL that the task's slot retains, also while the task is stopped. Absent if no node has
        /// measured it recently.
        TASK_WAL_RETAINED: GAUGE "tidewire_task_wal_retained_bytes" [task];
        /// The `warn` and `limit` thresholds of the WAL budget of a task that may retain WAL.
        TASK_WAL_BUDGET: GAUGE "tidewire_task_wal_budget_bytes" [task, threshold];
        /// 1 for the answer to whether the task would survive a failover of its PostgreSQL source:
        /// `yes`, `no` or `unknown`.
        TASK_SOURCE_FAILOVER: GAUGE "tidewire_task_source_failover" [task, survives];
        /// Number of tables that are `waiting`, `snapshotting`, `streaming` or `left_out`. Only for
        /// PostgreSQL sources, while live nodes report them.
        TASK_TABLES: GAUGE "tidewire_task_tables" [task, state];
        /// 1 for each cause of a warning that the table's topic may not match it, until the table
        /// is repaired or the warning is dismissed. Only while a live node reports the task's
        /// tables.
        TABLE_DRIFT: GAUGE "tidewire_task_table_drift" [task, table, cause];
        /// Number of topics that are `blocked`, wholly or in part, or have a `warning`. Only for
        /// Kafka sources, while live nodes report them.
        TASK_TOPIC_PROBLEMS: GAUGE "tidewire_task_topic_problems" [task, problem];
        /// Number of topics that are `paused`, `cutting_over` or `cut_over`. Only for Kafka
        /// sources.
        TASK_HELD_TOPICS: GAUGE "tidewire_task_held_topics" [task, state];
        /// Rows that the table's snapshot has read. Only while the snapshot is queued or running.
        SNAPSHOT_ROWS: GAUGE "tidewire_task_snapshot_rows" [task, table];
        /// Estimated part of the table that its snapshot has read, from 0 to 0.99.
        SNAPSHOT_PROGRESS: GAUGE "tidewire_task_snapshot_progress_ratio" [task, table];
        /// Estimated time until the table's snapshot is complete.
        SNAPSHOT_REMAINING: GAUGE "tidewire_task_snapshot_remaining_seconds" [task, table];
        /// Records committed to the target.
        TASK_RECORDS: COUNTER "tidewire_task_records_total" [task];
        /// Bytes of keys and values committed to the target, before compression. Estimated for
        /// large batches that a copy passes on whole.
        TASK_BYTES: COUNTER "tidewire_task_bytes_total" [task];
        /// Changes delivered from PostgreSQL: `insert`, `update`, `delete` or `truncate`.
        TASK_CHANGES: COUNTER "tidewire_task_changes_total" [task, operation];
        /// Changes or records that went to the dead-letter topic.
        TASK_DEAD_LETTERS: COUNTER "tidewire_task_dead_letters_total" [task];
        /// Records that a copy task left out under `onBadRecord: skip`.
        TASK_SKIPPED: COUNTER "tidewire_task_skipped_records_total" [task];
        /// Errors after which a shard of the task was retried.
        TASK_ERRORS: COUNTER "tidewire_task_errors_total" [task];
        /// Shards taken over from a node that had not released them. Moves and drains do not count.
        TASK_FAILOVERS: COUNTER "tidewire_task_failovers_total" [task];
    }

    /// Exported by every node, also while it cannot reach a leader. A shard has series while it is
    /// on the node, and its counters start at 0 with each assignment.
    mod node "Nodes" {
        /// Number of shards on this node.
        NODE_SHARDS: GAUGE "tidewire_node_shards" [];
        /// Maximum number of shards on this node.
        NODE_CAPACITY: GAUGE "tidewire_node_capacity_shards" [];
        /// Age of the shard's oldest undelivered change, or 0 when caught up. Absent while it
        /// starts.
        SHARD_DELAY: GAUGE "tidewire_shard_delay_seconds" [task, shard];
        /// Records that the shard has committed to the target.
        SHARD_RECORDS: COUNTER "tidewire_shard_records_total" [task, shard];
        /// Duration of successful commits to the target, including the flush of queued records.
        SHARD_COMMIT_DURATION: HISTOGRAM "tidewire_shard_commit_duration_seconds" [task, shard];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTRODUCTION: &str = "\
<!-- Generated from shared/metrics/src/catalog.rs. Do not edit. -->
# Metrics

Servers started with `--http-listen` export these metrics at `/metrics`. A value that is unknown has no series.
[Monitoring](../guides/monitoring.md) covers scraping, alert rules, the dashboard and the accuracy of totals.
";

    #[test]
    fn reference_is_current() {
        let mut page = INTRODUCTION.to_owned();
        for Group { title, description, metrics } in GROUPS {
            page += &format!("\n## {title}\n\n{}\n\n", description.trim());
            page += "| Metric | Type | Labels | Description |\n|---|---|---|---|\n";
            for MetricDescriptor { name, kind, help, labels } in *metrics {
                let kind = format!("{kind:?}").to_lowercase();
                let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
                page += &format!("| `{name}` | {kind} | {} |{help} |\n", labels.join(", "));
            }
        }
        expect_test::expect_file!["../../../docs/reference/metrics.md"].assert_eq(&page);
    }

    #[test]
    fn rules_dashboard_and_guide_use_only_declared_metrics() {
        let declared: Vec<_> = GROUPS.iter().flat_map(|it| it.metrics).map(|it| it.name).collect();
        for file in [
            "docker/monitoring/alerts.yml",
            "docker/monitoring/grafana/dashboards/tidewire.json",
            "docs/guides/monitoring.md",
        ] {
            let text = std::fs::read_to_string(format!("../../{file}")).unwrap();
            let words = text.split(|it: char| !it.is_ascii_lowercase() && it != '_');
            let used: Vec<_> = words.filter(|word| word.starts_with("tidewire_")).collect();
            assert!(!used.is_empty(), "{file}");
            for name in used {
                assert!(declared.contains(&name.trim_end_matches("_bucket")), "{name} in {file}");
            }
        }
    }
}
