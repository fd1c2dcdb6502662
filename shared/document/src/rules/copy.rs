//! The keys of a `kafka_to_kafka` document.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidewire_shared::TaskSpec;
use tidewire_shared::documents::schema::{Offsets, Timestamp};
use tidewire_shared::documents::service_topics;
use tidewire_shared::documents::spec::{
    KafkaStart, KafkaTask, NamePattern, Schemas, Shards, StartOffset, SyncGroups, TopicRule,
};
use tidewire_shared::documents::topic_name::MAX_LENGTH;

use super::alert;
use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::defaults::EXCLUDE_SERVICE_TOPICS;
use crate::node::DocumentNode;
use crate::registry::RuleRegistry;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum ShardCount {
    Keyword(AutoShards),
    Count(#[schemars(range(min = 1, max = Shards::MAX))] u32),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum AutoShards {
    /// Six shards.
    Auto,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Partitions {
    /// As many as the source topic has.
    Keep,
}

type ByPartition<P> = BTreeMap<String, BTreeMap<P, i64>>;

pub(super) fn register(types: &mut RuleRegistry) {
    types
        .of::<KafkaTask>()
        .key::<Partitions>("partitions", "Partitions of a target topic.")
        .explain(|task| task.set("partitions", DocumentNode::of(Partitions::Keep)))
        .check(task);
    types.of::<Partitions>().expand(|at| {
        let remedy = "remove it: a target topic has as many partitions as its source topic";
        if !at.text().eq_ignore_ascii_case("keep") {
            at.error("only `keep` is supported", remedy);
        }
        None
    });

    types
        .of::<TopicRule>()
        .expand(|at| {
            let name = at.node.text()?;
            at.fail(format!("`{name}` is a name, not a rule"), format!("use `- match: [{name}]`"))
        })
        .key::<bool>("all", "Selects all topics except internal ones, in place of `match`.")
        .key::<bool>(
            EXCLUDE_SERVICE_TOPICS,
            "Adds the usual topics of schema registries, Kafka Connect, MirrorMaker and the \
             platform to `exclude`.",
        )
        .explain(|rule| {
            if rule.get("match").is_none_or(DocumentNode::is_empty) {
                rule.prepend("all", true);
            }
        })
        .rename("match", "topics")
        .check(topic_rule);

    types.of::<SyncGroups>().rename("match", "groups");
    types.of::<Schemas>().check(|at, schemas: &mut Schemas| {
        for (side, registry) in [("source", &schemas.source), ("target", &schemas.target)] {
            if !registry.register {
                let remedy = "remove it; schemas are registered only with `schemas.sync: true`";
                at.key(side).key("register").error("has no effect on a copy", remedy);
            }
        }
    });

    types
        .of::<Shards>()
        .form(|_, shards| match shards {
            ShardCount::Keyword(AutoShards::Auto) => Some(Shards::Auto),
            ShardCount::Count(count) => Some(Shards::Count(count)),
        })
        .write(|shards| match shards {
            Shards::Auto => ShardCount::Keyword(AutoShards::Auto),
            Shards::Count(count) => ShardCount::Count(count),
        });

    types.of::<Timestamp>().parse(timestamp).write(|ms: i64| {
        jiff::Timestamp::from_millisecond(ms).map_or_else(|_| ms.to_string(), |at| at.to_string())
    });
    types.of::<Offsets>().form(offsets).write(|starts: Vec<StartOffset>| {
        let mut topics = ByPartition::new();
        for start in starts {
            topics.entry(start.topic).or_default().insert(start.partition, start.offset);
        }
        topics
    });
}

fn task(at: &DocumentCursor<'_>, task: &mut KafkaTask) {
    alert::check(&at.key("alerts"), &task.alerts, false);
    super::check_data_path(at, task.data_path, task.delivery);
    let mut seen = BTreeSet::new();
    for (at, rule) in at.key("topics").items().zip(&task.topics) {
        for (at, topic) in at.key("match").items().zip(&rule.topics) {
            if matches!(topic, NamePattern::Exact(_)) && !seen.insert(topic) {
                let remedy = "list it once: a task copies each topic to one target topic";
                at.error(format!("`{topic}` is listed twice"), remedy);
            }
        }
    }
}

fn topic_rule(at: &DocumentCursor<'_>, rule: &mut TopicRule) {
    let selects_all: bool = at.key("all").node.to().unwrap_or(false);
    if selects_all == at.has("match") {
        at.error("must have exactly one topic selector", "set either `match` or `all: true`");
    }
    if at.key(EXCLUDE_SERVICE_TOPICS).node.to() == Some(true) {
        rule.exclude.extend(service_globs(at.node).into_iter().map(NamePattern::parse_topic));
    }
    // A variable other than `{topic}` has been reported already.
    if !rule.rename.contains('{') && !matches!(rule.topics.as_slice(), [NamePattern::Exact(_)]) {
        at.key("rename").error(
            "maps several topics to the same name",
            "use a template with `{topic}`, or a separate rule for each topic",
        );
    }
}

fn texts<'a>(rule: &'a DocumentNode, key: &str) -> Vec<&'a str> {
    rule.get(key).into_iter().flat_map(DocumentNode::items).filter_map(DocumentNode::text).collect()
}

/// Returns the exclusions that `excludeServiceTopics` adds to a rule. A topic that the rule names
/// is copied even if it belongs to a service.
fn service_globs(rule: &DocumentNode) -> Vec<&'static str> {
    service_topics::globs_without(&texts(rule, "match"))
}

/// Writes `excludeServiceTopics` into a rule, in place of the exclusions that it stands for.
pub(crate) fn summarize_service_topics(rule: &mut DocumentNode) {
    // Reading appends the globs to `exclude`, so they can only be at its end.
    let other_exclusions =
        texts(rule, "exclude").strip_suffix(service_globs(rule).as_slice()).map(DocumentNode::of);
    rule.set(EXCLUDE_SERVICE_TOPICS, DocumentNode::of(other_exclusions.is_some()));
    match other_exclusions {
        Some(other_exclusions) if other_exclusions.is_empty() => rule.splice("exclude", []),
        Some(other_exclusions) => rule.set("exclude", other_exclusions),
        None => {}
    }
}

fn timestamp(text: &str) -> Result<i64, DocumentProblem> {
    text.parse().map(jiff::Timestamp::as_millisecond).map_err(|_| {
        DocumentProblem::new("is not a valid timestamp", "use the form 2026-01-01T00:00:00Z")
    })
}

fn offsets(at: &DocumentCursor<'_>, _: ByPartition<String>) -> Option<Vec<StartOffset>> {
    let mut starts = Vec::new();
    for (topic, partitions) in at.entries() {
        // Limit the length of the topic name first, because the name is cloned for every partition.
        if topic.len() > MAX_LENGTH {
            let remedy = format!("use at most {MAX_LENGTH} characters");
            return partitions.fail("has too long a topic name", remedy);
        }
        for (partition, at) in partitions.entries() {
            let topic = topic.to_owned();
            let offset = at.node.to()?;
            match partition.parse() {
                Ok(partition) => starts.push(StartOffset { topic, partition, offset }),
                Err(_) => at.error("is not a partition number", "use the form PARTITION: OFFSET"),
            }
        }
    }
    starts.sort();
    check_distinct(at, &starts);
    Some(starts)
}

/// Reports the mistakes in a spec that are lost when it is written as a document.
pub(crate) fn check_unwritable(at: &DocumentCursor<'_>, spec: &TaskSpec) {
    let task = match spec {
        TaskSpec::KafkaToKafka(task) => task,
        TaskSpec::PostgresToKafka(task) => {
            let mut patterns =
                task.objects.iter().flat_map(|rule| rule.patterns.iter().chain(&rule.exclude));
            let any_schema = NamePattern::Glob("*".to_owned());
            if patterns.any(|pattern| {
                pattern.schema.is_regex()
                    || (pattern.table.is_regex() && pattern.schema != any_schema)
            }) {
                at.key("objects").error(
                    "has a regular expression for a part of a name",
                    "match SCHEMA.TABLE in `table`, and leave `schema` as the glob *",
                );
            }
            return;
        }
    };
    if task.sync_groups.groups.iter().chain(&task.sync_groups.exclude).any(NamePattern::is_regex) {
        at.key("syncGroups")
            .error("has a regular expression, which cannot select groups", "use a glob");
    }
    if task.sync_groups.is_off() && !task.sync_groups.exclude.is_empty() {
        at.key("syncGroups").missing("match");
    }
    if let KafkaStart::Offsets(starts) = &task.start {
        check_distinct(&at.key("start").key("offsets"), starts);
    }
}

fn check_distinct(at: &DocumentCursor<'_>, starts: &[StartOffset]) {
    let mut seen = BTreeSet::new();
    if !starts.iter().all(|start| seen.insert((&start.topic, start.partition))) {
        at.error("lists a partition twice", "list it once");
    }
}
