//! Finds the tasks that `tidewire run` continues when its data directory is empty.

use tidewire_document::Resource;
use tidewire_node::standalone;
use tidewire_shared::connection::Endpoint;
use tidewire_shared::spec::Delivery;
use tidewire_shared::{ConnectionName, Fault, NodeName, Predecessor, TaskSpec};

use crate::command::apply::Entry;

/// Returns the tasks in a form that depends on no other document. Applying the documents afterwards
/// restores their references. Omits a task that needs a stored secret, which a new cluster does not have.
pub(super) fn specs(entries: &[Entry]) -> Vec<TaskSpec> {
    let endpoint = |name: Option<&ConnectionName>| {
        entries.iter().find_map(|entry| match &entry.resource {
            Resource::Connection(it) if Some(&it.name) == name => Some(&it.endpoint),
            _ => None,
        })
    };
    let standalone = |entry: &Entry| {
        let Resource::Task(spec) = &entry.resource else { return None };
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
        match &mut filled {
            TaskSpec::PostgresToKafka(task) => task.alerts.clear(),
            TaskSpec::KafkaToKafka(task) => task.alerts.clear(),
        }
        let is_whole = filled.source_connection().is_none()
            && filled.target().connection.is_none()
            && filled.stored_secrets().next().is_none();
        is_whole.then_some(filled)
    };
    entries.iter().filter_map(standalone).collect()
}

/// Looks for each task's position records.
pub(super) async fn find(
    specs: Vec<TaskSpec>,
    node: NodeName,
) -> Result<Vec<(TaskSpec, Predecessor)>, Fault> {
    let mut found = Vec::new();
    for spec in specs {
        let name = spec.name().clone();
        if spec.delivery() == Delivery::AtLeastOnce {
            tracing::warn!(
                "task {name} starts as a new task: with at_least_once, only the data directory holds a position"
            );
            continue;
        }
        tracing::info!("looking for a position of task {name} in its target");
        if let Some(earlier) = standalone::predecessor(&spec, &node).await? {
            tracing::info!("task {name} continues from its position in the target");
            found.push((spec, earlier));
        }
    }
    Ok(found)
}
