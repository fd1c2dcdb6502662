//! Keeps a task from resuming topics that another task has been copying back since their cutover.
//! The other task's precheck ignored those topics when it looked for loops.

use tidewire_coordinator_core::{ClusterState, Task};
use tidewire_shared::documents::spec::{TopicRule, target_of};
use tidewire_shared::{Desired, Remedy};
use tonic::Status;

use crate::error;
use crate::leader::are_opposite;

/// Fails if the task would form a loop once it runs and no longer holds the topics `released`.
pub(super) fn check_resume(
    state: &ClusterState,
    task: &Task,
    released: &[String],
) -> Result<(), Status> {
    let cut_over = state.cut_over_topics(task.spec());
    if cut_over.is_empty() {
        return Ok(());
    }
    let Some(ours) = task.spec().as_copy() else { return Ok(()) };

    let live_tasks = state
        .tasks()
        .filter(|other| !matches!(other.desired(), Desired::Terminated | Desired::Deleted));
    for other in live_tasks.filter(|other| are_opposite(state, task, other) == Some(true)) {
        let Some(theirs) = other.spec().as_copy() else { continue };
        // Patterns cannot be compared, so try sample names of topics in this task's target.
        let source_samples =
            released.iter().cloned().chain(ours.topics.iter().flat_map(TopicRule::examples));
        let mut target_samples = source_samples
            .filter_map(|topic| copy_of(&ours.topics, &topic))
            .chain(theirs.topics.iter().flat_map(TopicRule::examples));
        // A loop exists if the other task copies a sample back to a topic that this task would copy
        // to the same sample.
        let looping = target_samples.find_map(|copy| {
            let topic = copy_of(&theirs.topics, &copy)?;
            let is_copied = released.contains(&topic) || !cut_over.contains(&topic);
            (is_copied && copy_of(&ours.topics, &topic) == Some(copy)).then_some(topic)
        });

        if let Some(topic) = looping {
            let message = format!(
                "would copy topics such as {topic} in an endless loop with task {}",
                other.name()
            );
            let remedy = Remedy::from("exclude them from this task").or(format!(
                "to move the topics again, cut task {} over, delete this task, and create a \
                 new one with existingData: append",
                other.name()
            ));
            return Err(error::refused(&format!("task {}", task.name()), &message, remedy));
        }
    }
    Ok(())
}

/// Returns the target topic that `rules` copy `topic` to. A task stops at a topic for which one of
/// its expressions fails, so no loop passes through that topic.
fn copy_of(rules: &[TopicRule], topic: &str) -> Option<String> {
    target_of(rules, topic).ok()?
}
