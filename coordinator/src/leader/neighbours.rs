//! Collects information about other tasks for work orders. Prechecks use it to detect shared topics
//! and slots, and cleanups to avoid dropping objects that another task uses.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_coordinator_core::{ClusterState, Task};
use tidewire_proto::node::v1::{Neighbour, SlotOwner};
use tidewire_shared::documents::spec::{
    Managed, MatchError, NamePattern, ObjectRule, Outbox, PostgresTask, TablePattern, TopicRewrite,
    TopicRule, fill, target_of,
};
use tidewire_shared::documents::topic_name;
use tidewire_shared::{Desired, ShardId, TaskId, TaskName, TaskSpec};

/// Returns the other tasks that may write to the same topics as `spec`, or form a loop with it.
pub(super) fn neighbours(
    state: &ClusterState,
    id: Option<&TaskId>,
    spec: &Arc<TaskSpec>,
) -> Vec<Neighbour> {
    let Ok(spec) = state.resolve(spec) else { return Vec::new() };
    let ours = TopicSet::new(target_topics(&spec, None, Unresolved::Cover));
    let mut neighbours = Vec::new();
    for task in others(state, id, spec.name()) {
        if matches!(task.desired(), Desired::Terminated | Desired::Deleted) {
            continue;
        }
        // If a referenced connection was deleted, the task's brokers are unknown.
        let Ok(other) = state.resolve(task.spec()) else { continue };
        let topics = target_topics(&other, resolved_topics(state, task), Unresolved::Estimate);
        let may_loop = spec.as_copy().is_some() && other.as_copy().is_some();
        if may_loop || topics.iter().any(|topic| ours.may_overlap(topic)) {
            let clusters = state.clusters_of(task.id()).cloned().map(Into::into);
            let mut neighbour = Neighbour { topics, clusters, ..neighbour(&other) };
            separate_cut_over(state, task, &mut neighbour);
            neighbours.push(neighbour);
        }
    }
    neighbours
}

/// Moves a task's cut-over topics from `neighbour.rules` to `neighbour.cut_over_rules`, so that
/// another task may copy them back. If the task is paused, its patterns are dropped too, and are
/// checked for loops when it is resumed.
fn separate_cut_over(state: &ClusterState, task: &Task, neighbour: &mut Neighbour) {
    let cut_over = state.cut_over_topics(task.spec());
    if cut_over.is_empty() {
        return;
    }
    let Some(copy) = task.spec().as_copy() else { return };
    let exact = cut_over.into_iter().filter_map(|topic| {
        // A topic that no rule matches is left out, and is checked for loops when the task is
        // resumed.
        let rename = target_of(&copy.topics, &topic).ok()??;
        Some(
            TopicRule { topics: vec![NamePattern::Exact(topic)], exclude: Vec::new(), rename }
                .into(),
        )
    });
    neighbour.cut_over_rules = exact.collect();
    let (running, _) = state.apply_topic_holds(task.spec());
    let rules = running.as_copy().into_iter().flat_map(|copy| copy.topics.clone()).filter_map(
        |mut rule| {
            rule.topics
                .retain(|pattern| task.may_run() || matches!(pattern, NamePattern::Exact(_)));
            (task.may_run() || !rule.topics.is_empty()).then(|| rule.into())
        },
    );
    neighbour.rules = rules.collect();
}

/// Returns patterns that cover every topic to which another task may write in the same target
/// cluster. A repair deletes nothing in those topics.
pub(crate) fn other_topics(state: &ClusterState, task: &Task) -> Vec<String> {
    let cluster_of = |task: &Task| state.clusters_of(task.id()).and_then(|ids| ids.target.as_ref());
    let own = TopicSet::new(possible_topics(state, task));
    let others = others(state, Some(task.id()), task.name()).filter(|other| {
        !matches!(other.desired(), Desired::Terminated | Desired::Deleted)
            && cluster_of(task).zip(cluster_of(other)).is_none_or(|(own, other)| own == other)
    });
    let topics = others.flat_map(|other| possible_topics(state, other));
    topics.filter(|topic| own.may_overlap(topic)).collect()
}

/// Returns patterns that cover every topic to which a task may write. If its spec does not resolve,
/// that is any topic.
fn possible_topics(state: &ClusterState, task: &Task) -> Vec<String> {
    match state.resolve(task.spec()) {
        Ok(spec) => target_topics(&spec, resolved_topics(state, task), Unresolved::Cover),
        Err(_) => vec!["*".to_owned()],
    }
}

/// Returns the topic names that the task's owner has reported for the current revision, if they are
/// stored.
fn resolved_topics<'s>(state: &'s ClusterState, task: &Task) -> Option<&'s BTreeSet<String>> {
    state.table_summary(task.id())?.topics(task)
}

/// How to name the topics that `topicRewrites` produce, while no node has reported their real
/// names.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unresolved {
    /// Patterns that match every possible result, and may match the topics of other tasks.
    Cover,
    /// The topic that the rewrites produce for a sample table name. This may miss real topics.
    Estimate,
}

/// Topic names and patterns. The node decides whether two patterns really select the same topic.
struct TopicSet {
    names: BTreeSet<String>,
    patterns: Vec<NamePattern>,
}

impl TopicSet {
    fn new(topics: Vec<String>) -> Self {
        let (patterns, names): (BTreeSet<_>, _) =
            topics.into_iter().partition(|topic| NamePattern::is_topic_pattern(topic));
        Self {
            names,
            patterns: patterns.iter().map(|text| NamePattern::parse_topic(text)).collect(),
        }
    }

    /// Whether `topic`, a name or a pattern, may select a topic of this set. Only a name that is
    /// certainly outside the set gives `false`.
    fn may_overlap(&self, topic: &str) -> bool {
        NamePattern::is_topic_pattern(topic)
            || self.names.contains(topic)
            || self
                .patterns
                .iter()
                .any(|pattern| pattern.is_regex() || pattern.matches(topic) != Ok(false))
    }
}

/// Returns all tasks except the one with this `id`. A task that does not exist yet has no ID, and
/// is recognized by its `name`.
fn others<'s>(
    state: &'s ClusterState,
    id: Option<&TaskId>,
    name: &TaskName,
) -> impl Iterator<Item = &'s Task> {
    let id = id.cloned();
    let name = name.clone();
    state.tasks().filter(move |task| match &id {
        Some(id) => task.id() != id,
        None => *task.name() != name,
    })
}

/// Returns the other tasks that hold the existing slot of `spec`. A terminated task's slot is free
/// for reuse. A deleted task's managed slot is not: it is dropped as soon as its server is
/// reachable.
pub(super) fn slot_owners(
    state: &ClusterState,
    id: Option<&TaskId>,
    spec: &TaskSpec,
) -> Vec<SlotOwner> {
    let Some(Managed::Existing(slot)) = spec.as_postgres().map(|task| &task.source.slot) else {
        return Vec::new();
    };

    let held = others(state, id, spec.name()).filter_map(|task| {
        let deleted = task.desired() == Desired::Deleted;
        let spec = task.spec().as_postgres()?;
        let holds = match task.desired() {
            Desired::Terminated => false,
            Desired::Deleted => spec.source.slot == Managed::Managed,
            Desired::Stopped | Desired::Running | Desired::Paused => true,
        };
        if !holds {
            return None;
        }
        let slot = task.slot()?;
        Some(SlotOwner { slot, task: task.name().to_string(), deleted })
    });

    let left = state.leftovers().filter_map(|(id, left)| {
        let spec = left.document.spec.as_postgres()?;
        let task = spec.name.to_string();
        let managed = spec.source.slot == Managed::Managed;
        managed.then(|| SlotOwner { slot: managed_slot_name(id), task, deleted: true })
    });

    held.chain(left).filter(|owner| owner.slot == *slot).collect()
}

/// Maps each existing slot and publication that another task references to that task's name.
pub(crate) fn in_use(state: &ClusterState, id: &TaskId) -> HashMap<String, String> {
    let users = state.tasks().filter(|task| task.id() != id && task.desired() != Desired::Deleted);
    let used = users.filter_map(|task| {
        let source = &task.spec().as_postgres()?.source;
        let named = |object: &Managed| match object {
            Managed::Managed => None,
            Managed::Existing(name) => Some((name.clone(), task.name().to_string())),
        };
        Some([named(&source.slot), named(&source.publication)])
    });
    used.flatten().flatten().collect()
}

/// Returns the name of a task's managed slot.
fn managed_slot_name(id: &TaskId) -> String {
    ShardId { task: id.clone(), index: 0 }.slot_name()
}

fn neighbour(spec: &TaskSpec) -> Neighbour {
    let copy = spec.as_copy();
    Neighbour {
        task: spec.name().to_string(),
        brokers: spec.target().brokers.clone(),
        source_brokers: copy.map(|task| task.source.brokers.clone()).unwrap_or_default(),
        rules: copy.iter().flat_map(|task| &task.topics).cloned().map(Into::into).collect(),
        ..Neighbour::default()
    }
}

/// Returns the names and patterns of a task's topics at the target.
fn target_topics(
    spec: &TaskSpec,
    resolved: Option<&BTreeSet<String>>,
    unresolved: Unresolved,
) -> Vec<String> {
    match spec {
        TaskSpec::PostgresToKafka(task) => match cdc_topics(task, resolved, unresolved) {
            Ok(topics) => topics.into_iter().collect(),
            // A task whose rewrites fail must not block the precheck of any other.
            Err(_) if unresolved == Unresolved::Cover => vec!["*".to_owned()],
            Err(_) => Vec::new(),
        },
        TaskSpec::KafkaToKafka(task) => task.topics.iter().flat_map(copy_topics).collect(),
    }
}

/// Returns rules that select the topics of `task`, whose connections are resolved in `spec`, by
/// their names at the target.
pub(crate) fn target_topic_rules(
    state: &ClusterState,
    task: &Task,
    spec: &TaskSpec,
) -> Result<Vec<TopicRule>, MatchError> {
    Ok(match spec {
        TaskSpec::PostgresToKafka(cdc) => {
            vec![selecting(
                cdc_topics(cdc, resolved_topics(state, task), Unresolved::Estimate)?,
                [],
            )]
        }
        TaskSpec::KafkaToKafka(copy) => copy.topics.iter().map(copy_target_rule).collect(),
    })
}

fn copy_target_rule(rule: &TopicRule) -> TopicRule {
    // If the rule has a fixed target name, drop its exclusions: each would be renamed to that name,
    // and would exclude the rule's only topic.
    let exclude =
        if rule.rename.contains(TopicRule::SAME_NAME) { rule.exclude.as_slice() } else { &[] };
    selecting(copy_topics(rule), exclude.iter().map(|topic| topic.renamed(&rule.rename)))
}

/// Builds a rule that selects `topics` except `exclude`, and renames nothing.
fn selecting(
    topics: impl IntoIterator<Item = String>,
    exclude: impl IntoIterator<Item = String>,
) -> TopicRule {
    TopicRule {
        topics: topics.into_iter().map(|text| NamePattern::parse_topic(&text)).collect(),
        exclude: exclude.into_iter().map(|text| NamePattern::parse_topic(&text)).collect(),
        rename: TopicRule::SAME_NAME.to_owned(),
    }
}

/// Returns the target topics of a copy rule. Globs and regular expressions remain patterns.
fn copy_topics(rule: &TopicRule) -> Vec<String> {
    if rule.topics.is_empty() {
        return vec![rule.renamed("*")];
    }
    rule.topics.iter().map(|topic| topic.renamed(&rule.rename)).collect()
}

/// Returns the target topics of a CDC task. Table patterns keep their `*` and `?` wildcards.
///
/// The document does not show what `topicRewrites` make of a table pattern or of routed rows. For
/// table patterns, the names that a node has reported, `resolved`, are used if there are any.
/// Otherwise `unresolved` decides.
fn cdc_topics(
    spec: &PostgresTask,
    resolved: Option<&BTreeSet<String>>,
    unresolved: Unresolved,
) -> Result<BTreeSet<String>, MatchError> {
    let mut topics: BTreeSet<_> = spec.auxiliary_topics().map(str::to_owned).collect();
    for rule in &spec.objects {
        let has_unknown_names =
            !rule.topic_rewrites.is_empty() && (!rule.patterns.is_empty() || rule.routes_rows());
        match resolved {
            Some(resolved) if has_unknown_names && !rule.routes_rows() => {
                topics.extend(
                    resolved.iter().filter(|topic| !topic.contains(Outbox::ROUTE)).cloned(),
                );
            }
            _ if has_unknown_names && unresolved == Unresolved::Cover => {
                let plain = ObjectRule { topic_rewrites: Vec::new(), ..rule.clone() };
                topics.extend(rule_topics(&plain, &spec.source.database)?);
                topics.extend(rule.topic_rewrites.iter().map(|rewrite| fill(&rewrite.to, |_| "*")));
            }
            _ => topics.extend(rule_topics(rule, &spec.source.database)?),
        }
    }
    Ok(topics)
}

/// Returns the topics of one rule: a name for each named table, and a pattern for each table
/// pattern and for routed rows.
fn rule_topics(rule: &ObjectRule, database: &str) -> Result<Vec<String>, MatchError> {
    // Estimate the rewritten pattern: replace each `*` with a sample name, apply the rewrites, and
    // turn that name back into `*`.
    let rewritten = |glob: String| {
        TopicRewrite::apply_all(&rule.topic_rewrites, glob.replace('*', "anyname"))
            .map(|topic| topic.replace("anyname", "*"))
    };
    let exact = rule.tables.iter().map(|name| match rule.topic_of(database, name)? {
        topic if rule.routes_rows() => rewritten(topic.replace(Outbox::ROUTE, "*")),
        topic => Ok(topic),
    });
    let patterns = rule.patterns.iter().map(|TablePattern { schema, table }| {
        fill(&rule.topic, |variable| match variable {
            "database" => sanitize(&rule.escaped(database)),
            "schema" => sanitize(&rule.escaped_glob(&schema.to_string())),
            "table" if !table.is_regex() => sanitize(&rule.escaped_glob(&table.to_string())),
            _ => "*".to_owned(),
        })
    });
    let mut topics: Vec<_> = exact.chain(patterns.map(rewritten)).collect::<Result<_, _>>()?;
    topics.dedup();
    Ok(topics)
}

/// Replaces illegal characters as topic templates do, but keeps wildcards.
fn sanitize(name: &str) -> String {
    name.chars()
        .map(|c| if topic_name::is_legal(c) || matches!(c, '*' | '?') { c } else { '_' })
        .collect()
}

#[cfg(test)]
mod tests {
    use tidewire_coordinator_core::{CommandKind, RaftCommand, apply};
    use tidewire_document::Document;
    use tidewire_shared::WallTime;
    use tidewire_shared::documents::spec::TableName;

    use super::*;

    #[test]
    fn precheck_gets_only_the_tasks_that_may_conflict() {
        let spec = |name: &str, tables: &str, topic: &str| {
            let yaml = format!(
                "{{apiVersion: tidewire/v1, kind: postgres_to_kafka, name: {name}, \
                 source: {{hosts: [db], database: shop, user: app}}, target: {{brokers: [kafka]}}, \
                 objects: [{{tables: ['{tables}'], topic: '{topic}'}}]}}"
            );
            Arc::new(Document::parse(&yaml).unwrap().spec)
        };
        let mut state = ClusterState::default();
        let mut commit =
            |kind| apply(&mut state, &RaftCommand::internal(WallTime::default(), kind)).unwrap();
        commit(CommandKind::Bootstrap { cluster: "c1".parse().unwrap() });
        for (name, tables) in [("a", "public.a"), ("b", "sales.b"), ("c", "archive.*")] {
            let spec = spec(name, tables, "{schema}.{table}");
            commit(CommandKind::CreateTask { task: name.parse().unwrap(), spec });
        }
        for (tables, expected) in
            [("public.z", &["c"][..]), ("public.a", &["a", "c"]), ("sales.*", &["b", "c"])]
        {
            let new = spec("new", tables, "{schema}.{table}");
            let others = neighbours(&state, None, &new);
            assert!(others.iter().map(|it| &it.task).eq(expected), "{others:?}");
            assert_eq!(slot_owners(&state, None, &new), []);
        }
    }

    #[test]
    fn copy_topics_follow_the_rename_template() {
        let topics = [NamePattern::Exact("orders".into()), NamePattern::Glob("clicks_*".into())];
        let rename = "dr.{topic}".to_owned();
        let some = TopicRule { topics: topics.into(), exclude: Vec::new(), rename };
        assert_eq!(copy_topics(&some), ["dr.orders", "dr.clicks_*"]);
        assert_eq!(copy_topics(&TopicRule { topics: Vec::new(), ..some }), ["dr.*"]);
    }

    #[test]
    fn topic_templates_keep_wildcards() {
        let rule = ObjectRule {
            tables: vec![TableName { schema: "public".into(), table: "a b".into() }],
            patterns: vec![TablePattern {
                schema: NamePattern::Exact("public".into()),
                table: NamePattern::Glob("order_*".into()),
            }],
            topic: "{database}.{schema}.{table}".into(),
            ..ObjectRule::default()
        };
        assert_eq!(rule_topics(&rule, "shop").unwrap(), ["shop.public.a_b", "shop.public.order_*"]);
        let plain = ObjectRule { topic: "all".into(), ..rule };
        assert_eq!(rule_topics(&plain, "shop").unwrap(), ["all"]);
        let rewrite = TopicRewrite { from: r"x\.(.*)".to_owned().into(), to: "y.{1}".into() };
        let rewritten =
            ObjectRule { topic: "x.{table}".into(), topic_rewrites: vec![rewrite], ..plain };
        assert_eq!(rule_topics(&rewritten, "shop").unwrap(), ["y.a_b", "y.order_*"]);
    }
}
