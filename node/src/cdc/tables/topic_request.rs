//! Describes target topics, and creates the missing ones. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_cdc::topic_settings::new_topic_configs;
use tidewire_delivery::facts::TopicFacts;
use tidewire_delivery::shard_record::WrittenTopic;
use tidewire_delivery::startup::TopicPin;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_shared::documents::spec::{Delivery, Limits, PostgresTask, TopicChange};
use tidewire_shared::{Fault, RetryClass};

use super::existing;
use crate::runtime::startup::StartupProgress;
use crate::target::startup::REQUEST_TIMEOUT;
use crate::target::writers::OwnerCheck;

pub(super) struct TopicRequest {
    pub(super) task: PostgresTask,
    pub(super) needed: BTreeSet<String>,
    /// Those of `needed` that the task can continue without.
    pub(super) optional: BTreeSet<String>,
    /// The pinned topics that no table needs, and that are only described.
    pub(super) retired: Vec<String>,
    pub(super) compactable: BTreeSet<String>,
    /// The pins of `needed` and `retired`.
    pub(super) pins: Vec<TopicPin>,
    pub(super) owner_check: Option<OwnerCheck>,
    pub(super) progress: StartupProgress,
}

pub(super) struct TopicReport {
    pub(super) responses: Vec<TopicResponse>,
    /// The topics that existed before the task needed them.
    pub(super) adopted: BTreeMap<String, WrittenTopic>,
    /// The optional topics in `adopted` that belong to a task of another cluster.
    pub(super) foreign: BTreeMap<String, Fault>,
}

/// The descriptions of pinned topics that still have their IDs and partition counts.
#[derive(Default)]
pub(crate) struct UnchangedTopics(BTreeMap<String, TopicFacts>);

impl UnchangedTopics {
    /// Finds them among `pins`. The other topics, and their errors, are left to a [`TopicRequest`].
    pub(super) fn find(settings: &KafkaSettings, pins: &[TopicPin]) -> Result<Self, Fault> {
        if pins.is_empty() {
            return Ok(Self::default());
        }
        let names: Vec<_> = pins.iter().map(|pin| pin.name.as_str()).collect();
        let responses = KafkaAdmin::new(settings)?.describe(&names, REQUEST_TIMEOUT)?;

        let mut unchanged = BTreeMap::new();
        for (pin, (name, response)) in pins.iter().zip(responses) {
            if let Ok(Some(facts)) = response
                && pin.difference((facts.id, facts.partitions)).is_none()
            {
                unchanged.insert(name, facts);
            }
        }
        Ok(Self(unchanged))
    }
}

impl TopicRequest {
    /// Describes the needed and the retired topics, apart from those that are `unchanged`.
    pub(super) fn run(
        &self,
        settings: &KafkaSettings,
        unchanged: UnchangedTopics,
    ) -> Result<TopicReport, Fault> {
        let topics = &KafkaAdmin::new(settings)?;
        let is_unknown = |name: &&str| !unchanged.0.contains_key(*name);
        let needed = self.needed.iter().map(String::as_str).filter(is_unknown);
        let retired = self.retired.iter().map(String::as_str).filter(is_unknown);
        let names: Vec<_> = needed.clone().chain(retired).collect();
        let pinned: BTreeSet<_> = self.pins.iter().map(|pin| pin.name.as_str()).collect();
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
        let mut responses = topics.retry_if_stale(
            || self.describe(topics, &names, &creatable),
            |responses| may_be_stale(responses, &self.needed, &self.pins),
        )?;
        responses.extend(unchanged.0.into_iter().map(|(name, facts)| (name, Ok(Some(facts)))));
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
                let progress =
                    &|created, total| self.progress.show_topic_changes(topics, created, total);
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

pub(super) fn is_permanent(fault: &Fault) -> bool {
    fault.retry_class() == RetryClass::Permanent
}

/// A topic name and the broker's description of that topic.
pub(super) type TopicResponse = (String, Result<Option<TopicFacts>, Fault>);

/// Returns whether the broker reports a pinned topic as missing or with too few partitions. Ignores
/// topics that are no longer `needed`, which may have been deleted on purpose.
fn may_be_stale(responses: &[TopicResponse], needed: &BTreeSet<String>, pins: &[TopicPin]) -> bool {
    let pinned: BTreeMap<_, _> = pins.iter().map(|pin| (&pin.name, pin.partitions)).collect();
    responses.iter().filter(|(name, _)| needed.contains(name)).any(|(name, response)| {
        pinned.get(name).zip(response.as_ref().ok()).is_some_and(|(partitions, described)| {
            described.as_ref().is_none_or(|facts| facts.partitions < *partitions)
        })
    })
}

#[cfg(test)]
mod tests {
    use tidewire_shared::TopicId;

    use super::*;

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
        let needed = BTreeSet::from(["t".to_owned()]);
        let none = BTreeSet::new();
        let recheck =
            |described, needed| may_be_stale(&[("t".to_owned(), Ok(described))], needed, &pins);
        assert!(recheck(None, &needed) && recheck(Some(facts(2)), &needed));
        assert!(!recheck(Some(facts(3)), &needed));
        assert!(!recheck(None, &none), "an unused topic may be deleted");
    }
}
