//! Finds and creates the target topics of a PostgreSQL task.
//!
//! A pin is the ID and the partition count of a topic, as the task's position records them. A topic
//! is optional if its tables can wait for it while the rest of the task runs.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::checks::topic_settings::new_topic_configs;
use tidewire_cdc::checks::verify::format_obstacle;
use tidewire_cdc::tables::table_rules::{TableRule, TaskTables};
use tidewire_cdc::values::facts::record_key;
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::{TopicDifference, TopicPin};
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::documents::spec::{Delivery, Limits, Operations, PostgresTask, TopicChange};
use tidewire_shared::documents::topic_name;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, PgPosition, Remedy, RetryClass, TablePositions};

use super::{existing, policy};
use crate::cdc::publication::MissingTopic;
use crate::runtime::blocking::blocking;
use crate::runtime::startup::StartupProgress;
use crate::runtime::target::{REQUEST_TIMEOUT, TargetSide};
use crate::runtime::writers::OwnerCheck;

/// The topics of a task at startup.
pub(super) struct ResolvedTopics {
    /// The topics that the task writes to, with their descriptions. `None` means that the topic
    /// does not exist, which stops the task.
    pub(super) described: Vec<(String, Option<TopicFacts>)>,
    /// The topics that are missing or unusable, so that their tables wait.
    pub(super) missing: BTreeMap<String, MissingTopic>,
}

/// The topics that this shard's previous pipelines needed, and that the next startup has to
/// resolve.
pub(super) struct TopicDemand {
    /// The topics of tables that the stream has changes for.
    pub(super) streamed: BTreeSet<String>,
    /// The topics that outbox rows have named.
    pub(super) routed: BTreeSet<String>,
    /// The topics whose settings are known already.
    pub(super) known: Vec<TopicFacts>,
}

/// Describes the topics of `tables` and of `demand`, and creates missing ones if the task is
/// configured to. Afterwards, `tables` has exactly the topics that the task writes to.
///
/// Once a task has a `stored` position, it can continue without two kinds of topics: a new topic
/// whose tables are selected only by patterns, and a deleted topic whose tables a repair can
/// deliver again.
pub(super) async fn resolve(
    task: &PostgresTask,
    target: &mut TargetSide,
    tables: &mut TaskTables,
    mut demand: TopicDemand,
    compactable: BTreeSet<String>,
    stored: Option<&PgPosition>,
    owner_check: Option<OwnerCheck>,
) -> Result<ResolvedTopics, Fault> {
    let mut missing = BTreeMap::new();
    for topic in task.auxiliary_topics() {
        tables.add_topic(topic)?;
    }
    for topic in demand.streamed.iter().chain(&demand.routed) {
        match topic_name::check_target(topic) {
            Ok(()) => tables.add_topic(topic)?,
            Err(_) => {
                missing.insert(topic.clone(), absent_topic(not_found(task, topic)));
            }
        }
    }

    let pins: BTreeMap<_, _> = target.pins.iter().map(|pin| (pin.name.as_str(), pin)).collect();
    let named = tables.iter().filter(|(name, _)| tables.names_explicitly(name));
    let required: BTreeSet<_> = named
        .filter_map(|(_, rule)| tables.topic_of(rule))
        .chain(task.auxiliary_topics())
        .collect();
    let optional = tables.topics().iter().filter(|name| {
        stored.is_some() && !pins.contains_key(name.as_str()) && !required.contains(name.as_str())
    });
    let request = TopicRequest {
        task: task.clone(),
        needed: tables.topics().to_vec(),
        optional: optional.cloned().collect(),
        compactable: compactable.clone(),
        pins: target.pins.clone(),
        owner_check,
        progress: target.progress.clone(),
    };
    let needed: BTreeSet<_> = request.needed.iter().cloned().collect();
    let optional = request.optional.clone();

    let settings = target.settings.clone();
    let known = std::mem::take(&mut demand.known);
    let TopicReport { responses, adopted, foreign } =
        blocking(move || request.run(&KafkaAdmin::new(&settings)?.with_known_topics(known)))
            .await?;
    target.provenance.topics.extend(adopted);
    for (name, fault) in foreign {
        missing.insert(name, MissingTopic { fault, exists: true });
    }

    let keyless = stored
        .and_then(|position| position.tables.as_ref())
        .map(|positions| delivered_without_key(positions));
    let keyless = keyless.unwrap_or_default();
    missing.extend(lost_topics(task, tables, &keyless, &demand, &compactable, &pins, &responses));

    let mut described = Vec::new();
    for (name, response) in responses {
        let pin = pins.get(name.as_str()).copied();
        match response {
            _ if missing.contains_key(&name) => {}
            Ok(None) if optional.contains(&name) => {
                missing.insert(name.clone(), absent_topic(not_found(task, &name)));
            }
            Err(fault) if optional.contains(&name) && is_permanent(&fault) => {
                missing.insert(name, absent_topic(fault));
            }
            response if needed.contains(&name) => described.push((name, response?)),
            // No table is routed to this topic now, but the WAL may still hold changes of one that
            // was.
            Ok(Some(facts)) if matches_pin(task, &facts, pin) => {
                tables.add_topic(&name)?;
                described.push((name, Some(facts)));
            }
            _ => {}
        }
    }

    tables.remove_topics(missing.keys().cloned().collect());
    Ok(ResolvedTopics { described, missing })
}

fn absent_topic(fault: Fault) -> MissingTopic {
    MissingTopic { fault, exists: false }
}

/// Returns whether the task accepts each difference between a topic and its pin, if it has one.
fn matches_pin(task: &PostgresTask, topic: &TopicFacts, pin: Option<&TopicPin>) -> bool {
    let difference = pin.and_then(|pin| pin.difference((topic.id, topic.partitions)));
    difference.is_none_or(|difference| difference.is_accepted(policy(task)))
}

/// Returns the names of the tables that have no key. A table that already waits for its topic does
/// not count: its changes are being skipped, so stopping the task would no longer preserve them.
fn delivered_without_key(tables: &TablePositions) -> BTreeSet<&String> {
    let delivered = tables.known.keys().filter_map(|oid| tables.catalog.get(oid));
    let keyless = delivered.filter(|entry| record_key(&entry.keys).is_none());
    keyless.filter_map(|entry| Some(&entry.definition.as_ref()?.name)).collect()
}

/// Returns the deleted topics whose tables wait, so that the others can continue. Any other deleted
/// topic stops the task, whose slot then retains the changes.
fn lost_topics(
    task: &PostgresTask,
    tables: &TaskTables,
    keyless: &BTreeSet<&String>,
    demand: &TopicDemand,
    compactable: &BTreeSet<String>,
    pins: &BTreeMap<&str, &TopicPin>,
    responses: &[TopicResponse],
) -> BTreeMap<String, MissingTopic> {
    let mut table_counts = BTreeMap::<u16, usize>::new();
    tables.iter().for_each(|(_, rule)| *table_counts.entry(rule.topic).or_default() += 1);
    let unrepairable = tables
        .iter()
        .filter(|(_, rule)| !is_repairable(task, rule, keyless, table_counts[&rule.topic] == 1));
    let mut required: BTreeSet<_> =
        unrepairable.filter_map(|(_, rule)| tables.topic_of(rule)).collect();
    required.extend(task.auxiliary_topics().chain(demand.routed.iter().map(String::as_str)));

    let mut lost = BTreeMap::new();
    for (name, response) in responses.iter().filter(|(name, _)| !required.contains(name.as_str())) {
        let (Some(pin), Ok(topic)) = (pins.get(name.as_str()), response) else { continue };
        if topic.as_ref().is_none_or(|topic| is_replaced(task, topic, pin))
            && tables.topics().contains(name)
        {
            lost.insert(
                name.clone(),
                deleted_topic(task, pin, topic.is_some(), compactable.contains(name)),
            );
        }
    }

    let are_all_lost = tables
        .iter()
        .all(|(_, rule)| tables.topic_of(rule).is_some_and(|topic| lost.contains_key(topic)));
    // If no table could continue, let the deleted topics stop the task.
    if tables.iter().next().is_some() && are_all_lost {
        lost.clear();
    }
    lost
}

/// Returns whether a repair can deliver the table of `rule` again. `is_alone` says whether it is
/// the only table of its topic.
fn is_repairable(
    task: &PostgresTask,
    rule: &TableRule,
    keyless: &BTreeSet<&String>,
    is_alone: bool,
) -> bool {
    let can_repair = task.delivery == Delivery::ExactlyOnce && !task.atomic;
    let Operations { insert, update, delete, .. } = rule.operations;
    (can_repair && insert && update && delete)
        && !keyless.contains(&rule.table.to_string())
        && format_obstacle(&task.format, rule, is_alone).is_none()
}

/// Returns whether a topic is no longer the pinned one, and the task does not accept that.
fn is_replaced(task: &PostgresTask, topic: &TopicFacts, pin: &TopicPin) -> bool {
    pin.difference((topic.id, topic.partitions)).is_some_and(|difference| {
        !matches!(difference, TopicDifference::Grew { .. }) && !difference.is_accepted(policy(task))
    })
}

/// Describes a pinned topic that was deleted. Its remedy has up to three steps: recreate the topic,
/// accept the change, and repair the tables.
fn deleted_topic(
    task: &PostgresTask,
    pin: &TopicPin,
    is_recreated: bool,
    is_compactable: bool,
) -> MissingTopic {
    let create = create_command(task, &pin.name, &pin.partitions.to_string(), is_compactable);
    let create = (!is_recreated).then(|| Remedy::run("recreate the topic", create));
    let accept = (task.target.on_topic_change != TopicChange::Accept)
        .then(|| Remedy::apply("set target.onTopicChange: accept"));
    let repair =
        Remedy::run("deliver the rows again", "tidewire task verify <task> --repair --yes");
    let remedy = create.into_iter().chain(accept).rfold(repair, |rest, step| step.then(rest));
    let message = if is_recreated { "was deleted and recreated" } else { "was deleted" };
    let fault = Fault::new(FaultKind::TargetState, format!("topic {}", pin.name), message);
    MissingTopic { fault: fault.remedy(remedy).of_task(&task.name), exists: is_recreated }
}

struct TopicRequest {
    task: PostgresTask,
    needed: Vec<String>,
    optional: BTreeSet<String>,
    compactable: BTreeSet<String>,
    pins: Vec<TopicPin>,
    owner_check: Option<OwnerCheck>,
    progress: StartupProgress,
}

struct TopicReport {
    responses: Vec<TopicResponse>,
    /// The topics that existed before the task needed them.
    adopted: BTreeMap<String, WrittenTopic>,
    /// The optional topics in `adopted` that belong to a task of another cluster.
    foreign: BTreeMap<String, Fault>,
}

impl TopicRequest {
    /// Describes the needed and the pinned topics. Blocks.
    fn run(&self, topics: &KafkaAdmin) -> Result<TopicReport, Fault> {
        let needed = self.needed.iter().map(String::as_str);
        let pinned: BTreeSet<_> = self.pins.iter().map(|pin| pin.name.as_str()).collect();
        let distinct: BTreeSet<_> = needed.clone().chain(pinned.iter().copied()).collect();
        let names: Vec<_> = distinct.into_iter().collect();
        // A deleted topic that the task has written to is recreated only if the task accepts topic
        // changes.
        let recreate = self.task.target.on_topic_change == TopicChange::Accept;
        let creatable: Vec<_> = needed.filter(|name| recreate || !pinned.contains(name)).collect();

        let new: Vec<_> = names.iter().copied().filter(|name| !pinned.contains(name)).collect();
        let adopted = match self.task.delivery {
            Delivery::ExactlyOnce => existing::end_offsets(topics, &new)?,
            Delivery::AtLeastOnce => BTreeMap::new(),
        };
        // Check the owners of optional topics only. A precheck has covered the other topics.
        let unchecked = adopted.iter().filter(|(name, _)| self.optional.contains(*name));
        let unchecked: Vec<_> = unchecked.map(|(name, topic)| (name.as_str(), topic.id)).collect();
        let auxiliary: Vec<_> = self.task.auxiliary_topics().collect();
        let foreign = match &self.owner_check {
            Some(check) => check.refusals(topics.settings(), &unchecked, &auxiliary)?,
            None => BTreeMap::new(),
        };

        // A broker that has just started may have stale topic metadata.
        let responses = topics.retry_if_stale(
            || self.describe(topics, &names, &creatable),
            |responses| may_be_stale(responses, &self.needed, &self.pins),
        )?;
        Ok(TopicReport { responses, adopted, foreign })
    }

    /// Describes `names`, and creates those of `creatable` that are missing if the task has
    /// `createTopics`.
    fn describe(
        &self,
        topics: &KafkaAdmin,
        names: &[&str],
        creatable: &[&str],
    ) -> Result<Vec<TopicResponse>, Fault> {
        let Some(form) = &self.task.target.create_topics else {
            return topics.describe(names, REQUEST_TIMEOUT);
        };

        let create = |names: &[&str], wanted: &[&str]| {
            let create_for = |limits: &Limits| {
                let progress = &|created, total| self.progress.show_created_topics(created, total);
                topics.describe_or_create(
                    names,
                    wanted,
                    form,
                    &|name| new_topic_configs(&self.task, limits, self.compactable.contains(name)),
                    progress,
                    REQUEST_TIMEOUT,
                )
            };
            match create_for(&self.task.limits) {
                // Retry with the default size limit, because the brokers may have refused the
                // raised limit.
                Err(fault) if form.raise_size_limit && is_permanent(&fault) => {
                    create_for(&Limits::default())
                }
                result => result,
            }
        };

        match create(names, creatable) {
            Err(fault) if is_permanent(&fault) && !self.optional.is_empty() => {}
            result => return result,
        }

        // The refusal may concern only an optional topic. Create the required topics first, and
        // then each optional topic separately.
        let required: Vec<_> =
            creatable.iter().copied().filter(|name| !self.optional.contains(*name)).collect();
        let mut responses = create(names, &required)?;
        for (name, response) in
            responses.iter_mut().filter(|(name, _)| self.optional.contains(name))
        {
            let created = create(&[name], &[name]);
            *response = created
                .and_then(|mut created| created.pop().map_or(Ok(None), |(_, response)| response));
        }
        Ok(responses)
    }
}

fn is_permanent(fault: &Fault) -> bool {
    fault.retry_class() == RetryClass::Permanent
}

fn create_command(
    task: &PostgresTask,
    topic: &str,
    partitions: &str,
    is_compactable: bool,
) -> String {
    format!(
        "kafka-topics.sh --bootstrap-server {} --create --topic {} --partitions {partitions} {}",
        shell_word(&task.target.brokers.join(",")),
        shell_word(topic),
        new_topic_configs(task, &task.limits, is_compactable).command_options()
    )
}

fn not_found(task: &PostgresTask, topic: &str) -> Fault {
    let remedy = Remedy::run("create the topic", create_command(task, topic, "N", false))
        .or("set target.createTopics")
        .or("exclude the table in objects");
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), "does not exist").remedy(remedy)
}

/// A topic name and the broker's description of that topic.
type TopicResponse = (String, Result<Option<TopicFacts>, Fault>);

/// Returns whether the broker reports a pinned topic as missing or with too few partitions. Ignores
/// topics that are no longer `needed`, which may have been deleted on purpose.
fn may_be_stale(responses: &[TopicResponse], needed: &[String], pins: &[TopicPin]) -> bool {
    let needed: BTreeSet<_> = needed.iter().collect();
    let pinned: BTreeMap<_, _> = pins.iter().map(|pin| (&pin.name, pin.partitions)).collect();
    responses.iter().filter(|(name, _)| needed.contains(name)).any(|(name, response)| {
        pinned.get(name).zip(response.as_ref().ok()).is_some_and(|(partitions, described)| {
            described.as_ref().is_none_or(|facts| facts.partitions < *partitions)
        })
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidewire_shared::positions::table_catalog::TableDefinition;
    use tidewire_shared::{CatalogEntry, TableOid, TopicId};

    use super::*;

    #[test]
    fn table_that_loses_its_key_while_it_waits_does_not_require_its_topic() {
        let keyless = |oid, name: &str| {
            let definition = Some(TableDefinition { name: name.into(), ..Default::default() });
            (TableOid(oid), Arc::new(CatalogEntry { definition, ..Default::default() }))
        };
        let tables = TablePositions {
            known: Arc::new([(TableOid(1), 0)].into()),
            catalog: Arc::new([keyless(1, "delivered"), keyless(2, "waiting")].into()),
            ..Default::default()
        };
        assert_eq!(delivered_without_key(&tables).into_iter().collect::<Vec<_>>(), ["delivered"]);
    }

    #[test]
    fn only_needed_topics_are_rechecked() {
        let facts = |partitions| TopicFacts {
            name: "t".into(),
            id: TopicId(1, 2),
            partitions,
            cleanup_policy: "delete".into(),
            max_message_bytes: 1 << 20,
            segment_bytes: 1 << 30,
            min_insync_replicas: 1,
            replication_factor: 1,
            unclean_elections: false,
        };
        let pins = [TopicPin { name: "t".into(), id: TopicId(1, 2), partitions: 3 }];
        let needed = ["t".to_owned()];
        let recheck =
            |described, needed| may_be_stale(&[("t".to_owned(), Ok(described))], needed, &pins);
        assert!(recheck(None, &needed) && recheck(Some(facts(2)), &needed));
        assert!(!recheck(Some(facts(3)), &needed));
        assert!(!recheck(None, &[]), "an unused topic may be deleted");
    }
}
