//! Pauses, resumes and cuts over single topics of a copy task.

use std::collections::BTreeSet;

use tidewire_shared::version::Feature;
use tidewire_shared::{Desired, TaskId, TaskName, TopicHold};

use crate::apply::activity::edit_verdicts;
use crate::state::cluster::ClusterState;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};

/// Maximum number of held topics in one task.
pub const MAX_HELD_TOPICS: usize = 20_000;

/// Holds topics, or releases them if `hold` is `None`, and restarts the shards if that is a change.
/// The release of a topic that a cutover has stopped also ends its verdict.
pub(crate) fn apply(
    state: &mut ClusterState,
    id: &TaskId,
    topics: &BTreeSet<String>,
    hold: Option<TopicHold>,
    at_ms: i64,
) -> ApplyResult {
    let task = state.tasks.get_mut(id).ok_or_else(|| CommandRejection::no_task(id))?;
    task.check_topic_holds()?;

    let name = task.name().clone();
    let before = state.topic_holds.get(&name).cloned().unwrap_or_default();
    let mut holds = before.clone();
    let mut reopened = BTreeSet::new();
    for topic in topics {
        let previous_hold = holds.remove(topic);
        check_transition(&name, topic, previous_hold, hold)?;
        if previous_hold == Some(TopicHold::CutOver) && !is_stopped_by_cutover(hold) {
            reopened.insert(topic.clone());
        }
        if let Some(hold) = hold {
            holds.insert(topic.clone(), hold);
        }
    }
    if holds.len() > MAX_HELD_TOPICS {
        let message = format!("cannot pause or cut over more than {MAX_HELD_TOPICS} topics");
        return Err(CommandRejection::new(RejectionCode::Refused, format!("task {name}"), message)
            .with_remedy("divide the topics among several tasks"));
    }

    if holds != before {
        task.restart_shards(at_ms);
        state.cutovers.remove(id);
    }
    if !reopened.is_empty() && state.allows(Feature::REOPENED_VERDICTS) {
        edit_verdicts(state, id, |verdicts| verdicts.reopen(reopened, at_ms));
    }
    if holds.is_empty() {
        state.topic_holds.remove(&name);
    } else {
        state.topic_holds.insert(name, holds);
    }
    Ok(CommandOutcome::Done)
}

/// Records that a paused copy is cut over as a whole, unless it has changed meanwhile.
pub(crate) fn record_cutover(
    state: &mut ClusterState,
    id: &TaskId,
    revision: u64,
    topics: &BTreeSet<String>,
) -> CommandOutcome {
    let is_complete = state.task(id).is_some_and(|task| {
        let holds = state.topic_holds(task.name());
        task.desired == Desired::Paused
            && task.revision == revision
            && !holds.is_empty()
            && topics.iter().all(|topic| holds.get(topic) == Some(&TopicHold::CutOver))
    });
    if !is_complete {
        return CommandOutcome::Unchanged;
    }
    state.cutovers.insert(id.clone(), revision);
    CommandOutcome::Done
}

fn is_stopped_by_cutover(hold: Option<TopicHold>) -> bool {
    matches!(hold, Some(TopicHold::CuttingOver | TopicHold::CutOver))
}

fn check_transition(
    task: &TaskName,
    topic: &str,
    from: Option<TopicHold>,
    to: Option<TopicHold>,
) -> Result<(), CommandRejection> {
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
    Err(CommandRejection::new(RejectionCode::Refused, format!("topic {topic}"), message)
        .with_remedy(remedy))
}
