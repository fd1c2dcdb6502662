//! Stores which topics of a copy task are paused or cut over. Every assignment carries them to the
//! owner, which reads them when the shard starts.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::{Phase, TaskId, TaskName, TaskSpec, TopicHold};

use crate::apply::ApplyResult;
use crate::connection::SpecRevisions;
use crate::lifecycle::settled_phase;
use crate::observed::{Observed, ShardPhase};
use crate::outcome::{Outcome, Rejection, RejectionCode};
use crate::state::{ClusterState, Task};

/// Maximum number of held topics in one task.
pub const MAX_HELD_TOPICS: usize = 20_000;

/// The held topics of one task, by source name.
pub type TopicHolds = BTreeMap<String, TopicHold>;

impl ClusterState {
    /// Returns the topics of a task that are not being copied on request.
    #[must_use]
    pub fn topic_holds(&self, task: &TaskName) -> &TopicHolds {
        static NONE: TopicHolds = TopicHolds::new();
        self.topic_holds.get(task).unwrap_or(&NONE)
    }

    /// Returns what a task's shards run: the spec without the topics that are cut over, and the topics
    /// that stay selected but are not read.
    #[must_use]
    pub fn apply_topic_holds(&self, spec: &TaskSpec) -> (TaskSpec, Vec<String>) {
        let (holds, mut spec, mut paused) =
            (self.topic_holds(spec.name()), spec.clone(), Vec::new());
        if let TaskSpec::KafkaToKafka(task) = &mut spec {
            for (topic, hold) in holds {
                match hold {
                    TopicHold::Paused | TopicHold::CuttingOver => paused.push(topic.clone()),
                    TopicHold::CutOver => task.exclude(topic),
                }
            }
        }
        (spec, paused)
    }

    /// Returns the topics that are cut over and that the task's document still selects.
    #[must_use]
    pub fn cut_over_topics(&self, spec: &TaskSpec) -> Vec<String> {
        let rules = spec.as_copy().map(|task| task.topics.as_slice()).unwrap_or_default();
        let holds = self.topic_holds(spec.name()).iter();
        let cut_over = holds.filter(|(topic, hold)| {
            **hold == TopicHold::CutOver && rules.iter().any(|rule| rule.selects(topic))
        });
        cut_over.map(|(topic, _)| topic.clone()).collect()
    }
}

impl Task {
    /// Checks that topics of the task can be paused, resumed or cut over.
    ///
    /// # Errors
    /// `Refused` unless it is a copy task that has not been terminated.
    pub fn check_topic_holds(&self) -> Result<(), Rejection> {
        let (message, remedy) = if self.spec.as_copy().is_none() {
            ("reads from PostgreSQL, so it has no source topics", "name a kafka_to_kafka task")
        } else if settled_phase(self) == Phase::Terminated {
            ("is terminated", "create a new task")
        } else {
            return Ok(());
        };
        let object = format!("task {}", self.name());
        Err(Rejection::new(RejectionCode::Refused, object, message).with_remedy(remedy))
    }
}

impl Observed {
    /// Whether no pipeline can still be running that began before the task's held topics last changed.
    #[must_use]
    pub fn follows_topic_holds(&self, task: &Task) -> bool {
        task.shards().all(|(id, shard)| {
            shard.assignment().is_none_or(|owner| {
                // An owner has fenced its predecessor by the time it leaves this phase.
                let report = self.owner_report(&id, shard);
                owner.given != SpecRevisions::default()
                    && report.is_some_and(|report| report.phase != ShardPhase::Initializing)
            })
        })
    }
}

/// Holds topics, or releases them if `hold` is `None`, and restarts the shards if that is a change.
pub(crate) fn apply(
    state: &mut ClusterState,
    id: &TaskId,
    topics: &BTreeSet<String>,
    hold: Option<TopicHold>,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| Rejection::no_task(id))?;
    task.check_topic_holds()?;
    let name = task.name().clone();
    let before = state.topic_holds.get(&name).cloned().unwrap_or_default();
    let mut holds = before.clone();
    for topic in topics {
        check_transition(&name, topic, holds.remove(topic), hold)?;
        holds.extend(hold.map(|hold| (topic.clone(), hold)));
    }
    if holds.len() > MAX_HELD_TOPICS {
        let message = format!("cannot pause or cut over more than {MAX_HELD_TOPICS} topics");
        return Err(Rejection::new(RejectionCode::Refused, format!("task {name}"), message)
            .with_remedy("divide the topics among several tasks"));
    }
    if holds != before {
        task.restart_shards(at_ms);
    }
    if holds.is_empty() {
        state.topic_holds.remove(&name);
    } else {
        state.topic_holds.insert(name, holds);
    }
    Ok(Outcome::Done)
}

fn check_transition(
    task: &TaskName,
    topic: &str,
    from: Option<TopicHold>,
    to: Option<TopicHold>,
) -> Result<(), Rejection> {
    use TopicHold::{CutOver, CuttingOver, Paused};
    let (message, remedy) = match (from, to) {
        (Some(CutOver), Some(Paused | CuttingOver)) => (
            "is already cut over",
            format!("to copy it again, run `tidewire task resume {task} --topic {topic}`"),
        ),
        (None | Some(Paused), Some(CutOver)) => {
            ("was paused or resumed during its cutover", "repeat the cutover".to_owned())
        }
        _ => return Ok(()),
    };
    Err(Rejection::new(RejectionCode::Refused, format!("topic {topic}"), message)
        .with_remedy(remedy))
}

/// Returns the audit log's verb for a change.
pub(crate) fn verb(hold: Option<TopicHold>) -> &'static str {
    match hold {
        None => "resume topics",
        Some(TopicHold::Paused) => "pause topics",
        Some(TopicHold::CuttingOver) => "begin cutover of",
        Some(TopicHold::CutOver) => "complete cutover of",
    }
}
