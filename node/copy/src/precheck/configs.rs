//! Detects target topic settings that would reject, alter or remove copied records.

use std::collections::BTreeSet;

use tidewire_delivery::precheck::topics::{SettingProblem, alter_config};
use tidewire_shared::documents::spec::{KafkaTask, SyncConfigs};
use tidewire_shared::errors::remedy::RemedyChoice;
use tidewire_shared::{Fault, FaultKind, Remedy, TopicProblem};

use super::{CopyContext, PrecheckFinding, count};
use crate::configs::{AFTER, BEFORE, DIFFERENCE, compacts};
use crate::facts::{AclOperation, CopyTopicFacts, TopicSetting, TopicSettings};
use crate::retention::{RETENTION, RetentionShortfall, shortfalls};
use crate::{CopiedTopic, is_synced_config, may_relax, new_topic_configs, replication_factor};

/// Kafka's default retention: records are deleted after one week.
const DEFAULT_RETENTION_MS: &str = "604800000";

/// Checks that existing and planned target topics preserve the copied records.
pub(super) fn check(context: &CopyContext<'_>) -> PrecheckFinding {
    let mut problems: Vec<SettingProblem> = context
        .pairs()
        .flat_map(|(copied, original, copy)| check_existing(context, copied, original, copy))
        .collect();
    for (copied, original) in context.missing() {
        problems.extend(
            original.into_iter().flat_map(|original| check_planned(context, copied, original)),
        );
    }
    problems.extend(unknown_exclusions(context));
    if problems.is_empty() {
        let found = count(
            context.copies.len(),
            "target topic preserves records",
            "target topics preserve records",
        );
        return PrecheckFinding::pass(format!("{found}; {NOT_PRESERVED}"));
    }
    // List failures first, because long lists are truncated.
    problems.sort_by_key(|problem| !problem.fails);
    SettingProblem::finding(problems, FAILS, DIFFER)
}

/// Repeats the checks that concern records for a topic of a running task. Settings can change, and
/// topics can appear, after the precheck.
#[must_use]
pub fn setting_warnings(
    task: &KafkaTask,
    copied: &CopiedTopic,
    target_partitions: Option<u32>,
    source: Result<TopicSettings, Fault>,
    target: Result<TopicSettings, Fault>,
) -> Vec<TopicProblem> {
    let [original, copy] = [source, target].map(CopyTopicFacts::with_settings);

    let mut problems = record_problems(task, &copied.target, Some(&original), &copy);
    if let Some(target_partitions) =
        target_partitions.filter(|partitions| *partitions > copied.source.partitions)
    {
        problems.push(SettingProblem::warn(
            format!(
                "has {target_partitions} partitions but the source has {}: producers that move to \
                 it will assign keys to other partitions",
                copied.source.partitions
            ),
            "recreate the target topic with as many partitions as its source, and rewind the topic",
        ));
    }
    problems.into_iter().map(|problem| topic_warning(&copied.source.name, problem)).collect()
}

fn topic_warning(source_topic: &str, problem: SettingProblem) -> TopicProblem {
    let object = format!("copy of topic {source_topic}");
    let fault = Fault::new(FaultKind::TargetState, object, problem.what).remedy(problem.remedy);
    TopicProblem { topic: source_topic.to_owned(), partition: None, blocked: false, fault }
}

/// Differences between source and target that no setting can prevent.
const NOT_PRESERVED: &str = "offsets can differ, and timestamp 0 becomes the current time";

const DIFFER: &str = "the target topics would differ from their sources";

const FAILS: &str = "the target topics would reject or remove records";

const UNCLEAN: &str = "unclean.leader.election.enable";

/// Reports `syncConfigs.exclude` entries that match no setting of any topic.
fn unknown_exclusions(context: &CopyContext<'_>) -> Option<SettingProblem> {
    let clusters = [&context.facts.source, &context.facts.target];
    let topics = clusters.into_iter().flat_map(|end| end.topics.values().flatten().flatten());
    let known: BTreeSet<&String> =
        topics.flat_map(|topic| topic.settings.iter().flatten()).map(|(name, _)| name).collect();
    let always = SyncConfigs::default().exclude;
    let excluded = context.task.sync_configs.exclude.iter();
    let unknown: Vec<&str> = excluded
        // Kafka 4 has removed the `DIFFERENCE` setting, but MirrorMaker 2 excludes it by default.
        .filter(|name| !known.contains(name) && !always.contains(name) && *name != DIFFERENCE)
        .map(String::as_str)
        .collect();
    (!known.is_empty() && !unknown.is_empty()).then(|| {
        let describe = format!(
            "kafka-configs.sh --bootstrap-server {} --describe --all --entity-type topics \
             --entity-name {}",
            context.task.source.brokers.join(","),
            context.copies.first().map_or("TOPIC", |copied| &copied.source.name)
        );
        SettingProblem::warn(
            format!("syncConfigs.exclude contains unknown settings: {}", unknown.join(", ")),
            Remedy::run("use the setting names that the brokers list", describe),
        )
    })
}

/// Checks the settings of an existing target topic.
fn check_existing(
    context: &CopyContext<'_>,
    copied: &CopiedTopic,
    original: Option<&CopyTopicFacts>,
    copy: &CopyTopicFacts,
) -> Vec<SettingProblem> {
    let name = &copied.target;
    let mut problems: Vec<_> = record_problems(context.task, name, original, copy)
        .into_iter()
        .map(|problem| SettingProblem { what: format!("{name} {}", problem.what), ..problem })
        .collect();
    problems
        .extend(original.and_then(|original| longer_retention(context.task, name, original, copy)));
    let needed = copy.number("min.insync.replicas").unwrap_or(1);
    if needed > i64::from(copy.replicas) {
        problems.push(SettingProblem::fail(
            format!(
                "{name} has min.insync.replicas {needed} but replication factor {}",
                copy.replicas
            ),
            alter(context.task, name, &format!("min.insync.replicas={}", copy.replicas)),
        ));
    }
    if allows_unclean_election(copy)
        && copy.replicas > 1
        && !original.is_some_and(allows_unclean_election)
    {
        problems.push(SettingProblem::warn(
            format!("{name} allows an out-of-sync replica to become leader ({UNCLEAN})"),
            alter(context.task, name, &format!("{UNCLEAN}=false")),
        ));
    }
    problems
}

fn allows_unclean_election(topic: &CopyTopicFacts) -> bool {
    topic.setting(UNCLEAN).is_some_and(|setting| setting.value == "true")
}

/// Reports settings under which the target topic would reject, alter or remove records. Each
/// text lacks its subject, which is the target topic.
fn record_problems(
    task: &KafkaTask,
    name: &str,
    original: Option<&CopyTopicFacts>,
    copy: &CopyTopicFacts,
) -> Vec<SettingProblem> {
    let mut problems = Vec::new();
    if uses_log_append_time(copy) {
        problems.push(SettingProblem::warn(
            "has message.timestamp.type LogAppendTime: record timestamps are overwritten"
                .to_owned(),
            alter(task, name, "message.timestamp.type=CreateTime"),
        ));
    }
    let Some(original) = original else { return problems };
    if [original, copy].iter().any(|topic| topic.setting("cleanup.policy").is_none()) {
        problems.push(SettingProblem::warn(
            "may retain less than the source: the brokers do not report the settings of both topics"
                .to_owned(),
            "compare their cleanup.policy and retention yourself, or grant the task's user DescribeConfigs",
        ));
    }
    problems.extend(policy_problem(task, name, original, copy));
    problems.extend(retention_problems(task, name, original, copy));
    problems.extend(timestamp_problems(task, name, original, copy));
    problems
}

fn alter(task: &KafkaTask, topic: &str, setting: &str) -> Remedy {
    alter_config(&task.target.brokers, topic, setting)
}

/// Reports compaction that is enabled on only one of the two topics.
fn policy_problem(
    task: &KafkaTask,
    name: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Option<SettingProblem> {
    let source = original.setting("cleanup.policy")?;
    let target = copy.setting("cleanup.policy")?;
    if target.value == source.value || is_settled(task, "cleanup.policy", source) {
        return None;
    }

    let what = format!("has cleanup.policy {} but the source has {}", target.value, source.value);
    // kafka-configs.sh requires brackets around comma-separated values.
    let remedy = alter(task, name, &format!("cleanup.policy=[{}]", source.value));
    match (compacts(&source.value), compacts(&target.value)) {
        (false, true) => Some(SettingProblem::overridable(
            format!(
                "{what}: the target rejects records without a key and keeps only the latest \
                     record per key"
            ),
            remedy,
        )),
        (true, false) => Some(SettingProblem::warn(
            format!("{what}: the latest record for each key eventually expires"),
            remedy,
        )),
        _ => None,
    }
}

/// Reports each limit under which the target topic retains less than the source.
fn retention_problems(
    task: &KafkaTask,
    topic: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Vec<SettingProblem> {
    let (Ok(source), Ok(target)) = (&original.settings, &copy.settings) else { return Vec::new() };

    let mut problems = Vec::new();
    for RetentionShortfall { name, present, needed } in shortfalls(task, source, target) {
        if source.get(name).is_some_and(|setting| is_settled(task, name, setting)) {
            continue;
        }
        let what = if name == RETENTION {
            let [present, needed] = [present, needed].map(format_duration);
            format!("has shorter retention ({present}) than the source ({needed})")
        } else {
            format!("has {name} {present} but the source has {needed}")
        };
        problems.push(SettingProblem::warn(what, alter(task, topic, &format!("{name}={needed}"))));
    }
    problems
}

/// Reports a target topic that keeps records for longer than its source, unless the document sets
/// its retention. No record is lost by that, so it is no problem of a running task.
fn longer_retention(
    task: &KafkaTask,
    topic: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Option<SettingProblem> {
    let source = original.setting(RETENTION)?;
    let source_ms = original.number(RETENTION).filter(|ms| *ms >= 0 && deletes(original))?;
    let target_ms = copy.number(RETENTION).filter(|ms| *ms < 0 || *ms > source_ms)?;
    if is_settled(task, RETENTION, source) {
        return None;
    }

    let what = format!(
        "{topic} keeps records for longer ({}) than the source ({})",
        format_duration(target_ms),
        format_duration(source_ms)
    );
    let remedy = if source.is_override && task.sync_configs.enabled {
        "to copy each topic's own retention.ms, set syncConfigs.exclude to a list without it, such \
         as [message.timestamp.type]"
            .to_owned()
    } else {
        format!(
            "to give new topics the source's retention, set retention.ms: {source_ms} in \
             newTopics.configs. Change an existing topic yourself"
        )
    };
    Some(SettingProblem::warn(what, remedy))
}

/// Reports past or future timestamps that the source accepts but the target rejects. Since Kafka
/// 4.0, the default limit for future timestamps is one hour.
fn timestamp_problems(
    task: &KafkaTask,
    name: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Vec<SettingProblem> {
    if uses_log_append_time(copy) {
        return Vec::new();
    }

    // The task raises these limits itself when a record needs it.
    let fixed_limit = |setting| {
        let is_relaxable =
            may_relax(setting, &task.effective_sync()) && copy.allows(AclOperation::AlterConfigs);
        if is_relaxable { None } else { timestamp_limit(copy, setting) }
    };
    let mut problems = Vec::new();

    let ahead = timestamp_limit(original, AFTER);
    if let Some(target_ms) =
        fixed_limit(AFTER).filter(|target_ms| ahead.is_none_or(|source_ms| source_ms > *target_ms))
    {
        problems.push(SettingProblem::warn(
            format!(
                "refuses timestamps more than {} in the future, but the source accepts \
                 them: such a record blocks its partition",
                format_duration(target_ms)
            ),
            alter(task, name, &format!("{AFTER}={}", ahead.unwrap_or(i64::MAX))),
        ));
    }

    let retention_ms = original
        .number("retention.ms")
        .filter(|retention_ms| *retention_ms >= 0 && deletes(original));
    if let Some(target_ms) = fixed_limit(BEFORE)
        .filter(|target_ms| retention_ms.is_none_or(|retention_ms| retention_ms > *target_ms))
    {
        problems.push(SettingProblem::warn(
            format!(
                "refuses records older than {}, but source retention is {}: such a record \
                 blocks its partition",
                format_duration(target_ms),
                format_duration(retention_ms.unwrap_or(-1))
            ),
            alter(task, name, &format!("{BEFORE}={}", i64::MAX)),
        ));
    }

    problems
}

fn uses_log_append_time(topic: &CopyTopicFacts) -> bool {
    topic.setting("message.timestamp.type").is_some_and(|setting| setting.value == "LogAppendTime")
}

/// Returns the timestamp limit, if any. Before Kafka 3.6, one setting covers both past and future.
fn timestamp_limit(topic: &CopyTopicFacts, setting: &str) -> Option<i64> {
    let both = [DIFFERENCE, setting];
    both.iter().filter_map(|name| topic.number(name)).filter(|ms| *ms < i64::MAX).min()
}

fn deletes(topic: &CopyTopicFacts) -> bool {
    topic.setting("cleanup.policy").is_some_and(|setting| setting.value.contains("delete"))
}

/// Formats a duration in milliseconds. Negative means unlimited.
fn format_duration(ms: i64) -> String {
    match ms {
        ..0 => "unlimited".to_owned(),
        ms if ms % 86_400_000 == 0 => format!("{}d", ms / 86_400_000),
        ms if ms % 3_600_000 == 0 => format!("{}h", ms / 3_600_000),
        ms => format!("{}s", ms / 1_000),
    }
}

/// Whether a difference in this setting needs no warning, because the task synchronizes it or the
/// document chooses its value.
fn is_settled(task: &KafkaTask, name: &str, source: &TopicSetting) -> bool {
    let sync = &task.sync_configs;
    task.new_topics.configs.contains_key(name)
        || (sync.enabled && source.is_override && is_synced_config(name, sync))
}

/// Checks the settings of a target topic that will be created.
fn check_planned(
    context: &CopyContext<'_>,
    copied: &CopiedTopic,
    original: &CopyTopicFacts,
) -> Vec<SettingProblem> {
    let task = context.task;
    let name = &copied.target;
    let defaults = &context.facts.defaults;
    let given = original
        .settings
        .as_ref()
        .map(|settings| new_topic_configs(task, settings, defaults))
        .unwrap_or_default();
    let mut problems = Vec::new();

    let brokers = u32::try_from(context.target_brokers()).unwrap_or(u32::MAX);
    let replicas = replication_factor(task, &copied.source, brokers);
    let needed =
        given.get("min.insync.replicas").and_then(|value| value.parse().ok()).unwrap_or(1_u32);
    if needed > replicas {
        problems.push(SettingProblem::fail(
            format!("{name} would be created with min.insync.replicas {needed} but replication factor {replicas}"),
            "add min.insync.replicas to syncConfigs.exclude, or add brokers to the target",
        ));
    }

    // Overrides take precedence over the target brokers' defaults, and those over Kafka's.
    let mut predicted =
        TopicSettings::from([(RETENTION.to_owned(), predicted_setting(DEFAULT_RETENTION_MS))]);
    predicted.extend(defaults.clone());
    predicted.extend(given.iter().map(|(name, value)| (name.clone(), predicted_setting(value))));
    let predicted = CopyTopicFacts::with_settings(Ok(predicted));

    problems.extend(record_problems(task, name, Some(original), &predicted).into_iter().map(
        |problem| SettingProblem {
            what: format!("once it is created, {name} {}", problem.what),
            remedy: for_planned_topic(&problem.remedy),
            ..problem
        },
    ));
    problems.extend(longer_retention(task, name, original, &predicted));
    problems
}

fn predicted_setting(value: &str) -> TopicSetting {
    TopicSetting { value: value.to_owned(), is_override: false }
}

/// Adapts the remedy for an existing topic to one that will be created.
fn for_planned_topic(remedy: &Remedy) -> Remedy {
    let mut adapted = Remedy::from("set the value in newTopics.configs");
    for RemedyChoice { text, commands } in remedy.steps().into_iter().flat_map(|step| step.choices)
    {
        adapted = adapted.or(format!("as soon as the topic exists, {text}")).commands(commands);
    }
    adapted
}
