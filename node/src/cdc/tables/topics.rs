//! Finds and creates the target topics of a PostgreSQL task.
//!
//! A pin is the ID and the partition count of a topic, as the task's position records them. A topic
//! is optional if its tables can wait for it while the rest of the task runs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_cdc::stream::table_set::TargetTopic;
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::topic_settings::{compacts_topics, limits_of, new_topic_configs};
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::{
    PinPolicy, TopicDifference, TopicPin, accepted_changes, check_pins,
};
use tidewire_kafka::KafkaSettings;
use tidewire_shared::documents::spec::{PostgresTask, TableName, TopicChange};
use tidewire_shared::documents::topic_name;
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Remedy};

use super::size_limits;
use super::topic_request::{
    TopicReport, TopicRequest, TopicResponse, UnchangedTopics, is_permanent,
};
use crate::cdc::publication::SourceObjects;
use crate::cdc::state::CdcState;
use crate::runtime::blocking::blocking;
use crate::runtime::startup::StartupProgress;
use crate::target::startup::existing;
use crate::target::writers::OwnerCheck;

/// The topics that the stream has needed, although no listed table may have them.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicDemand {
    /// The tables that the stream has changes for, and that may no longer exist.
    pub(super) streamed: BTreeSet<TableName>,
    /// The topics that outbox rows have named. They stay here, so that their loss is reported.
    pub(super) routed: BTreeSet<String>,
}

/// Resolves the topics of a task's tables, at its startup and while it runs.
pub(crate) struct TopicResolver {
    pub(crate) settings: KafkaSettings,
    /// The pins of all topics that the task has written to, sorted by name.
    pub(crate) pins: Vec<TopicPin>,
    /// The end offsets of those that existed before the task needed them.
    pub(crate) adopted: BTreeMap<String, WrittenTopic>,
    /// The partition counts of those that have grown while the pipeline runs.
    pub(crate) grown: BTreeMap<String, u32>,
    /// Checks that new topics have no owner in another cluster. `None` if the task may share topics
    /// with such tasks.
    pub(crate) owner_check: Option<OwnerCheck>,
    /// Shows the creation of topics. `None` once the pipeline runs.
    pub(crate) startup: Option<StartupProgress>,
    pub(crate) state: CdcState,
}

/// The topics of a task.
#[derive(Default)]
pub(crate) struct ResolvedTopics {
    /// The planned tables with exactly the topics that the task writes to.
    pub(crate) rules: TaskTables,
    /// Those topics, by index.
    pub(crate) in_use: Arc<[TargetTopic]>,
    /// The descriptions of those that the earlier table set lacks.
    pub(crate) described: Vec<(String, Option<TopicFacts>)>,
    /// The topics that are missing or unusable, so that their tables wait.
    pub(crate) missing: BTreeMap<String, Fault>,
    /// The topics that lose nothing by compaction.
    pub(crate) compactable: Arc<BTreeSet<String>>,
    /// Task log lines about changes to the target.
    pub(crate) log_lines: Vec<String>,
    /// See [`TopicResolver::pins`].
    pub(super) pins: Vec<TopicPin>,
}

impl TopicResolver {
    /// Describes the pinned topics. This needs no plan, so a startup does it while it lists the
    /// source.
    pub(crate) async fn unchanged_topics(&self) -> Result<UnchangedTopics, Fault> {
        let settings = self.settings.clone();
        let pins = self.pins.clone();
        blocking(move || UnchangedTopics::find(&settings, &pins)).await
    }

    /// Describes the topics that the planned tables and the stream need and that are not in use
    /// yet, and creates missing ones if the task is configured to.
    ///
    /// Once a task has started, it can continue without two kinds of topics: a new topic whose
    /// tables do not stop the task, and a deleted topic whose tables a repair can deliver again.
    pub(crate) async fn resolve(
        &mut self,
        objects: &SourceObjects,
        unchanged: UnchangedTopics,
    ) -> Result<ResolvedTopics, Fault> {
        let task = objects.task();
        let mut rules = objects.tables().clone();
        let mut missing = BTreeMap::new();
        let mut unneeded = self.topics_of_waiting_tables(objects);
        for topic in self.demanded_topics(task, &mut rules)? {
            unneeded.remove(&topic);
            match topic_name::check_target(&topic) {
                Ok(()) => rules.add_topic(&topic)?,
                Err(_) => drop(missing.insert(topic.clone(), not_found(task, &topic))),
            }
        }

        let compactable = objects.compactable_topics(&rules);
        let request = self.request(objects, &rules, &unneeded, &compactable);
        let mut described = Vec::new();
        if !request.needed.is_empty() || !request.retired.is_empty() {
            described =
                self.describe(request, unchanged, objects, &mut rules, &mut missing).await?;
        }
        rules.remove_topics(missing.keys().cloned().collect(), &unneeded);

        let refusal = size_limits::raise(task, &self.settings, &mut described).await?;
        let mut log_lines = Vec::from_iter(refusal);
        log_lines.extend(accepted_changes(&self.pins, &described, policy(task)));
        let mut pins = check_pins(&self.pins, &described, policy(task), self.settings.brokers())?;
        log_lines.extend(self.add_partitions(&mut pins));
        let in_use = self.in_use(objects, &rules, &described, &pins)?;
        let compactable = Arc::new(compactable);
        Ok(ResolvedTopics { rules, in_use, described, missing, compactable, log_lines, pins })
    }

    /// Continues from topics that a pipeline is going to use.
    pub(crate) fn accept(&mut self, topics: &mut ResolvedTopics) {
        self.pins = std::mem::take(&mut topics.pins);
    }

    /// Raises `pins` to the counts in [`Self::grown`]. Returns task log lines about that.
    fn add_partitions(&self, pins: &mut [TopicPin]) -> Vec<String> {
        let mut log_lines = Vec::new();
        for pin in pins {
            if let Some(&to) = self.grown.get(&pin.name).filter(|count| **count > pin.partitions) {
                let from = std::mem::replace(&mut pin.partitions, to);
                log_lines.push(TopicDifference::Grew { from, to }.log_line(&pin.name));
            }
        }
        log_lines
    }

    fn pin(&self, topic: &str) -> Option<&TopicPin> {
        find_pin(&self.pins, topic)
    }

    /// Returns the new topics whose tables all wait to be published. They are not created yet,
    /// because their settings depend on the tables' keys.
    fn topics_of_waiting_tables(&self, objects: &SourceObjects) -> BTreeSet<String> {
        let rules = objects.tables();
        let waiting: BTreeSet<_> = objects.plan.waits.iter().map(|table| &table.name).collect();
        let delivered = rules.iter().filter(|(name, _)| !waiting.contains(name));
        let needed: BTreeSet<_> = delivered.filter_map(|(_, rule)| rules.topic_of(rule)).collect();
        let topics = rules.topics().iter();
        let unneeded =
            topics.filter(|topic| !needed.contains(topic.as_str()) && self.pin(topic).is_none());
        unneeded.cloned().collect()
    }

    /// Returns the topics that the task needs besides those of its tables. Those of the stream's
    /// tables are chosen each time, because a table of `rules` may have taken a topic meanwhile.
    fn demanded_topics(
        &self,
        task: &PostgresTask,
        rules: &mut TaskTables,
    ) -> Result<Vec<String>, Fault> {
        let mut topics: Vec<_> = task.auxiliary_topics().map(str::to_owned).collect();
        let demand = &mut self.state.lock().demand;
        for table in demand.streamed.clone() {
            let topic = rules.reserve_topic(&table)?;
            // A pinned topic is used anyway if it exists, and may be deleted once no table needs
            // it.
            if topic.as_ref().is_none_or(|topic| self.is_in_use(topic, rules)) {
                demand.streamed.remove(&table);
            }
            topics.extend(topic);
        }
        topics.extend(demand.routed.iter().cloned());
        Ok(topics)
    }

    fn is_in_use(&self, topic: &String, rules: &TaskTables) -> bool {
        self.pin(topic).is_some() && rules.topics().contains(topic)
    }

    fn request(
        &self,
        objects: &SourceObjects,
        rules: &TaskTables,
        unneeded: &BTreeSet<String>,
        compactable: &BTreeSet<String>,
    ) -> TopicRequest {
        let task = objects.task();
        let new = rules.topics().iter().skip(objects.earlier.topics.len());
        let needed: BTreeSet<_> = new.filter(|name| !unneeded.contains(*name)).cloned().collect();
        let stopping = rules.iter().filter(|(name, _)| rules.stops_task(name));
        let required: BTreeSet<_> = stopping
            .filter_map(|(_, rule)| rules.topic_of(rule))
            .chain(task.auxiliary_topics())
            .collect();
        let optional = needed.iter().filter(|name| {
            objects.stored.is_some()
                && self.pin(name).is_none()
                && !required.contains(name.as_str())
        });
        // A running pipeline already uses every pinned topic that it can.
        let pins = self.pins.iter();
        let pins = pins.filter(|pin| self.startup.is_some() || needed.contains(&pin.name));
        let pins: Vec<_> = pins.cloned().collect();

        let pinned = pins.iter().map(|pin| &pin.name);
        let compactable = compactable.intersection(&needed);
        TopicRequest {
            task: task.clone(),
            optional: optional.cloned().collect(),
            retired: pinned.filter(|name| !needed.contains(*name)).cloned().collect(),
            compactable: if compacts_topics(task) {
                compactable.cloned().collect()
            } else {
                BTreeSet::new()
            },
            needed,
            pins,
            owner_check: self.owner_check.clone(),
            progress: self.startup.clone().unwrap_or_default(),
        }
    }

    /// Runs `request`, and returns the topics to use. Adds the others to `missing`, and the pinned
    /// topics that no table needs to `rules`.
    async fn describe(
        &mut self,
        request: TopicRequest,
        unchanged: UnchangedTopics,
        objects: &SourceObjects,
        rules: &mut TaskTables,
        missing: &mut BTreeMap<String, Fault>,
    ) -> Result<Vec<(String, Option<TopicFacts>)>, Fault> {
        let task = objects.task();
        let settings = self.settings.clone();
        let (request, TopicReport { responses, adopted, foreign }) =
            blocking(move || request.run(&settings, unchanged).map(|report| (request, report)))
                .await?;
        self.adopted.extend(adopted);
        missing.extend(foreign);
        missing.extend(self.lost_topics(objects, rules, &request, &responses));

        let mut described = Vec::new();
        for (name, response) in responses {
            match response {
                _ if missing.contains_key(&name) => {}
                Ok(None) if request.optional.contains(&name) => {
                    missing.insert(name.clone(), not_found(task, &name));
                }
                Err(fault) if request.optional.contains(&name) && is_permanent(&fault) => {
                    missing.insert(name, fault);
                }
                response if request.needed.contains(&name) => described.push((name, response?)),
                // No table is routed to this topic now, but the WAL may still hold changes of one
                // that was.
                Ok(Some(facts)) if matches_pin(task, &facts, self.pin(&name)) => {
                    rules.add_topic(&name)?;
                    described.push((name, Some(facts)));
                }
                _ => {}
            }
        }
        Ok(described)
    }

    /// Returns the deleted topics whose tables wait, so that the others can continue. Any other
    /// deleted topic stops the task, whose slot then retains the changes.
    fn lost_topics(
        &self,
        objects: &SourceObjects,
        rules: &TaskTables,
        request: &TopicRequest,
        responses: &[TopicResponse],
    ) -> BTreeMap<String, Fault> {
        let task = objects.task();
        let routed = self.state.lock().demand.routed.clone();
        let unrepairable = objects.plan.unrepairable.iter().filter_map(|name| rules.rule(name));
        let mut required: BTreeSet<_> =
            unrepairable.filter_map(|rule| rules.topic_of(rule)).collect();
        required.extend(task.auxiliary_topics().chain(routed.iter().map(String::as_str)));

        let mut lost = BTreeMap::new();
        for (name, response) in responses {
            let (Some(pin), Ok(topic)) = (self.pin(name), response) else { continue };
            if topic.as_ref().is_none_or(|topic| is_replaced(task, topic, pin))
                && request.needed.contains(name)
                && !required.contains(name.as_str())
            {
                let is_compactable = request.compactable.contains(name);
                lost.insert(
                    name.clone(),
                    deleted_topic(task, pin, topic.is_some(), is_compactable),
                );
            }
        }

        let are_all_lost = rules
            .iter()
            .all(|(_, rule)| rules.topic_of(rule).is_some_and(|topic| lost.contains_key(topic)));
        // If no table could continue, let the deleted topics stop the task.
        if rules.iter().next().is_some() && are_all_lost {
            lost.clear();
        }
        lost
    }

    /// Returns the topics of the earlier table set with their `pins`, followed by the further ones
    /// of `rules`.
    fn in_use(
        &self,
        objects: &SourceObjects,
        rules: &TaskTables,
        described: &[(String, Option<TopicFacts>)],
        pins: &[TopicPin],
    ) -> Result<Arc<[TargetTopic]>, Fault> {
        let earlier = &objects.earlier.topics;
        let is_current = |topic: &TargetTopic| find_pin(pins, &topic.pin.name) == Some(&topic.pin);
        if rules.topics().len() == earlier.len() && earlier.iter().all(is_current) {
            return Ok(Arc::clone(earlier));
        }
        let kept = earlier.iter().map(|topic| {
            let pin = find_pin(pins, &topic.pin.name).unwrap_or(&topic.pin).clone();
            Ok(TargetTopic { pin, ..topic.clone() })
        });

        let described: BTreeMap<_, _> =
            existing(described).map(|facts| (&facts.name, facts)).collect();
        let new = rules.topics().iter().skip(earlier.len()).map(|name| {
            let (facts, pin) = described.get(name).zip(find_pin(pins, name)).ok_or_else(|| {
                Fault::new(FaultKind::Internal, format!("topic {name}"), "was not described")
            })?;
            let limits = limits_of(objects.task(), facts);
            Ok(TargetTopic { pin: pin.clone(), limits, adopted: self.adopted.get(name).cloned() })
        });
        kept.chain(new).collect()
    }
}

/// Returns which target topic changes the task tolerates.
pub(crate) fn policy(task: &PostgresTask) -> PinPolicy {
    PinPolicy::Keyed(task.target.on_topic_change)
}

fn find_pin<'a>(pins: &'a [TopicPin], topic: &str) -> Option<&'a TopicPin> {
    pins.get(pins.binary_search_by(|pin| pin.name.as_str().cmp(topic)).ok()?)
}

/// Returns whether the task accepts each difference between a topic and its pin, if it has one.
fn matches_pin(task: &PostgresTask, topic: &TopicFacts, pin: Option<&TopicPin>) -> bool {
    let difference = pin.and_then(|pin| pin.difference((topic.id, topic.partitions)));
    difference.is_none_or(|difference| difference.is_accepted(policy(task)))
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
) -> Fault {
    let create = create_command(task, &pin.name, &pin.partitions.to_string(), is_compactable);
    let create = (!is_recreated).then(|| Remedy::run("recreate the topic", create));
    let accept = (task.target.on_topic_change != TopicChange::Accept)
        .then(|| Remedy::apply("set target.onTopicChange: accept"));
    let repair =
        Remedy::run("deliver the rows again", "tidewire task verify <task> --repair --yes");
    let remedy = create.into_iter().chain(accept).rfold(repair, |rest, step| step.then(rest));
    let message = if is_recreated { "was deleted and recreated" } else { "was deleted" };
    let fault = Fault::new(FaultKind::TargetState, format!("topic {}", pin.name), message);
    fault.remedy(remedy).of_task(&task.name)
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
        .or("remove or exclude the table in objects");
    Fault::new(FaultKind::TargetState, format!("topic {topic}"), "does not exist").remedy(remedy)
}
