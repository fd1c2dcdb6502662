//! Detects target topic settings that would reject, alter or remove copied records.

use std::collections::BTreeSet;

use tidewire_shared::spec::SyncConfigs;

use super::{CopyContext, Finding, count};
use crate::copy::facts::{CopyTopicFacts, Setting};
use crate::copy::{CopiedTopic, is_synced_config};
use crate::precheck::topics::Problem;

/// Kafka's default retention: records are deleted after one week.
const DEFAULTS: [(&str, &str); 2] = [("cleanup.policy", "delete"), ("retention.ms", "604800000")];

/// Checks that existing and planned target topics preserve the copied records.
pub(super) fn check(context: &CopyContext<'_>) -> Finding {
    let mut problems: Vec<Problem> = context
        .pairs()
        .flat_map(|(copied, original, copy)| check_existing(context, copied, original, copy))
        .collect();
    for (copied, original) in context.missing() {
        problems.extend(original.into_iter().flat_map(|it| check_planned(context, copied, it)));
    }
    problems.extend(unknown(context));
    if problems.is_empty() {
        let reported = context
            .pairs()
            .all(|(_, _, copy)| copy.settings.as_ref().is_ok_and(|it| !it.is_empty()));
        let found = match reported {
            true => count(
                context.copies.len(),
                "target topic preserves records",
                "target topics preserve records",
            ),
            false => "the brokers do not report topic settings".to_owned(),
        };
        return Finding::pass(format!("{found}; {NOT_PRESERVED}"));
    }
    // List failures first, because long lists are truncated.
    problems.sort_by_key(|it| !it.fails);
    Problem::finding(problems, FAILS, DIFFER)
}

/// Differences between source and target that no setting can prevent.
const NOT_PRESERVED: &str = "offsets can differ, and timestamp 0 becomes the current time";

const DIFFER: &str =
    "the target topics would differ from the source in more than offsets and zero timestamps";

const FAILS: &str = "the target topics would reject or remove records";

const UNCLEAN: &str = "unclean.leader.election.enable";

/// Reports `syncConfigs.exclude` entries that match no setting of any topic.
fn unknown(context: &CopyContext<'_>) -> Option<Problem> {
    let clusters = [&context.facts.source, &context.facts.target];
    let topics = clusters.into_iter().flat_map(|end| end.topics.values().flatten().flatten());
    let known: BTreeSet<&String> =
        topics.flat_map(|topic| topic.settings.iter().flatten()).map(|(name, _)| name).collect();
    let always = SyncConfigs::default().exclude;
    let excluded = context.task.sync_configs.exclude.iter();
    let unknown: Vec<&str> = excluded
        .filter(|it| !known.contains(it) && !always.contains(it))
        .map(String::as_str)
        .collect();
    (!known.is_empty() && !unknown.is_empty()).then(|| {
        Problem::warn(
            format!("syncConfigs.exclude contains unknown settings: {}", unknown.join(", ")),
            "use the setting names shown by `kafka-configs.sh --describe --all`".to_owned(),
        )
    })
}

/// Checks the settings of an existing target topic.
fn check_existing(
    context: &CopyContext<'_>,
    copied: &CopiedTopic,
    original: Option<&CopyTopicFacts>,
    copy: &CopyTopicFacts,
) -> Vec<Problem> {
    let name = &copied.target;
    let mut problems = Vec::new();
    if copy.setting("message.timestamp.type").is_some_and(|it| it.value == "LogAppendTime") {
        problems.push(Problem::warn(
            format!(
                "{name} has message.timestamp.type LogAppendTime: record timestamps are \
                 overwritten"
            ),
            context.alter_config_command(name, "message.timestamp.type=CreateTime"),
        ));
    }
    let needed = copy.number("min.insync.replicas").unwrap_or(1);
    if needed > i64::from(copy.replicas) {
        problems.push(Problem::fail(
            format!(
                "{name} has min.insync.replicas {needed} but replication factor {}",
                copy.replicas
            ),
            context.alter_config_command(name, &format!("min.insync.replicas={}", copy.replicas)),
        ));
    }
    let unclean =
        |topic: &CopyTopicFacts| topic.setting(UNCLEAN).is_some_and(|it| it.value == "true");
    if unclean(copy) && copy.replicas > 1 && !original.is_some_and(unclean) {
        problems.push(Problem::warn(
            format!("{name} allows an out-of-sync replica to become leader ({UNCLEAN})"),
            context.alter_config_command(name, &format!("{UNCLEAN}=false")),
        ));
    }
    let Some(original) = original else { return problems };
    problems.extend(policy(context, name, original, copy));
    problems.extend(retention(context, name, original, copy));
    problems.extend(timestamp_problems(context, name, original, copy));
    problems
}

/// Reports compaction that is enabled on only one of the two topics.
fn policy(
    context: &CopyContext<'_>,
    name: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Option<Problem> {
    let (source, target) = (original.setting("cleanup.policy")?, copy.setting("cleanup.policy")?);
    if target.value == source.value || is_synced(context, "cleanup.policy", source) {
        return None;
    }
    let what =
        format!("{name} has cleanup.policy {} but the source has {}", target.value, source.value);
    // kafka-configs.sh requires brackets around comma-separated values.
    let remedy = context.alter_config_command(name, &format!("cleanup.policy=[{}]", source.value));
    match (compacts(source), compacts(target)) {
        (false, true) => Some(Problem::overridable(
            format!(
                "{what}: the target rejects records without a key and keeps only the latest \
                     record per key"
            ),
            remedy,
        )),
        (true, false) => Some(Problem::warn(
            format!("{what}: the latest record for each key eventually expires"),
            remedy,
        )),
        _ => None,
    }
}

fn compacts(policy: &Setting) -> bool {
    policy.value.split(',').any(|word| word.trim() == "compact")
}

/// Reports a target retention that is shorter than the source's.
fn retention(
    context: &CopyContext<'_>,
    name: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Option<Problem> {
    if !deletes(copy) || is_synced(context, "retention.ms", original.setting("retention.ms")?) {
        return None;
    }
    let retention_ms = |topic: &CopyTopicFacts| {
        topic.number("retention.ms").filter(|retention_ms| *retention_ms >= 0)
    };
    let target_ms = retention_ms(copy)?;
    // Without the source's policy, its effective retention is unknown.
    original.setting("cleanup.policy")?;
    let source_ms = if deletes(original) { retention_ms(original) } else { None };
    source_ms.is_none_or(|source_ms| source_ms > target_ms).then(|| {
        let wanted = source_ms.unwrap_or(-1);
        Problem::warn(
            format!(
                "{name} has shorter retention ({}) than the source ({})",
                format_duration(target_ms),
                format_duration(wanted)
            ),
            context.alter_config_command(name, &format!("retention.ms={wanted}")),
        )
    })
}

const BEFORE: &str = "message.timestamp.before.max.ms";
const AFTER: &str = "message.timestamp.after.max.ms";

/// Reports past or future timestamps that the source accepts but the target rejects. Since Kafka
/// 4.0, the default limit for future timestamps is one hour.
fn timestamp_problems(
    context: &CopyContext<'_>,
    name: &str,
    original: &CopyTopicFacts,
    copy: &CopyTopicFacts,
) -> Vec<Problem> {
    if copy.setting("message.timestamp.type").is_some_and(|it| it.value == "LogAppendTime") {
        return Vec::new();
    }
    let synced =
        |setting| original.setting(setting).is_some_and(|it| is_synced(context, setting, it));
    let limit = |setting| timestamp_limit(copy, setting).filter(|_| !synced(setting));
    let mut problems = Vec::new();
    let ahead = timestamp_limit(original, AFTER);
    if let Some(target_ms) =
        limit(AFTER).filter(|target_ms| ahead.is_none_or(|source_ms| source_ms > *target_ms))
    {
        problems.push(Problem::warn(
            format!(
                "{name} refuses timestamps more than {} in the future, but the source accepts \
                 them: such a record stops the task",
                format_duration(target_ms)
            ),
            context.alter_config_command(name, &format!("{AFTER}={}", ahead.unwrap_or(i64::MAX))),
        ));
    }
    let retention_ms = original
        .number("retention.ms")
        .filter(|retention_ms| *retention_ms >= 0 && deletes(original));
    if let Some(target_ms) = limit(BEFORE)
        .filter(|target_ms| retention_ms.is_none_or(|retention_ms| retention_ms > *target_ms))
    {
        problems.push(Problem::warn(
            format!(
                "{name} refuses records older than {}, but source retention is {}: such a record \
                 stops the task",
                format_duration(target_ms),
                format_duration(retention_ms.unwrap_or(-1))
            ),
            context.alter_config_command(name, &format!("{BEFORE}={}", i64::MAX)),
        ));
    }
    problems
}

/// Returns the timestamp limit, if any. Before Kafka 3.6, one setting covers both past and future.
fn timestamp_limit(topic: &CopyTopicFacts, setting: &str) -> Option<i64> {
    let both = ["message.timestamp.difference.max.ms", setting];
    both.iter().filter_map(|it| topic.number(it)).filter(|ms| *ms < i64::MAX).min()
}

fn deletes(topic: &CopyTopicFacts) -> bool {
    topic.setting("cleanup.policy").is_some_and(|it| it.value.contains("delete"))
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

/// Whether the task synchronizes this setting to an existing target topic.
fn is_synced(context: &CopyContext<'_>, name: &str, source: &Setting) -> bool {
    let sync = &context.task.sync_configs;
    sync.enabled && source.is_override && is_synced_config(name, sync)
}

/// Predicts the settings of a new target topic: copied overrides take precedence over the target
/// brokers' defaults, then Kafka's defaults.
fn expected(context: &CopyContext<'_>, original: &CopyTopicFacts) -> CopyTopicFacts {
    let mut settings = context.facts.defaults.clone();
    for (name, value) in DEFAULTS {
        let kafka_default = || Setting { value: value.to_owned(), is_override: false };
        settings.entry(name.to_owned()).or_insert_with(kafka_default);
    }
    let of_original = original.settings.iter().flatten();
    let given = of_original
        .filter(|(name, it)| it.is_override && is_synced_config(name, &context.task.sync_configs));
    settings.extend(given.map(|(name, it)| (name.clone(), it.clone())));
    CopyTopicFacts { settings: Ok(settings), ..original.clone() }
}

/// Checks the settings of a target topic that will be created.
fn check_planned(
    context: &CopyContext<'_>,
    copied: &CopiedTopic,
    original: &CopyTopicFacts,
) -> Vec<Problem> {
    let name = &copied.target;
    let sync = &context.task.sync_configs;
    let given = |setting: &str| {
        original
            .setting(setting)
            .filter(|it| it.is_override && is_synced_config(setting, sync))
            .map(|it| &it.value)
    };
    let mut problems = Vec::new();
    if given("message.timestamp.type").is_some_and(|it| it == "LogAppendTime") {
        problems.push(Problem::warn(
            format!(
                "{name} would be created with message.timestamp.type LogAppendTime: record \
                 timestamps are overwritten"
            ),
            "add message.timestamp.type to syncConfigs.exclude".to_owned(),
        ));
    }
    let brokers = context.target_brokers();
    let replicas =
        i64::from(copied.source.replicas).min(i64::try_from(brokers).unwrap_or(i64::MAX));
    let needed = given("min.insync.replicas").and_then(|it| it.parse().ok()).unwrap_or(1_i64);
    if needed > replicas && replicas > 0 {
        problems.push(Problem::fail(
            format!(
                "{name} would be created with min.insync.replicas {needed} but replication \
                 factor {replicas}"
            ),
            "add min.insync.replicas to syncConfigs.exclude, or add brokers to the target"
                .to_owned(),
        ));
    }
    // Unreported target defaults may match the source's, so they cause no warning.
    let reported = |name| context.facts.defaults.contains_key(name);
    let own = original.setting("retention.ms").is_some_and(|it| it.is_override);
    let predicted = expected(context, original);
    let limits =
        retention(context, name, original, &predicted).filter(|_| own || reported("retention.ms"));
    let limits = limits.into_iter();
    problems.extend(limits.chain(timestamp_problems(context, name, original, &predicted)).map(
        |it| Problem {
            what: format!("{}, if created with the broker defaults", it.what),
            remedy: format!(
                "create the target topic manually, or run this as soon as it exists: {}",
                it.remedy
            ),
            ..it
        },
    ));
    problems
}
