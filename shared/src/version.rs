//! Cluster versions, and the features that each one introduces.
//!
//! A cluster version numbers what members can read and do; release 0.1.0 is version 1, 0.2.0 is
//! version 2, and so on. Every member reports the newest that it supports. A feature is stored only
//! after the cluster has been raised to its version, and is sent only to nodes that support it.

use std::fmt;

use crate::documents::connection::{Connection, Endpoint};
use crate::documents::spec::{
    CreateTopics, KafkaSecurity, KafkaTask, NamePattern, ObjectRule, PartitionedTables,
    PostgresTask, Sasl, TaskSpec, Tls,
};

/// The version of release 0.1.0, which reports none.
pub const OLDEST: u32 = 1;
/// The newest version that this build supports.
pub const NEWEST: u32 = 8;
/// The release of this build.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The gRPC metadata key under which a member reports [`NEWEST`] when it registers or joins.
pub const METADATA_KEY: &str = "tidewire-supported-version";

/// Something that members of earlier releases reject or silently ignore.
///
/// Features are ordered by version, so the maximum of several features has the cluster version that
/// they need together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Feature {
    /// The cluster version that introduced it.
    pub version: u32,
    name: &'static str,
}

impl Feature {
    /// The checks that a node runs before it continues a task after a restore.
    pub const RESTORE: Self = Self { version: 2, name: "restored clusters" };
    /// The command that encrypts stored secrets with another key.
    pub const RESEAL: Self = Self { version: 2, name: "`tidewire secret reseal`" };
    /// The key `skipHostnameVerification` in Kafka security settings.
    pub const SKIP_HOSTNAME_VERIFICATION: Self =
        Self { version: 2, name: "skipHostnameVerification" };
    /// API tokens and join tokens.
    pub const TOKENS: Self = Self { version: 2, name: "storing tokens" };
    /// The command that only writes an audit entry.
    pub const RECORD_ACTION: Self = Self { version: 2, name: "auditing cluster operations" };
    /// The work order that reads the end of a task's source.
    pub const READ_SOURCE_END: Self = Self { version: 2, name: "reading the end of a source" };
    /// The command and the work orders of failover drills.
    pub const DRILLS: Self = Self { version: 2, name: "`tidewire drill`" };
    /// The command that replicates the totals and log lines of tasks.
    pub const ACTIVITY: Self = Self { version: 2, name: "replicating task totals and logs" };
    /// The work order that reads a task's delivered records.
    pub const TAIL: Self = Self { version: 2, name: "`tidewire task tail`" };
    /// The work order that compares a task's target with its source.
    pub const VERIFY: Self = Self { version: 2, name: "`tidewire task verify`" };
    /// The `snapshot` keys of a task, and the command that requests a snapshot.
    pub const SNAPSHOTS: Self = Self { version: 2, name: "taking snapshots" };
    /// The `health` condition of an alert rule.
    pub const HEALTH_ALERTS: Self = Self { version: 2, name: "alerting on health" };
    /// The keys `newTopics` and `onBadRecord` of a copy task, and regular expressions in its topic
    /// rules.
    pub const COPY_OPTIONS: Self =
        Self { version: 2, name: "`newTopics`, `onBadRecord` or a regular expression in a copy" };
    /// The command that holds single topics, and the work orders of cutover and failback.
    pub const CUTOVER: Self = Self { version: 2, name: "pausing or cutting over topics" };
    /// The command that revokes the identity of a removed member.
    pub const REVOKE_MEMBERS: Self = Self { version: 3, name: "revoking members" };
    /// The command that records the time of the last backup.
    pub const RECORD_BACKUP: Self = Self { version: 3, name: "recording backups" };
    /// Moving a shard away from a node that cannot reach its source or target.
    pub const ISOLATION_FAILOVER: Self =
        Self { version: 3, name: "failing over from an isolated node" };
    /// The drill that isolates a node.
    pub const ISOLATE_DRILL: Self = Self { version: 3, name: "the `isolate-node` drill" };
    /// The command that stores what resuming a failed task accepts.
    pub const ACKNOWLEDGEMENTS: Self = Self { version: 3, name: "storing acknowledgements" };
    /// The command that requests a repair or dismisses warnings, and `snapshot.onDrift`.
    pub const REPAIRS: Self = Self { version: 3, name: "repairing tables" };
    /// The key `schemaChanges` of a CDC task.
    pub const SCHEMA_CHANGES: Self = Self { version: 3, name: "`schemaChanges`" };
    /// The `warning` condition of an alert rule.
    pub const WARNING_ALERTS: Self = Self { version: 3, name: "alerting on warnings" };
    /// The work orders of cutover and failback that read offset maps and report findings.
    pub const OFFSET_MAPS: Self = Self { version: 3, name: "translating offsets for a cutover" };
    /// The keys with which a task replaces Debezium or MirrorMaker 2, listed in
    /// docs/guides/upgrades.md.
    pub const MIGRATION: Self = Self { version: 3, name: "the keys that `tidewire import` writes" };
    /// Logins with tokens or Kerberos, and the passwords of Java key stores.
    pub const LOGINS: Self =
        Self { version: 3, name: "OAuth, AWS IAM, Kerberos or a Java key store" };
    /// The key `dataPath` of a task.
    pub const DATA_PATH: Self = Self { version: 3, name: "`dataPath`" };
    /// The value `auto` of `replicationFactor`. Until the cluster has this version, the leader
    /// stores 3 in its place.
    pub const AUTO_REPLICAS: Self = Self { version: 3, name: "`replicationFactor: auto`" };
    /// The command that replicates the warnings and topics of a task's tables.
    pub const TABLE_SUMMARIES: Self = Self { version: 4, name: "replicating table summaries" };
    /// The work orders that recover a task and release its slot, and `source.onSlotLoss`.
    pub const RECOVERY: Self = Self { version: 4, name: "recovering from a lost slot" };
    /// The value `fetch` of `source.unchangedValues`.
    pub const UNCHANGED_VALUES: Self = Self { version: 4, name: "`source.unchangedValues`" };
    /// Reading a backlog by SQL, and the key that turns it off.
    pub const CATCH_UP: Self = Self { version: 4, name: "`source.catchUp`" };
    /// The keys `fromOffset`, `keyColumns`, `keepNull` and `binaryPayload`, which `tidewire import`
    /// writes.
    pub const SWITCH_KEYS: Self =
        Self { version: 4, name: "`fromOffset`, `keyColumns`, `keepNull` or `binaryPayload`" };
    /// The work order that compares a rehearsal's records with those of the tool that it is to
    /// replace.
    pub const COMPARE: Self = Self { version: 4, name: "`tidewire task compare`" };
    /// The key `schemas` of a copy task.
    pub const SCHEMAS: Self = Self { version: 4, name: "`schemas`" };
    /// The work order that translates given offsets.
    pub const TRANSLATE: Self = Self { version: 4, name: "`tidewire task translate`" };
    /// The keys that `tidewire init` writes, listed in docs/guides/upgrades.md.
    pub const INIT_KEYS: Self = Self { version: 5, name: "the keys that `tidewire init` writes" };
    /// The command that renames a task.
    pub const RENAME: Self = Self { version: 5, name: "`tidewire task rename`" };
    /// The work order that counts the changes in a slot.
    pub const BACKLOG: Self = Self { version: 5, name: "counting a backlog" };
    /// The work order that writes definitions for consumers.
    pub const CONSUMER: Self = Self { version: 5, name: "`tidewire task consumer`" };
    /// The key `snapshot.deleteForeignRows` of a CDC task.
    pub const FOREIGN_ROWS: Self = Self { version: 5, name: "`snapshot.deleteForeignRows`" };
    /// The key `snapshot.parallelism` of a CDC task.
    pub const PARALLELISM: Self = Self { version: 5, name: "`snapshot.parallelism`" };
    /// The value `standby` of `source.readFrom`.
    pub const READ_FROM: Self = Self { version: 5, name: "`source.readFrom`" };
    /// The key `escapeNames` of a CDC task's rule.
    pub const ESCAPE_NAMES: Self = Self { version: 6, name: "`escapeNames`" };
    /// The key `format.oracleTypes` of a CDC task.
    pub const ORACLE_TYPES: Self = Self { version: 6, name: "`format.oracleTypes`" };
    /// Moving a shard to a node that is at capacity only if its shards without partitions are
    /// counted.
    pub const EMPTY_SHARDS: Self = Self { version: 6, name: "moves that ignore empty shards" };
    /// The `problem` condition of an alert rule.
    pub const PROBLEM_ALERTS: Self = Self { version: 6, name: "alerting on problems" };
    /// The key `snapshot.verifyInterval` of a CDC task.
    pub const VERIFY_INTERVAL: Self = Self { version: 6, name: "`snapshot.verifyInterval`" };
    /// The command that dismisses the records which a copy could not write.
    pub const DISMISS_RECORDS: Self =
        Self { version: 6, name: "`tidewire task dismiss` for a copy" };
    /// Setting `publish_generated_columns` on the managed publications of an earlier release.
    pub const GENERATED_COLUMNS: Self = Self { version: 7, name: "publishing generated columns" };
    /// The commands that store the verdicts of a copy, its scheduled comparisons, and their key.
    pub const COPY_VERDICTS: Self = Self { version: 7, name: "`verifyInterval` of a copy" };
    /// The work order that reads a copy's consumer groups in both clusters.
    pub const COPY_GROUPS: Self = Self { version: 7, name: "`tidewire task groups`" };
    /// Storing the position of a shard with many tables or partitions in several records.
    pub const SPLIT_POSITIONS: Self = Self { version: 7, name: "storing positions in parts" };
    /// The command that records the cutover of a whole copy.
    pub const RECORD_CUTOVER: Self = Self { version: 7, name: "recording a complete cutover" };
    /// The command that binds a request ID to the content of its request.
    pub const REQUEST_DIGESTS: Self = Self { version: 8, name: "refusing a reused request ID" };
    /// The value `server` of `source.filterOn`.
    pub const FILTER_ON: Self = Self { version: 8, name: "`source.filterOn`" };
    /// Removing the verdict on a cut-over topic with the command that resumes the topic.
    pub const REOPENED_VERDICTS: Self =
        Self { version: 8, name: "ending the verdict on a resumed topic" };
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl TaskSpec {
    /// Returns the newest feature that the spec uses, not counting connections that it only names.
    #[must_use]
    pub fn newest_feature(&self) -> Option<Feature> {
        // Each key yields the feature that it needs, or `None`. `None` is less than any feature, so
        // `max` selects the newest.
        let source = match self {
            Self::PostgresToKafka(task) => {
                let repairs = (!task.snapshot.on_drift.is_default()).then_some(Feature::REPAIRS);
                let announces = task.schema_changes.as_ref().map(|_| Feature::SCHEMA_CHANGES);
                let recovers = !task.source.on_slot_loss.is_default();
                let escapes = task.objects.iter().any(|rule| rule.escape_names);
                let fetches = !task.source.unchanged_values.is_default();
                (!task.snapshot.is_default())
                    .then_some(Feature::SNAPSHOTS)
                    .max(repairs)
                    .max(announces)
                    .max(escapes.then_some(Feature::ESCAPE_NAMES))
                    .max(recovers.then_some(Feature::RECOVERY))
                    .max(fetches.then_some(Feature::UNCHANGED_VALUES))
                    .max((!task.source.catch_up.is_default()).then_some(Feature::CATCH_UP))
                    .max(newest_postgres_login_feature(
                        task.source.password_token.is_some(),
                        &task.source.tls,
                    ))
                    .max(uses_migration_keys(task).then_some(Feature::MIGRATION))
                    .max(uses_switch_keys(task).then_some(Feature::SWITCH_KEYS))
                    .max(uses_init_keys(task).then_some(Feature::INIT_KEYS))
                    .max(task.snapshot.delete_foreign_rows.then_some(Feature::FOREIGN_ROWS))
                    .max(task.snapshot.parallelism.map(|_| Feature::PARALLELISM))
                    .max((!task.source.read_from.is_default()).then_some(Feature::READ_FROM))
                    .max((!task.source.filter_on.is_default()).then_some(Feature::FILTER_ON))
                    .max(task.format.oracle_types.then_some(Feature::ORACLE_TYPES))
                    .max(task.snapshot.verify_interval.map(|_| Feature::VERIFY_INTERVAL))
            }
            Self::KafkaToKafka(task) => {
                let patterns =
                    task.topics.iter().flat_map(|rule| rule.topics.iter().chain(&rule.exclude));
                let has_options = !task.new_topics.is_default()
                    || !task.on_bad_record.is_default()
                    || patterns.clone().any(NamePattern::is_regex);
                let is_extended = patterns.clone().any(
                    |pattern| matches!(pattern, NamePattern::Regex(regex) if regex.is_extended()),
                );
                let has_interval = !KafkaTask::is_default_verify_interval(&task.verify_interval);
                newest_kafka_login_feature(&task.source.security)
                    .max(has_options.then_some(Feature::COPY_OPTIONS))
                    .max(is_extended.then_some(Feature::MIGRATION))
                    .max(task.schemas.as_ref().map(|_| Feature::SCHEMAS))
                    .max(has_interval.then_some(Feature::COPY_VERDICTS))
            }
        };

        let selects_health = self.alerts().iter().any(|rule| !rule.when.health.is_empty());
        let warns = self.alerts().iter().any(|rule| rule.when.warning);
        let watches_problems = self.alerts().iter().any(|rule| rule.when.problem);
        let alerts = selects_health
            .then_some(Feature::HEALTH_ALERTS)
            .max(warns.then_some(Feature::WARNING_ALERTS))
            .max(watches_problems.then_some(Feature::PROBLEM_ALERTS));

        let data_path = (!self.data_path().is_default()).then_some(Feature::DATA_PATH);
        source.max(newest_kafka_login_feature(&self.target().security)).max(alerts).max(data_path)
    }
}

impl Connection {
    /// Returns the newest feature that the connection uses.
    #[must_use]
    pub fn newest_feature(&self) -> Option<Feature> {
        match &self.endpoint {
            Endpoint::Postgres(to) => {
                newest_postgres_login_feature(to.password_token.is_some(), &to.tls)
            }
            Endpoint::Kafka(kafka) => newest_kafka_login_feature(&kafka.security),
        }
    }
}

/// Whether the task needs [`Feature::MIGRATION`].
fn uses_migration_keys(task: &PostgresTask) -> bool {
    task.format.debezium != task.format.debezium.basic()
        || task.partitioned_tables != PartitionedTables::Auto
        || !task.already_delivered.is_empty()
        || task.target.create_topics.as_ref().is_some_and(creation_uses_migration_keys)
        || task.objects.iter().any(rule_uses_migration_keys)
}

fn creation_uses_migration_keys(creation: &CreateTopics) -> bool {
    // A negative count is `CreateTopics::BROKER_DEFAULT`.
    creation.partitions < 0 || creation.replication_factor < 0 || !creation.configs.is_empty()
}

fn rule_uses_migration_keys(rule: &ObjectRule) -> bool {
    let columns = &rule.columns;
    rule.patterns.iter().chain(&rule.exclude).any(|pattern| pattern.table.is_regex())
        || rule.outbox.is_some()
        || !(rule.masks.is_empty()
            && rule.topic_rewrites.is_empty()
            && columns.include_matching.is_empty()
            && columns.exclude_matching.is_empty())
}

/// Whether the task needs [`Feature::SWITCH_KEYS`].
fn uses_switch_keys(task: &PostgresTask) -> bool {
    task.already_delivered.iter().any(|delivered| delivered.from_offset.is_some())
        || !task.format.debezium.key_columns.is_empty()
        || task.objects.iter().any(rule_uses_switch_keys)
}

fn rule_uses_switch_keys(rule: &ObjectRule) -> bool {
    rule.masks.iter().any(|mask| mask.keep_null)
        || rule.outbox.as_ref().is_some_and(|outbox| outbox.binary_payload)
}

/// Whether the task needs [`Feature::INIT_KEYS`].
fn uses_init_keys(task: &PostgresTask) -> bool {
    !task.unpublishable_tables.is_default()
        || task.source.hypertables
        || task.target.create_topics.as_ref().is_some_and(creation_uses_init_keys)
        || task.snapshot.max_repair_rows.is_some()
        || !task.snapshot.method.is_default()
        || task.format.debezium.extension_types
        || !task.format.debezium.lsn.is_default()
}

fn creation_uses_init_keys(creation: &CreateTopics) -> bool {
    creation.compact_after.is_some() || creation.raise_size_limit
}

fn newest_kafka_login_feature(security: &KafkaSecurity) -> Option<Feature> {
    let is_new_login = matches!(security.sasl, Some(Sasl::Token(_) | Sasl::Kerberos(_)))
        || security.ca_password.is_some()
        || security.key_password.is_some();
    is_new_login
        .then_some(Feature::LOGINS)
        .max(security.skip_hostname_verification.then_some(Feature::SKIP_HOSTNAME_VERIFICATION))
}

fn newest_postgres_login_feature(uses_tokens: bool, tls: &Tls) -> Option<Feature> {
    (uses_tokens || tls.ca_password.is_some() || tls.key_password.is_some())
        .then_some(Feature::LOGINS)
}
