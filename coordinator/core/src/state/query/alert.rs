//! Finds alert rules and the channels that they reference.

use tidewire_shared::{AlertName, AlertRule, ChannelName, TaskId, TaskName, TaskSpec};

use crate::state::cluster::ClusterState;
use crate::state::outcome::CommandRejection;

impl ClusterState {
    /// Returns the sorted names of tasks whose spec or drafts send alerts to this channel.
    #[must_use]
    pub fn tasks_using_channel(&self, name: &ChannelName) -> Vec<TaskName> {
        let mut tasks: Vec<TaskName> = self
            .task_documents()
            .filter(|spec| channels_of(spec).any(|channel| channel == name))
            .map(|spec| spec.name().clone())
            .collect();
        tasks.sort();
        tasks.dedup();
        tasks
    }

    /// Checks that every channel referenced by `spec` is registered.
    ///
    /// # Errors
    /// `not_found` for the first unknown channel.
    pub(crate) fn check_channels_exist(&self, spec: &TaskSpec) -> Result<(), CommandRejection> {
        match channels_of(spec).find(|name| !self.alerts.channels.contains_key(name)) {
            None => Ok(()),
            Some(name) => Err(CommandRejection::no_channel(name)),
        }
    }

    /// Returns the task's alert rule with this name.
    pub(crate) fn alert_rule(&self, task: &TaskId, alert: &AlertName) -> Option<&AlertRule> {
        self.task(task)?.spec().alerts().iter().find(|rule| rule.name == *alert)
    }
}

/// Returns the channels referenced by the alert rules of `spec`.
fn channels_of(spec: &TaskSpec) -> impl Iterator<Item = &ChannelName> {
    spec.alerts().iter().flat_map(|rule| &rule.to)
}
