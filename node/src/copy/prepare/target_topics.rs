//! Creates missing target topics with the configuration of their source topics, and adds partitions
//! to those that have too few.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidewire_copy::{CopiedTopic, CopyLayout, new_topic_configs, replication_factor};
use tidewire_delivery::facts::TopicFacts;
use tidewire_kafka::topics::{CreationProgress, KafkaAdmin, NewTopic, NewTopicConfigs};
use tidewire_shared::documents::spec::{BadCopyRecord, KafkaTask};
use tidewire_shared::{Fault, FaultKind, TopicId};

use crate::copy::clients::unless_refused;
use crate::target::startup::{REQUEST_TIMEOUT, existing};
use crate::target::writers::OwnerCheck;

/// How often to poll for a newly created topic or partition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The inputs for preparing a shard's target topics.
pub(super) struct TargetPreparation<'a> {
    pub(super) source: &'a KafkaAdmin,
    pub(super) target: &'a KafkaAdmin,
    pub(super) task: &'a KafkaTask,
    /// Target topics that this shard or a predecessor has written to. If one is missing, it is
    /// reported, not recreated.
    /// Each has its highest pinned number of partitions.
    pub(super) pinned: BTreeMap<&'a str, u32>,
    /// The topics and partitions that the shard copies.
    pub(super) layout: &'a CopyLayout,
    pub(super) owner_check: Option<&'a OwnerCheck>,
    pub(super) progress: CreationProgress<'a>,
}

/// The facts of each target topic, or `None` if it does not exist.
pub(in crate::copy) type TopicDescriptions = Vec<(String, Option<TopicFacts>)>;

impl TargetPreparation<'_> {
    /// Ensures that each target topic exists with at least as many partitions as its source, except
    /// for deleted pinned topics. Adds a log line for each change.
    pub(super) fn ensure(&self, log_lines: &mut Vec<String>) -> Result<TopicDescriptions, Fault> {
        let topics: Vec<&CopiedTopic> = self.layout.topics_of_shard().collect();
        let topics = topics.as_slice();
        let described = self.target.retry_if_stale(
            || self.describe(topics),
            |described| {
                described.iter().any(|(name, facts)| match facts {
                    Some(facts) => self.has_shrunk(name, facts),
                    None => self.was_deleted(name),
                })
            },
        )?;

        self.reject_loop(&described)?;
        self.reject_owned(&described)?;
        self.ensure_dead_letter_topic()?;

        let mut changed = self.create_missing(topics, &described, log_lines)?;
        changed |= self.add_partitions(topics, &described, log_lines)?;
        if !changed {
            return Ok(described);
        }

        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let described = self.describe(topics)?;
            let pending =
                topics.iter().zip(&described).find(|(topic, (name, facts))| match facts {
                    Some(facts) => {
                        facts.partitions < topic.source.partitions && !self.has_shrunk(name, facts)
                    }
                    None => !self.was_deleted(name),
                });
            match pending {
                None => return Ok(described),
                Some((topic, _)) if Instant::now() >= deadline => {
                    return Err(not_visible_yet(&topic.target));
                }
                Some(_) => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Returns an error if the task would copy its own output, which can happen if source and
    /// target are the same cluster. Queries the target topics of other shards only if they could
    /// form a loop.
    fn reject_loop(&self, described: &TopicDescriptions) -> Result<(), Fault> {
        let own_topics =
            described.iter().flat_map(|(name, facts)| Some((name.as_str(), facts.as_ref()?.id)));
        let own_topics: BTreeMap<&str, TopicId> = own_topics.collect();
        let requested: Vec<&str> =
            self.layout.loop_candidates().filter(|copy| !own_topics.contains_key(copy)).collect();
        let responses = if requested.is_empty() {
            Vec::new()
        } else {
            self.target.identify(&requested, REQUEST_TIMEOUT)?
        };
        let mut others = Vec::new();
        for (name, response) in &responses {
            let topic = unless_refused(response.clone())?.flatten();
            others.extend(topic.map(|topic| (name.as_str(), topic.id)));
        }
        self.layout.check_no_loop(own_topics.into_iter().chain(others))
    }

    /// Returns an error if a topic that is new to the shard belongs to another cluster.
    fn reject_owned(&self, described: &TopicDescriptions) -> Result<(), Fault> {
        let Some(check) = &self.owner_check else { return Ok(()) };
        let new =
            existing(described).filter(|topic| !self.pinned.contains_key(topic.name.as_str()));
        let new: Vec<_> = new.map(|topic| (topic.name.as_str(), topic.id)).collect();
        let refusals = check.refusals(self.target.settings(), &new, &[])?;
        refusals.into_values().next().map_or(Ok(()), Err)
    }

    fn describe(&self, topics: &[&CopiedTopic]) -> Result<TopicDescriptions, Fault> {
        let names: Vec<&str> = topics.iter().map(|topic| topic.target.as_str()).collect();
        let responses = self.target.describe(&names, REQUEST_TIMEOUT)?;
        responses.into_iter().map(|(name, response)| Ok((name, response?))).collect()
    }

    /// Returns whether a missing target topic is one that the shard has written to.
    fn was_deleted(&self, missing_topic: &str) -> bool {
        self.pinned.contains_key(missing_topic)
    }

    /// Returns whether a target topic has fewer partitions than when it was pinned, which means
    /// that it was recreated. Adding partitions would hide this on brokers without topic IDs
    /// (before 2.8).
    fn has_shrunk(&self, name: &str, facts: &TopicFacts) -> bool {
        self.pinned.get(name).is_some_and(|pinned| facts.partitions < *pinned)
    }

    /// Creates the missing topics, and returns whether there were any. Tolerates another shard of
    /// the task creating them concurrently.
    fn create_missing(
        &self,
        topics: &[&CopiedTopic],
        described: &TopicDescriptions,
        log_lines: &mut Vec<String>,
    ) -> Result<bool, Fault> {
        let missing = topics
            .iter()
            .zip(described)
            .filter(|(_, (name, facts))| facts.is_none() && !self.was_deleted(name));
        let missing: Vec<&CopiedTopic> = missing.map(|(topic, _)| *topic).collect();
        if missing.is_empty() {
            return Ok(false);
        }

        let names: Vec<&str> = missing.iter().map(|topic| topic.source.name.as_str()).collect();
        let configs = self.source.settings_of(&names, REQUEST_TIMEOUT)?;
        let defaults = self.target.default_settings(&[], REQUEST_TIMEOUT)?;
        let brokers = self.target.count_brokers(REQUEST_TIMEOUT)?.max(1);

        let mut plans = Vec::with_capacity(missing.len());
        for (topic, (_, configs)) in missing.iter().zip(configs) {
            // If the source topic has just been deleted, the next attempt reports it.
            let configs = configs?.ok_or_else(|| {
                let object = format!("source topic {}", topic.source.name);
                Fault::new(FaultKind::SourceBusy, object, "is unknown to one of the brokers")
            })?;
            plans.push(NewTopic {
                name: topic.target.clone(),
                partitions: topic.source.partitions,
                replicas: Some(replication_factor(self.task, &topic.source, brokers)),
                configs: new_topic_configs(self.task, &configs, &defaults),
            });
        }

        let wanted = plans.clone();
        let outcomes = self.target.create_reducing(&mut plans, self.progress, REQUEST_TIMEOUT)?;
        for ((name, created), (wanted, plan)) in
            outcomes.into_iter().zip(wanted.into_iter().zip(plans))
        {
            if created.map_err(as_topic_denial)? {
                let omitted: Vec<_> = wanted
                    .configs
                    .keys()
                    .filter(|key| !plan.configs.contains_key(*key))
                    .map(String::as_str)
                    .collect();
                log_lines.push(match omitted.as_slice() {
                    [] => format!("created target topic {name}"),
                    _ => format!("created target topic {name} without {}, because the brokers rejected its settings", omitted.join(", ")),
                });
            }
        }
        Ok(true)
    }

    fn ensure_dead_letter_topic(&self) -> Result<(), Fault> {
        let BadCopyRecord::DeadLetterTopic(name) = &self.task.on_bad_record else { return Ok(()) };
        if let Some(source) = self.layout.source_of(name) {
            let message = format!("is also the target of topic {source}");
            return Err(Fault::new(
                FaultKind::Configuration,
                "onBadRecord.deadLetterTopic",
                message,
            )
            .remedy("use a separate topic for dead letters"));
        }
        if matches!(self.target.identify(&[name], REQUEST_TIMEOUT)?.pop(), Some((_, Ok(Some(_))))) {
            return Ok(());
        }
        let default = self.target.default_replicas([], REQUEST_TIMEOUT)?;
        let replicas = Some(self.task.new_topics.replication_factor.map_or(default, u32::from));
        let plan = NewTopic {
            name: name.clone(),
            partitions: 1,
            replicas,
            configs: NewTopicConfigs::default(),
        };
        self.target
            .create_reducing(&mut [plan], self.progress, REQUEST_TIMEOUT)?
            .into_iter()
            .try_for_each(|(_, result)| result.map(drop))
    }

    /// Expands the topics that have fewer partitions than their sources, unless they were
    /// recreated. Returns whether there were any.
    fn add_partitions(
        &self,
        topics: &[&CopiedTopic],
        described: &TopicDescriptions,
        log_lines: &mut Vec<String>,
    ) -> Result<bool, Fault> {
        let undersized: Vec<(&str, u32)> = topics
            .iter()
            .zip(described)
            .filter(|(topic, (name, facts))| {
                facts.as_ref().is_some_and(|facts| {
                    facts.partitions < topic.source.partitions && !self.has_shrunk(name, facts)
                })
            })
            .map(|(topic, _)| (topic.target.as_str(), topic.source.partitions))
            .collect();
        if undersized.is_empty() {
            return Ok(false);
        }

        let outcomes = self.target.add_partitions(&undersized, self.progress, REQUEST_TIMEOUT)?;
        for ((_, partitions), (name, result)) in undersized.iter().zip(outcomes) {
            match result {
                Ok(()) => {
                    log_lines
                        .push(format!("expanded target topic {name} to {partitions} partitions"));
                }
                // Another shard probably added them first. If not, the polling in `ensure` times
                // out.
                Err(fault) if fault.kind == FaultKind::Configuration => {
                    tracing::debug!(%fault, "another shard has already added the partitions");
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(true)
    }
}

/// Reports a configuration error as a denial of one topic, so that the other topics can continue.
fn as_topic_denial(fault: Fault) -> Fault {
    match fault.kind {
        FaultKind::Configuration => Fault { kind: FaultKind::TargetDenied, ..fault },
        _ => fault,
    }
}

/// Returns the error for a topic that did not become visible before the timeout.
fn not_visible_yet(topic: &str) -> Fault {
    Fault::new(
        FaultKind::TargetBusy,
        format!("topic {topic}"),
        "was created, but is not yet visible in the broker metadata",
    )
    .remedy("no action is needed; the task retries automatically")
}
