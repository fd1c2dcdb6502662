//! Finds the tasks that `tidewire run` continues when its data directory is empty.

use std::collections::BTreeSet;
use std::time::Duration;

use tidewire_document::DocumentResource;
use tidewire_node::standalone::{self, FoundTask};
use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::documents::spec::Delivery;
use tidewire_shared::{
    ConnectionName, Fault, FaultKind, NodeName, Predecessor, Remedy, RetryClass, TaskSpec,
};

use crate::args::run::RunArgs;
use crate::command::apply::DocumentEntry;

const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the tasks in a form that depends on no other document. Applying the documents afterwards
/// restores their references. Omits a task that needs a stored secret, which a new cluster does not
/// have.
pub(super) fn specs(entries: &[DocumentEntry]) -> Vec<TaskSpec> {
    entries
        .iter()
        .filter_map(DocumentEntry::spec)
        .filter_map(|spec| standalone_spec(spec, entries))
        .collect()
}

/// Fills the connections of `entries` into a spec. Returns `None` if the spec still needs a
/// connection or a secret from the cluster.
fn standalone_spec(spec: &TaskSpec, entries: &[DocumentEntry]) -> Option<TaskSpec> {
    let endpoint = |name: Option<&ConnectionName>| {
        entries.iter().find_map(|entry| match &entry.resource {
            DocumentResource::Connection(connection) if Some(&connection.name) == name => {
                Some(&connection.endpoint)
            }
            _ => None,
        })
    };

    let mut filled = spec.clone();
    match (&mut filled, endpoint(spec.source_connection())) {
        (TaskSpec::PostgresToKafka(task), Some(Endpoint::Postgres(from))) => {
            from.fill(&mut task.source);
        }
        (TaskSpec::KafkaToKafka(task), Some(Endpoint::Kafka(from))) => {
            from.fill_source(&mut task.source);
        }
        _ => {}
    }
    if let Some(Endpoint::Kafka(to)) = endpoint(spec.target().connection.as_ref()) {
        to.fill(filled.target_mut());
    }

    // Alert rules refer to channels, which are other documents.
    match &mut filled {
        TaskSpec::PostgresToKafka(task) => task.alerts.clear(),
        TaskSpec::KafkaToKafka(task) => task.alerts.clear(),
    }
    let is_self_contained = filled.source_connection().is_none()
        && filled.target().connection.is_none()
        && filled.stored_secrets().next().is_none();
    is_self_contained.then_some(filled)
}

/// The search for the position records of each task.
pub(super) struct PredecessorSearch {
    specs: Vec<TaskSpec>,
    node: NodeName,
    waits_for_stop: bool,
    is_source_moved: bool,
}

impl PredecessorSearch {
    pub(super) fn new(entries: &[DocumentEntry], node: NodeName, args: &RunArgs) -> Self {
        let specs = specs(entries);
        Self { specs, node, waits_for_stop: args.wait_for_stop, is_source_moved: args.source_moved }
    }

    /// Returns the tasks to continue. It only reads, so that a refusal disturbs no other process.
    pub(super) async fn run(self) -> Result<Vec<(TaskSpec, Predecessor)>, Fault> {
        let mut found = self.find().await?;
        if let Some(running) = self.running_task(&found, false).await? {
            if !self.waits_for_stop {
                return Err(running);
            }
            tracing::info!("{running}; waiting for it to stop");
            self.wait_for_stop(&found).await?;
            found = self.find().await?;
        }
        for task in &found {
            tracing::info!("task {} continues from its position in the target", task.spec.name());
        }
        Ok(found.into_iter().map(|task| (task.spec, task.earlier)).collect())
    }

    async fn wait_for_stop(&self, found: &[FoundTask]) -> Result<(), Fault> {
        loop {
            match self.running_task(found, true).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => {}
                Err(fault) if fault.retry_class() == RetryClass::Permanent => return Err(fault),
                Err(fault) => {
                    tracing::warn!(%fault, "cannot tell whether the other process still runs")
                }
            }
            tokio::time::sleep(WAIT_INTERVAL).await;
        }
    }

    async fn find(&self) -> Result<Vec<FoundTask>, Fault> {
        let mut found = Vec::new();
        for spec in &self.specs {
            let name = spec.name();
            if spec.delivery() == Delivery::AtLeastOnce {
                tracing::warn!(
                    "task {name} starts as a new task: with at_least_once, only the data directory holds a position"
                );
                continue;
            }
            tracing::info!("looking for a position of task {name} in its target");
            let Some(task) = standalone::predecessor(spec, &self.node).await? else { continue };
            if !self.is_source_moved {
                task.check_same_server().await?;
            }
            found.push(task);
        }
        Ok(found)
    }

    /// Returns the error for a task that another process still runs. `was_alive` says that an
    /// earlier call has found such a process, whose heartbeat may then pause for longer.
    async fn running_task(
        &self,
        found: &[FoundTask],
        was_alive: bool,
    ) -> Result<Option<Fault>, Fault> {
        let mut checked_heartbeats = BTreeSet::new();
        for task in found {
            if let Some(holder) = task.slot_holder().await? {
                return Ok(Some(still_running(task, &holder)));
            }
            let target = task.spec.target();
            let cluster = &task.earlier.cluster;
            // The tasks of one process share a heartbeat in each Kafka cluster.
            let is_unchecked = checked_heartbeats.insert((cluster, &target.brokers));
            if is_unchecked
                && standalone::has_heartbeat(target, cluster, &self.node, was_alive).await?
            {
                return Ok(Some(still_running(
                    task,
                    "its process writes heartbeats to the target",
                )));
            }
        }
        Ok(None)
    }
}

fn still_running(task: &FoundTask, evidence: &str) -> Fault {
    let remedy = Remedy::from("stop the other `tidewire run`")
        .or("add --wait-for-stop, to continue the task once that process is gone")
        .or("for a second installation, give the task other topics");
    let message = format!("still runs elsewhere: {evidence}");
    Fault::new(FaultKind::SourceBusy, format!("task {}", task.spec.name()), message).remedy(remedy)
}
