//! Detects recreated or repartitioned target topics. Kafka accepts writes to them without an error,
//! so each position record pins the ID and partition count of every target topic.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use tidewire_shared::documents::service_topics;
use tidewire_shared::documents::spec::TopicChange;
use tidewire_shared::errors::remedy::delete_topic_command;
use tidewire_shared::{Fault, FaultKind, Remedy, TopicId};

use crate::facts::TopicFacts;
use crate::new_topic::NewTopicConfigs;

/// The identity of a target topic, recorded when the shard first wrote to it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPin {
    /// Topic name.
    pub name: String,
    /// Kafka topic ID, which is unknown for brokers before 2.8.
    pub id: TopicId,
    /// Number of partitions; the partition of every key depends on it.
    pub partitions: u32,
}

/// A topic's ID and partition count.
type TopicIdentity = (TopicId, u32);

/// Which changes to a pinned topic a task tolerates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PinPolicy {
    /// Records are partitioned by key, so `target.onTopicChange` decides.
    Keyed(TopicChange),
    /// Partitions mirror those of a source topic, so added partitions are tolerated.
    Mirrored,
}

/// How a topic differs from its pin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicDifference {
    /// The topic ID changed, so the topic was deleted and recreated.
    Recreated,
    /// The partition count increased.
    Grew {
        /// Pinned partition count.
        from: u32,
        /// Current partition count.
        to: u32,
    },
    /// The partition count decreased, which reveals a recreated topic on brokers without topic IDs.
    Shrank {
        /// Pinned partition count.
        from: u32,
        /// Current partition count.
        to: u32,
    },
}

impl TopicDifference {
    /// Compares topic IDs and partition counts. An unknown ID matches any ID.
    #[must_use]
    pub fn between(pinned: TopicIdentity, current: TopicIdentity) -> Option<Self> {
        let (old, from) = pinned;
        let (new, to) = current;
        match to.cmp(&from) {
            _ if old.differs_from(new) => Some(Self::Recreated),
            Ordering::Greater => Some(Self::Grew { from, to }),
            Ordering::Less => Some(Self::Shrank { from, to }),
            Ordering::Equal => None,
        }
    }

    /// Whether `policy` tolerates this change.
    #[must_use]
    pub fn is_accepted(self, policy: PinPolicy) -> bool {
        matches!(
            (policy, self),
            (PinPolicy::Keyed(TopicChange::Accept), _)
                | (
                    PinPolicy::Keyed(TopicChange::AcceptGrowth) | PinPolicy::Mirrored,
                    Self::Grew { .. }
                )
        )
    }

    /// Describes a change that is tolerated, for the task's log.
    #[must_use]
    pub fn log_line(self, topic: &str) -> String {
        format!("topic {topic} {self}; delivery continues to the changed topic")
    }

    /// Builds the error for a change that is not tolerated.
    #[must_use]
    pub fn fault(self, topic: &str, policy: PinPolicy, brokers: &str) -> Fault {
        let (reason, setting) = match (policy, self) {
            (PinPolicy::Keyed(_), Self::Grew { .. }) => {
                ("keys would move to other partitions and lose their order", "accept_growth")
            }
            (_, Self::Recreated) => ("the old topic's records are lost", "accept"),
            _ => ("the topic was recreated, and the old topic's records are lost", "accept"),
        };
        let remedy = match policy {
            PinPolicy::Keyed(_) => Remedy::apply(format!(
                "{reason}. {SLOT_RETAINS}: to continue with the current topic {topic}, set \
                 target.onTopicChange: {setting}"
            ))
            .or(Remedy::apply(USE_ANOTHER_TOPIC)),
            PinPolicy::Mirrored => copy_again(topic, brokers),
        };
        policy.fault(topic, &self.to_string()).remedy(remedy)
    }
}

impl fmt::Display for TopicDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recreated => {
                f.write_str("was deleted and recreated since the task first wrote to it")
            }
            Self::Grew { from, to } | Self::Shrank { from, to } => {
                write!(f, "has {to} partitions, but the task began with {from}")
            }
        }
    }
}

impl PinPolicy {
    /// Builds the error for a pinned topic that no longer exists. `partitions` is its pinned count.
    #[must_use]
    pub fn deleted_error(self, topic: &str, partitions: Option<u32>, brokers: &str) -> Fault {
        let reason = "the topic's records are lost";
        let create = create_command(topic, partitions, brokers);
        let remedy = match self {
            Self::Keyed(TopicChange::Accept) => Remedy::run(
                format!("{reason}. Recreate the topic, which target.onTopicChange allows"),
                create,
            ),
            Self::Keyed(_) => {
                Remedy::run(format!("{reason}. {SLOT_RETAINS}: recreate the topic"), create)
                    .or(Remedy::apply(USE_ANOTHER_TOPIC))
                    .then(Remedy::apply(
                        "if you recreated the topic, set target.onTopicChange: accept",
                    ))
            }
            Self::Mirrored => copy_again(topic, brokers),
        };
        let message = "does not exist any more: it was deleted along with its records";
        self.fault(topic, message).remedy(remedy)
    }

    /// A copy also has a source topic, often of the same name, so its errors name the side.
    fn fault(self, topic: &str, message: &str) -> Fault {
        match self {
            Self::Keyed(_) => fault(topic, message),
            Self::Mirrored => {
                Fault::new(FaultKind::TargetState, format!("target topic {topic}"), message)
            }
        }
    }
}

// Undelivered data is still in the slot or the source topic, and no remedy may discard it.
const SLOT_RETAINS: &str = "The slot retains undelivered changes";
const USE_ANOTHER_TOPIC: &str = "map the tables to another topic in `objects`";

/// Returns the remedy for a changed or deleted target topic of a copy.
fn copy_again(topic: &str, brokers: &str) -> Remedy {
    if let Some(remedy) = service_topics::exclusion(topic) {
        return remedy;
    }
    Remedy::from(
        "the copies in the old target topic are gone. To copy the topic again, delete the target \
         topic (it may contain a partial copy), and rewind its source topic <topic>",
    )
    .commands([
        delete_topic_command(brokers, topic),
        "tidewire task rewind <task> --to <topic>=earliest --yes".to_owned(),
    ])
    .or(Remedy::apply("to continue with only the other topics, exclude <topic>"))
}

fn create_command(topic: &str, partitions: Option<u32>, brokers: &str) -> String {
    let count = partitions.map_or_else(|| "N".to_owned(), |count| count.to_string());
    format!(
        "kafka-topics.sh --bootstrap-server {brokers} --create --topic {topic} --partitions {count} {}",
        NewTopicConfigs::default().command_options()
    )
}

/// Checks the task's target topics against their pins, and pins new topics.
///
/// `None` marks a topic that does not exist. Pins of topics that the task no longer writes to are
/// kept, because it may use them again. The result is sorted by name. Remedies name `brokers`, the
/// target's bootstrap servers.
///
/// # Errors
/// [`FaultKind::TargetState`] if a topic is missing or has changed in a way that the policy does
/// not tolerate.
pub fn check_pins(
    pins: &[TopicPin],
    observed: &[(String, Option<TopicFacts>)],
    policy: PinPolicy,
    brokers: &str,
) -> Result<Vec<TopicPin>, Fault> {
    let mut updated: BTreeMap<_, _> = pins.iter().map(|pin| (&pin.name, pin.clone())).collect();
    for (name, topic) in observed {
        match (updated.get_mut(name), topic) {
            (Some(pin), Some(topic)) => {
                update_pin(pin, (topic.id, topic.partitions), policy, brokers)?;
            }
            (Some(pin), None) => {
                return Err(policy.deleted_error(name, Some(pin.partitions), brokers));
            }
            (None, Some(topic)) => {
                let pin =
                    TopicPin { name: name.clone(), id: topic.id, partitions: topic.partitions };
                updated.insert(name, pin);
            }
            (None, None) => return Err(not_found(name, brokers)),
        }
    }
    Ok(updated.into_values().collect())
}

/// Returns one message for each topic change that the policy tolerates.
#[must_use]
pub fn accepted_changes(
    pins: &[TopicPin],
    observed: &[(String, Option<TopicFacts>)],
    policy: PinPolicy,
) -> Vec<String> {
    let pins: BTreeMap<_, _> = pins.iter().map(|pin| (&pin.name, pin)).collect();
    let mut changes = Vec::new();
    for (name, topic) in observed {
        if let Some(topic) = topic
            && let Some(pin) = pins.get(name)
            && let Some(difference) = pin.difference((topic.id, topic.partitions))
            && difference.is_accepted(policy)
        {
            changes.push(difference.log_line(name));
        }
    }
    changes
}

/// Checks a shard's new pins against the pins of its predecessors. Also adds the predecessors' pins
/// of the topics to which the shard does not currently write.
///
/// # Errors
/// See [`check_pins`].
pub fn inherit_pins(
    observed: Vec<TopicPin>,
    inherited: &[TopicPin],
    policy: PinPolicy,
    brokers: &str,
) -> Result<Vec<TopicPin>, Fault> {
    let mut observed: BTreeMap<String, TopicPin> =
        observed.into_iter().map(|pin| (pin.name.clone(), pin)).collect();
    let mut others: BTreeMap<&str, &TopicPin> = BTreeMap::new();
    for old in inherited {
        match observed.get_mut(&old.name) {
            Some(current) => {
                let mut old = old.clone();
                update_pin(&mut old, (current.id, current.partitions), policy, brokers)?;
                if current.id == TopicId::UNKNOWN {
                    current.id = old.id;
                }
            }
            None => {
                others.entry(&old.name).or_insert(old);
            }
        }
    }
    Ok(observed.into_values().chain(others.into_values().cloned()).collect())
}

impl TopicPin {
    /// Compares the pin with the topic's current ID and partition count.
    #[must_use]
    pub fn difference(&self, current: TopicIdentity) -> Option<TopicDifference> {
        TopicDifference::between((self.id, self.partitions), current)
    }
}

/// Updates the pin to the topic's current state, if the policy allows it.
fn update_pin(
    pin: &mut TopicPin,
    current: TopicIdentity,
    policy: PinPolicy,
    brokers: &str,
) -> Result<(), Fault> {
    if let Some(difference) = pin.difference(current)
        && !difference.is_accepted(policy)
    {
        return Err(difference.fault(&pin.name, policy, brokers));
    }
    let (id, partitions) = current;
    if id != TopicId::UNKNOWN {
        pin.id = id;
    }
    pin.partitions = partitions;
    Ok(())
}

fn not_found(name: &str, brokers: &str) -> Fault {
    fault(name, "does not exist")
        .remedy(Remedy::run("create the topic", create_command(name, None, brokers)))
}

fn fault(name: &str, message: &str) -> Fault {
    Fault::new(FaultKind::TargetState, format!("topic {name}"), message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::tests::{BROKERS, STOP};

    fn topic(id: TopicId, partitions: u32) -> TopicFacts {
        TopicFacts {
            name: "orders".into(),
            id,
            partitions,
            cleanup_policy: "delete".into(),
            max_message_bytes: 1 << 20,
            segment_bytes: 1 << 30,
            min_insync_replicas: 1,
            replication_factor: 1,
            unclean_elections: false,
        }
    }

    fn observed(topic: Option<TopicFacts>) -> Vec<(String, Option<TopicFacts>)> {
        vec![("orders".into(), topic)]
    }

    fn check(
        pins: &[TopicPin],
        observed: &[(String, Option<TopicFacts>)],
    ) -> Result<Vec<TopicPin>, Fault> {
        check_pins(pins, observed, STOP, BROKERS)
    }

    #[test]
    fn a_copy_follows_a_topic_that_grew_but_not_one_that_shrank() {
        let pins = check(&[], &observed(Some(topic(TopicId(1, 2), 3)))).expect("pinned");
        let follow = |partitions| {
            check_pins(
                &pins,
                &observed(Some(topic(TopicId(1, 2), partitions))),
                PinPolicy::Mirrored,
                BROKERS,
            )
        };
        assert_eq!(follow(5).expect("grown")[0].partitions, 5);
        assert_eq!(follow(2).expect_err("shrunk").object, "target topic orders");
    }

    #[test]
    fn recreated_topic_stops_the_task() {
        let pins = check(&[], &observed(Some(topic(TopicId(1, 2), 3)))).expect("pinned");
        assert_eq!(check(&pins, &observed(Some(topic(TopicId(1, 2), 3)))).expect("same"), pins);
        for other in [Some(topic(TopicId(9, 9), 3)), Some(topic(TopicId(1, 2), 4)), None] {
            let fault = check(&pins, &observed(other)).expect_err("stops");
            assert_eq!(fault.kind, FaultKind::TargetState);
            assert!(!fault.remedy.is_empty());
        }
    }

    #[test]
    fn deleted_and_never_created_topics_have_different_remedies() {
        let never = check(&[], &observed(None)).expect_err("absent");
        assert_eq!(never.message, "does not exist");
        let create = "kafka-topics.sh --bootstrap-server kafka1:9092 --create --topic orders";
        assert_eq!(
            never.remedy.steps()[0].choices[0].commands,
            [format!("{create} --partitions N --config cleanup.policy=delete")]
        );
        let pins = check(&[], &observed(Some(topic(TopicId(1, 2), 3)))).expect("pinned");
        let deleted = check(&pins, &observed(None)).expect_err("gone");
        assert_eq!(
            deleted.message,
            "does not exist any more: it was deleted along with its records"
        );
        let steps = deleted.remedy.steps();
        assert_eq!(
            steps[0].choices[0].commands,
            [format!("{create} --partitions 3 --config cleanup.policy=delete")]
        );
        assert_eq!(steps[1].choices[0].commands, ["tidewire task apply -f FILE"]);
    }

    #[test]
    fn no_remedy_discards_undelivered_changes() {
        let pins = check(&[], &observed(Some(topic(TopicId(1, 2), 3)))).expect("pinned");
        for (current, setting) in [
            (Some(topic(TopicId(1, 2), 4)), "onTopicChange: accept_growth,"),
            (Some(topic(TopicId(9, 9), 3)), "onTopicChange: accept,"),
            (Some(topic(TopicId(1, 2), 2)), "onTopicChange: accept,"),
            (None, "onTopicChange: accept,"),
        ] {
            let remedy = check(&pins, &observed(current)).expect_err("stops").remedy;
            assert!(!remedy.text().contains("delete the task"), "{remedy}");
            for fragment in [setting, "another topic in `objects`", "task apply -f FILE"] {
                assert!(remedy.text().contains(fragment), "no `{fragment}`: {remedy}");
            }
        }
    }

    #[test]
    fn allowed_topic_changes_are_accepted_and_reported() {
        let pins = check(&[], &observed(Some(topic(TopicId(1, 2), 3)))).expect("pinned");
        let (grew, recreated) =
            (observed(Some(topic(TopicId(1, 2), 4))), observed(Some(topic(TopicId(9, 9), 3))));
        let under =
            |policy, current: &[_]| check_pins(&pins, current, PinPolicy::Keyed(policy), BROKERS);
        for policy in [TopicChange::AcceptGrowth, TopicChange::Accept] {
            assert_eq!(under(policy, &grew).expect("more")[0].partitions, 4);
            let messages = accepted_changes(&pins, &grew, PinPolicy::Keyed(policy));
            assert!(
                messages[0].starts_with("topic orders has 4 partitions, but the task began with 3")
            );
        }
        assert!(under(TopicChange::AcceptGrowth, &recreated).is_err());
        assert_eq!(under(TopicChange::Accept, &recreated).expect("another")[0].id, TopicId(9, 9));
        assert!(under(TopicChange::Accept, &observed(None)).is_err(), "the topic must exist");
        for (policy, current) in [(TopicChange::Accept, &pins), (TopicChange::Stop, &pins)] {
            let same = observed(Some(topic(current[0].id, current[0].partitions)));
            assert_eq!(accepted_changes(&pins, &same, PinPolicy::Keyed(policy)), [""; 0]);
        }
        assert_eq!(accepted_changes(&pins, &grew, STOP), [""; 0]);
    }

    #[test]
    fn shard_inherits_pins_from_predecessors() {
        let pin = |name: &str, id, partitions| TopicPin { name: name.into(), id, partitions };
        let inherit = |current, old: &[TopicPin]| {
            inherit_pins(vec![current], old, PinPolicy::Mirrored, BROKERS)
        };
        let other = pin("gone", TopicId(5, 5), 1);
        let olds = [
            pin("orders", TopicId(1, 2), 2),
            other.clone(),
            pin("orders", TopicId(1, 2), 3),
            other.clone(),
        ];
        let pins = inherit(pin("orders", TopicId(1, 2), 3), &olds).expect("the same topics");
        assert_eq!(pins, [pin("orders", TopicId(1, 2), 3), other]);
        let known =
            inherit(pin("orders", TopicId::UNKNOWN, 3), &olds).expect("brokers without topic IDs");
        assert_eq!(known[0].id, TopicId(1, 2));
        for recreated in [pin("orders", TopicId(9, 9), 3), pin("orders", TopicId(1, 2), 1)] {
            let fault = inherit(recreated, &olds).expect_err("another topic");
            assert_eq!(fault.kind, FaultKind::TargetState);
        }
    }

    #[test]
    fn brokers_that_learn_topic_ids_later_fill_the_pin() {
        let old = check(&[], &observed(Some(topic(TopicId::UNKNOWN, 3)))).expect("pinned");
        let new = check(&old, &observed(Some(topic(TopicId(1, 2), 3)))).expect("filled");
        assert_eq!(new.first().map(|pin| pin.id), Some(TopicId(1, 2)));
        assert_eq!(check(&new, &observed(Some(topic(TopicId::UNKNOWN, 3)))).expect("kept"), new);
    }
}
