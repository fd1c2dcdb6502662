//! Starts and advances drills. A drill drains and resumes its node in the same log entries, so no
//! failure can leave the node drained. A node that an operator has drained too is not resumed.

use std::sync::Arc;

use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{DrillStage, NodeName};

use super::node;
use crate::state::cluster::ClusterState;
use crate::state::drill::{Drill, MAX_DRILLS, StoredDrill};
use crate::state::node::DrainCause;
use crate::state::outcome::{ApplyResult, CommandOutcome, CommandRejection, RejectionCode};

impl ClusterState {
    /// Returns the ID for a new drill.
    ///
    /// # Errors
    /// `Refused` while another drill is running.
    pub fn next_drill_id(&self) -> Result<u64, CommandRejection> {
        let Some(Drill { id, .. }) = self.running_drill() else {
            return Ok(self.drills().next_back().map_or(1, |last| last.id + 1));
        };
        let message = "is still running, and only one drill runs at a time";
        Err(CommandRejection::new(RejectionCode::Refused, format_args!("drill {id}"), message)
            .with_remedy(format!("wait for it with `tidewire drill get {id} --wait`")))
    }
}

/// Stores a new drill, or a later stage of the running one. A `drain-node` drill also drains its
/// victim on entering `Recovering`, and resumes it on finishing.
pub(super) fn record(state: &mut ClusterState, drill: &Arc<Drill>) -> ApplyResult {
    let stale = || {
        let object = format!("drill {}", drill.id);
        CommandRejection::new(RejectionCode::Stale, object, "has already passed this stage")
    };
    let mut stored = StoredDrill(Arc::clone(drill));

    if drill.stage == DrillStage::Preparing {
        if state.next_drill_id()? != drill.id {
            return Err(stale());
        }
        state.drills.0.push(stored, MAX_DRILLS);
        return Ok(CommandOutcome::Done);
    }

    let running = state
        .running_drill()
        .filter(|running| running.id == drill.id && running.stage < drill.stage);
    let running = running.ok_or_else(stale)?;
    let was_injected = running.stage > DrillStage::Preparing;
    let mut drained_by_operator = running.report.drained_by_operator;

    if drill.plan.fault == DrillFault::DrainNode
        && let Some(victim) = drill.plan.victim.node().filter(|name| state.node(name).is_some())
    {
        if drill.stage == DrillStage::Recovering {
            let outcome = node::drain(state, victim, DrainCause::Asked)?;
            // The drain changes nothing if an operator has already drained the node.
            drained_by_operator = outcome == CommandOutcome::Unchanged;
        } else if drill.stage == DrillStage::Finished && was_injected && !drained_by_operator {
            node::resume(state, victim)?;
        }
        Arc::make_mut(&mut stored.0).report.drained_by_operator = drained_by_operator;
    }

    *state.drills.0.last_mut().ok_or_else(stale)? = stored;
    Ok(CommandOutcome::Done)
}

/// Drains a node at the request of an operator or the node itself. If an operator drains the node
/// that a drill has drained, the drill no longer resumes that node.
pub(super) fn drain_node(
    state: &mut ClusterState,
    name: &NodeName,
    cause: DrainCause,
) -> ApplyResult {
    let outcome = node::drain(state, name, cause)?;
    let would_resume = state.running_drill().is_some_and(|drill| {
        drill.plan.fault == DrillFault::DrainNode
            && drill.plan.victim.node() == Some(name)
            && drill.stage > DrillStage::Preparing
            && !drill.report.drained_by_operator
    });
    if would_resume
        && cause == DrainCause::Asked
        && let Some(StoredDrill(drill)) = state.drills.0.last_mut()
    {
        Arc::make_mut(drill).report.drained_by_operator = true;
        return Ok(CommandOutcome::Done);
    }
    Ok(outcome)
}

/// Returns the object and the action for the audit log.
pub(super) fn describe(drill: &Drill) -> Option<(String, String)> {
    let plan = &drill.plan;
    let action = match drill.stage {
        DrillStage::Preparing => format!("start {} for task {}", plan.fault, plan.task_name),
        DrillStage::Recovering => format!("{} {}", plan.fault, plan.victim.name()),
        DrillStage::Verifying | DrillStage::Finished => drill.result()?.to_string(),
    };
    Some((format!("drill {}", drill.id), action))
}
