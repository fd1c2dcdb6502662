//! Tells which topics of a copy task are paused or cut over. Every assignment carries them to the
//! owner, which reads them when the shard starts.

use tidewire_shared::{Phase, TaskName, TaskSpec, TopicHold};

use crate::state::cluster::{ClusterState, TopicHolds};
use crate::state::outcome::{CommandRejection, RejectionCode};
use crate::state::task::Task;
use crate::state::task::lifecycle::settled_phase;

impl ClusterState {
    /// Returns the topics of a task that a user has paused or cut over.
    #[must_use]
    pub fn topic_holds(&self, task: &TaskName) -> &TopicHolds {
        static NONE: TopicHolds = TopicHolds::new();
        self.topic_holds.get(task).unwrap_or(&NONE)
    }

    /// Returns whether a copy was cut over as a whole, and has not been resumed, modified or
    /// terminated since.
    #[must_use]
    pub fn is_cut_over(&self, task: &Task) -> bool {
        self.cutovers.get(task.id()) == Some(&task.revision())
    }

    /// Returns what a task's shards run: the spec without the topics that are cut over, and the
    /// topics that stay selected but are not read.
    #[must_use]
    pub fn apply_topic_holds(&self, spec: &TaskSpec) -> (TaskSpec, Vec<String>) {
        let holds = self.topic_holds(spec.name());
        let mut spec = spec.clone();
        let mut paused = Vec::new();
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
            **hold == TopicHold::CutOver && rules.iter().any(|rule| rule.may_select(topic))
        });
        cut_over.map(|(topic, _)| topic.clone()).collect()
    }
}

impl Task {
    /// Checks that topics of the task can be paused, resumed or cut over.
    ///
    /// # Errors
    /// `Refused` unless it is a copy task that has not been terminated.
    pub fn check_topic_holds(&self) -> Result<(), CommandRejection> {
        let (message, remedy) = if self.spec.as_copy().is_none() {
            ("reads from PostgreSQL, so it has no source topics", "name a kafka_to_kafka task")
        } else if settled_phase(self) == Phase::Terminated {
            ("is terminated", "create a new task")
        } else {
            return Ok(());
        };
        let object = format!("task {}", self.name());
        Err(CommandRejection::new(RejectionCode::Refused, object, message).with_remedy(remedy))
    }
}
