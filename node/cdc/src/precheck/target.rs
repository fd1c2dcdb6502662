//! Prechecks for the Kafka target of a CDC task: topics, ACLs, topic settings and transactions.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::acl_command::{AclResource, grant_command};
use tidewire_delivery::facts::{KafkaRelease, OtherTask, TargetPrecheck, TopicFacts};
use tidewire_delivery::precheck::auth::connection;
use tidewire_delivery::precheck::exactly_once::{ExactlyOnceFacts, NO_TRANSACTIONS, check_release};
use tidewire_delivery::precheck::topics::{SettingProblem, alter_config, topics_command};
use tidewire_delivery::precheck::{PrecheckFinding, combined, lines, listed, network};
use tidewire_shared::documents::spec::{
    BadRecord, Delivery, OnDrift, OnSlotLoss, PostgresTask, RecordKey, SnapshotMethod,
    SnapshotMode, UnchangedValues,
};
use tidewire_shared::status::precheck::CheckItem;
use tidewire_shared::{ByteSize, Fault, FaultKind, Remedy, TopicId, counted};

use super::tables::{debezium_key, key};
use super::topics;
use crate::tables::objects::{ListedTable, ResolvedTable};
use crate::tables::table_rules::TaskTables;
use crate::topic_settings::{compactable_topics, compacts_topics, raises_size_limits};
use crate::values::facts::{SourcePrecheck, TableFacts};
use crate::values::identifier::qualified;

/// Input to the target precheck.
#[derive(Clone, Copy, Debug)]
pub struct TargetInput<'a> {
    /// The task.
    pub spec: &'a PostgresTask,
    /// The selected tables and their topics.
    pub tables: &'a [ResolvedTable],
    /// The positions topic's ID, if the task has stored positions.
    pub positions_in: Option<TopicId>,
    /// The other tasks of the cluster.
    pub other_tasks: &'a [OtherTask],
    /// Facts about the source, if they could be collected.
    pub source: Option<&'a SourcePrecheck>,
    /// Facts about the target.
    pub observed: &'a TargetPrecheck,
    /// The names of the target's topics if a new task [needs them](super::needs_all_topics), and
    /// otherwise none.
    pub all_topics: Result<&'a [String], &'a Fault>,
}

/// Checks the target and returns the items in a fixed order. Stops after `target_connect` if the
/// connection failed, and after `target_auth` if authentication failed.
#[must_use]
pub fn check_target(input: &TargetInput<'_>) -> Vec<CheckItem> {
    let TargetInput { spec, observed, .. } = *input;
    let brokers = observed.brokers.as_ref().map(|count| *count as usize);
    let mut items = connection("target", brokers, &spec.target.security);
    let Ok(brokers) = observed.brokers else { return items };
    items.extend([
        version(spec, observed).item("target_version"),
        exist(input).item("topics_exist"),
        write_access(spec, observed).item("topic_rights"),
        topics::partitions(spec, observed).item("topic_partitions"),
        policy(input, brokers).item("topic_policy"),
        topics::collision(input).item("topic_collision"),
        transactions(input).item("target_transactions"),
    ]);
    let rate_limit = spec.limits.bytes_per_second;
    items.extend(
        observed.cluster.link.map(|link| network::check(link, rate_limit).item("target_network")),
    );
    items
}

/// Evaluates an attempt to reach the task's schema registry.
#[must_use]
pub fn check_schema_registry(attempt: &Result<(), Fault>) -> CheckItem {
    let finding = match attempt {
        Ok(()) => PrecheckFinding::pass("the registry answers"),
        Err(fault) => PrecheckFinding::fail(
            fault.to_string(),
            "Avro records need schema IDs",
            fault.remedy.clone(),
        ),
    };
    finding.item("schema_registry")
}

fn transactions(input: &TargetInput<'_>) -> PrecheckFinding {
    if input.spec.delivery == Delivery::AtLeastOnce {
        return PrecheckFinding::pass(NO_TRANSACTIONS);
    }
    let observed = input.observed;
    if let Some(finding) =
        check_release(observed.release, &settings_without_transactions(input.spec))
    {
        return finding;
    }

    ExactlyOnceFacts {
        brokers: &input.spec.target.brokers,
        release: observed.release,
        transactions: &observed.transactions,
        positions_topic: &observed.positions_topic,
        positions_in: input.positions_in,
    }
    .check()
}

/// Returns the changes without which the document would be invalid under `at_least_once`.
fn settings_without_transactions(spec: &PostgresTask) -> Vec<&'static str> {
    let settings = [
        (spec.snapshot.mode != SnapshotMode::Never, "snapshot.mode: never"),
        (!spec.snapshot.on_drift.is_default(), "snapshot.onDrift: warn"),
        (!spec.source.unchanged_values.is_default(), "source.unchangedValues: placeholder"),
        (!spec.source.on_slot_loss.is_default(), "source.onSlotLoss: stop"),
        (!spec.data_path.is_default(), "dataPath: auto"),
        (spec.atomic, "atomic: false"),
    ];
    settings.into_iter().filter_map(|(is_needed, setting)| is_needed.then_some(setting)).collect()
}

/// Infers the broker version from features, since brokers do not report it. Topic IDs imply 2.8 or
/// later.
fn version(spec: &PostgresTask, observed: &TargetPrecheck) -> PrecheckFinding {
    let of_topics = observed.existing_topics();
    let of_positions = observed.positions_topic.as_ref().ok().and_then(Option::as_ref);
    let ids: Vec<_> = of_topics.chain(of_positions).map(|topic| topic.id).collect();
    if ids.is_empty() && observed.release.is_none() {
        return PrecheckFinding::pass("unknown: no topic exists yet");
    }
    if ids.iter().any(|id| id.is_known()) || observed.release == Some(KafkaRelease::V2_8) {
        return PrecheckFinding::pass("2.8 or later");
    }

    let is_before_0_11 = are_before_0_11(observed);
    let needs_headers =
        spec.format.identity_headers || matches!(spec.on_bad_record, BadRecord::DeadLetter(_));
    if is_before_0_11 && needs_headers {
        return PrecheckFinding::fail(
            "older than 0.11",
            "these brokers do not support record headers",
            "set format.headers: none and onBadRecord: stop, or upgrade the brokers",
        );
    }
    if is_before_0_11 && spec.delivery == Delivery::AtLeastOnce {
        return PrecheckFinding::warn(
            "older than 0.11",
            "these brokers do not support idempotent producers: any lost connection can \
             duplicate records",
            "upgrade the brokers to 2.8 or later",
        );
    }

    PrecheckFinding::warn(
        "older than 2.8: topics have no ids",
        "a recreated topic cannot be detected",
        "upgrade the brokers to 2.8 or later",
    )
}

fn are_before_0_11(observed: &TargetPrecheck) -> bool {
    let mut topics = observed.existing_topics();
    observed.release == Some(KafkaRelease::V0_10) || topics.any(TopicFacts::is_on_legacy_brokers)
}

/// Returns the tables' topics and those for dead letters and schema changes.
fn required_topics<'a>(input: &TargetInput<'a>) -> BTreeSet<&'a str> {
    input
        .tables
        .iter()
        .filter(|table| table.has_topic())
        .map(|table| table.topic.as_str())
        .chain(input.spec.auxiliary_topics())
        .collect()
}

/// Checks that each required topic exists, or that the task can create it.
fn exist(input: &TargetInput<'_>) -> PrecheckFinding {
    let TargetInput { spec, observed, .. } = *input;
    let by_name: BTreeMap<_, _> =
        observed.topics.iter().map(|(topic, result)| (topic.as_str(), result)).collect();
    let mut failures = Vec::new();
    let mut remedies = Vec::new();
    let required_topics = required_topics(input);
    for name in &required_topics {
        match by_name.get(name) {
            Some(Ok(Some(_))) => {}
            Some(Err(fault)) => {
                failures.push(format!("{name}: {}", fault.message));
                remedies.push(fault.remedy.clone());
            }
            Some(Ok(None)) | None if spec.target.create_topics.is_some() => {}
            Some(Ok(None)) | None => {
                failures.push(format!("{name} does not exist"));
                let create =
                    topics_command(&spec.target.brokers, &format!("--create --topic {name}"));
                remedies.push(Remedy::run("create the topic", create));
            }
        }
    }
    let absent = |name: &&&str| !matches!(by_name.get(**name), Some(Ok(Some(_))));
    if let (Some(options), Ok(brokers), Some(first)) =
        (&spec.target.create_topics, &observed.brokers, required_topics.iter().find(absent))
        && i64::from(options.replication_factor) > i64::from(*brokers)
    {
        return PrecheckFinding::fail(
            format!("{first} would be created with {} replicas", options.replication_factor),
            format!("the replication factor exceeds the number of brokers ({brokers})"),
            format!("set target.createTopics.replicationFactor: {brokers}"),
        );
    }
    if failures.is_empty() {
        let to_create = required_topics.iter().filter(absent).count();
        return PrecheckFinding::pass(match to_create {
            0 => counted(required_topics.len(), "topic"),
            to_create => {
                format!(
                    "{to_create} of {} will be created",
                    counted(required_topics.len(), "topic")
                )
            }
        });
    }

    if let BadRecord::DeadLetter(topic) = &spec.on_bad_record
        && matches!(by_name.get(topic.as_str()), Some(Err(_)))
    {
        remedies.push(
            format!("{topic} is for dead letters, and onBadRecord can name another topic").into(),
        );
    }
    let failure = |message| PrecheckFinding::fail(lines(&failures), message, combined(&remedies));
    match spec.target.create_topics {
        Some(_) => failure("the task cannot describe these topics"),
        None => {
            failure("the task does not create topics unless target.createTopics.enabled is true")
                .fixed_by("target.createTopics.enabled", true)
        }
    }
}

fn write_access(spec: &PostgresTask, observed: &TargetPrecheck) -> PrecheckFinding {
    let refused: Vec<_> = observed
        .writable
        .iter()
        .filter_map(|(topic, access)| access.as_ref().err().map(|fault| (topic, fault)))
        // `topics_exist` already reports missing topics.
        .filter(|(_, fault)| fault.kind != FaultKind::TargetState)
        .collect();
    let Some((topic, first)) = refused.first() else {
        return read_access(spec, observed);
    };
    let found: Vec<_> =
        refused.iter().map(|(topic, fault)| format!("{topic}: {}", fault.message)).collect();
    let remedy = if first.remedy.is_empty() {
        let brokers = spec.target.brokers.join(",");
        let principal = spec.target.security.principal();
        let options = AclResource::Topic.options(&[topic]);
        let command = grant_command(&brokers, principal.as_deref(), &["Write"], &options);
        Remedy::run("let the task's user write to the topic", command)
    } else {
        first.remedy.clone()
    };
    PrecheckFinding::fail(
        lines(&found),
        "the task is not authorized to write to these topics",
        remedy,
    )
}

/// Warns about missing Read ACLs, as the result of `topic_rights` once no topic is known to be
/// unwritable. The check does not fail, because a task delivers its changes without Read.
fn read_access(spec: &PostgresTask, observed: &TargetPrecheck) -> PrecheckFinding {
    let reads = spec.snapshot.on_drift == OnDrift::Repair
        || spec.snapshot.method == SnapshotMethod::Auto
        || spec.source.unchanged_values == UnchangedValues::Fetch
        || spec.source.on_slot_loss == OnSlotLoss::Repair
        || spec.snapshot.verify_interval.is_some();
    let (topics, remedies): (Vec<_>, Vec<_>) = observed
        .unreadable
        .iter()
        .filter(|(topic, _)| reads && spec.auxiliary_topics().all(|other| other != topic))
        .cloned()
        .unzip();
    if !topics.is_empty() {
        return PrecheckFinding::warn(
            format!("no Read ACL on {}", listed(&topics, ", ")),
            "the comparisons, repairs or deletes after a truncate that this document asks for would fail",
            combined(&remedies),
        );
    }

    PrecheckFinding::pass(if observed.writable.iter().all(|(_, access)| access.is_ok()) {
        "all topics are writable"
    } else if reads {
        "unknown for topics that do not exist yet; the task needs Write and Read on them"
    } else {
        "unknown for topics that do not exist yet; verified on the first write"
    })
}

fn policy(input: &TargetInput<'_>, brokers: u32) -> PrecheckFinding {
    let topics = input.observed.existing_topics();
    let unreported: BTreeSet<_> =
        topics.clone().flat_map(TopicFacts::unreported_settings).collect();
    let compactable = meant_to_be_compacted(input);
    let problems: Vec<_> =
        topics.flat_map(|topic| topic_problems(input, topic, brokers, &compactable)).collect();
    if problems.is_empty() && !unreported.is_empty() {
        let names = unreported.into_iter().collect::<Vec<_>>().join(", ");
        return PrecheckFinding::pass(format!(
            "no conflict found; the brokers do not report {names}"
        ));
    }
    if problems.is_empty() {
        return PrecheckFinding::pass("no conflicting topic settings");
    }
    let warning = "acknowledged records may be lost in a broker failure or removed by compaction";
    SettingProblem::finding(problems, "records would be refused or removed", warning)
}

/// Returns the topics that the task would create as compacted ones.
fn meant_to_be_compacted(input: &TargetInput<'_>) -> BTreeSet<String> {
    let spec = input.spec;
    if !compacts_topics(spec) {
        return BTreeSet::new();
    }
    let Some(source) = input.source else { return BTreeSet::new() };
    let listed = source.tables.iter().map(|table| ListedTable {
        name: table.name.clone(),
        oid: table.oid,
        ancestors: Vec::new(),
        is_partitioned: false,
    });
    let keys = source.tables.iter().map(|table| (table.name.clone(), table.into())).collect();
    let listed: Vec<_> = listed.collect();
    match TaskTables::resolve(&spec.objects, &spec.source.database, &listed) {
        Ok(tables) => compactable_topics(spec, &tables, &keys),
        // `tables_exist` reports rules that cannot be resolved.
        Err(_) => BTreeSet::new(),
    }
}

/// Why a topic may receive records without a key, which a compacted topic rejects.
struct Keyless {
    reason: String,
    /// `false` if only a TRUNCATE or a dead letter would produce a record without a key.
    is_certain: bool,
    remedy: &'static str,
}

/// Returns the first reason why `topic` may get a record without a key. The dead-letter topic can
/// get the rows of every table, but only if one is rejected.
fn keyless(input: &TargetInput<'_>, topic: &str) -> Option<Keyless> {
    let spec = input.spec;
    if spec.format.key == RecordKey::None {
        let reason = "format.key is none".to_owned();
        return Some(Keyless { reason, is_certain: true, remedy: "set format.key: json" });
    }

    let is_dead_letter_topic =
        matches!(&spec.on_bad_record, BadRecord::DeadLetter(dead_letter) if dead_letter == topic);
    let mut tables =
        input.tables.iter().filter(|table| is_dead_letter_topic || table.topic == topic);
    let facts = input.source.map_or(&[][..], |observed| &observed.tables);

    tables.find_map(|table| {
        let truncates = spec.objects.get(table.rule).is_some_and(|rule| rule.operations.truncate);
        let name = qualified(&table.name);
        if facts.iter().any(|facts| facts.name == table.name && !has_record_key(spec, facts)) {
            let reason = format!("{name} has no key");
            let remedy = "give the table a primary key";
            return Some(Keyless { reason, is_certain: !is_dead_letter_topic, remedy });
        }
        // A rejected TRUNCATE stops the task, because it has no row to put in a dead letter.
        (truncates && table.topic == topic).then(|| Keyless {
            reason: format!("a TRUNCATE of {name} has no key"),
            is_certain: false,
            remedy: "remove truncate from the table's operations",
        })
    })
}

fn has_record_key(spec: &PostgresTask, table: &TableFacts) -> bool {
    !key(table).is_empty() || debezium_key(spec, table).is_ok_and(|key| !key.is_empty())
}

/// The default message size limit before Kafka 0.11, whose brokers do not report it.
const OLD_MESSAGE_BYTES: u64 = 1_000_012;

fn topic_problems(
    input: &TargetInput<'_>,
    topic: &TopicFacts,
    brokers: u32,
    compactable: &BTreeSet<String>,
) -> Vec<SettingProblem> {
    let spec = input.spec;
    let name = &topic.name;
    let set = |setting: &str| alter_config(&spec.target.brokers, name, setting);
    let mut problems = Vec::new();

    if topic.is_compacted() && !compactable.contains(name) {
        problems.extend(compaction_problem(input, topic, set("cleanup.policy=delete")));
    }

    let largest = spec.limits.record_bytes.0;
    if topic.is_on_legacy_brokers() && largest > OLD_MESSAGE_BYTES {
        problems.push(SettingProblem::warn(
            format!(
                "{name}: the brokers do not report max.message.bytes (default \
                 {OLD_MESSAGE_BYTES}); limits.recordBytes is {largest}"
            ),
            format!(
                "set limits.recordBytes: {}, unless the brokers accept larger records",
                ByteSize(OLD_MESSAGE_BYTES)
            ),
        ));
    }

    if topic.max_message_bytes < largest && !raises_size_limits(spec) {
        // A task that replaces Debezium gets only a warning, because Debezium would have failed on
        // the same record.
        let problem = if spec.replaces_debezium() {
            SettingProblem::warn
        } else {
            SettingProblem::overridable
        };
        problems.push(problem(
            format!(
                "{name} accepts up to {} bytes (max.message.bytes), but limits.recordBytes is \
                 {largest}",
                topic.max_message_bytes
            ),
            set(&format!("max.message.bytes={}", spec.limits.message_bytes())),
        ));
    }

    if topic.min_insync_replicas > topic.replication_factor {
        problems.push(SettingProblem::fail(
            format!(
                "{name} has min.insync.replicas {} but replication factor {}",
                topic.min_insync_replicas, topic.replication_factor
            ),
            set(&format!("min.insync.replicas={}", topic.replication_factor)),
        ));
    } else if brokers >= 3 && topic.min_insync_replicas == 1 {
        problems.push(SettingProblem::warn(
            format!(
                "{name} can acknowledge writes stored on only one replica (min.insync.replicas 1)"
            ),
            set("min.insync.replicas=2"),
        ));
    }

    if topic.unclean_elections && topic.replication_factor > 1 {
        problems.push(SettingProblem::warn(
            format!(
                "{name} allows an out-of-sync replica to become leader \
                 (unclean.leader.election.enable)"
            ),
            set("unclean.leader.election.enable=false"),
        ));
    }
    problems
}

/// Returns the problem of a compacted topic that is not meant to be compacted. The remedy
/// `end_compaction` is not offered to a task that replaces Debezium, whose consumers already rely
/// on the compaction.
fn compaction_problem(
    input: &TargetInput<'_>,
    topic: &TopicFacts,
    end_compaction: Remedy,
) -> Option<SettingProblem> {
    let what = format!("{} is compacted (cleanup.policy {})", topic.name, topic.cleanup_policy);
    let is_takeover = input.spec.replaces_debezium();
    let Some(Keyless { reason, is_certain, remedy }) = keyless(input, &topic.name) else {
        // Records are changes, so the latest one for a key may not be enough to reconstruct the
        // row.
        let what = format!("{what}, so earlier changes of a key are removed");
        return (!is_takeover).then(|| SettingProblem::warn(what, end_compaction));
    };
    let what = format!("{what} and refuses records without a key: {reason}");
    // Dead letters keep one table without a key from stopping the others.
    let has_dead_letters =
        compacts_topics(input.spec) && input.spec.on_bad_record != BadRecord::Stop;
    if is_takeover {
        return Some(SettingProblem::warn(what, remedy));
    }

    let remedy = Remedy::from(remedy).or(end_compaction);
    Some(if !is_certain {
        SettingProblem::overridable(what, remedy)
    } else if has_dead_letters && input.spec.format.key != RecordKey::None {
        SettingProblem::warn(what, remedy)
    } else {
        SettingProblem::fail(what, remedy)
    })
}
