//! Handles the results of work orders: passes them to a waiting caller, or records them.

use tidewire_coordinator_core::leader::routes::RoundId;
use tidewire_coordinator_core::{CommandKind, RaftCommand, Task, WorkKind};
use tidewire_proto::convert::{ConvertError, parsed, required};
use tidewire_proto::node::v1::WorkDone;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_shared::{Fault, FaultKind, NodeName, TaskId, TaskSpec};

use super::precheck::decode_report;
use crate::clock;
use crate::leader::LeaderHandle;
use crate::leader::term::WorkPurpose;

impl LeaderHandle {
    /// Handles a work order's result, or log lines, from a node.
    ///
    /// # Errors
    /// Fails if the message is malformed or does not match the order.
    pub(crate) async fn work_done(&self, done: WorkDone) -> Result<(), ConvertError> {
        if let Some(Outcome::Log(log)) = done.outcome {
            let node: NodeName = parsed("node", &done.node)?;
            self.append_logs(&node, done.instance, log.lines);
            return Ok(());
        }
        let Some(outcome) = done.outcome else {
            return Err(ConvertError::new("outcome", "is missing"));
        };

        let order = self.lock().as_mut().and_then(|term| {
            // Only the node that was sent an order can complete it.
            let is_addressee = term.orders.get(&done.id)?.node.as_str() == done.node;
            if is_addressee { term.orders.remove(&done.id) } else { None }
        });
        let Some(order) = order else { return Ok(()) };

        let finished_step = match (&order.purpose, &outcome) {
            (WorkPurpose::Precheck(task, kind, _), Outcome::Precheck(_))
            | (WorkPurpose::Step(task, kind @ WorkKind::CleanUp), Outcome::CleanUp(_)) => {
                Some((task.clone(), *kind))
            }
            _ => None,
        };

        for command in self.handle_result(order.purpose, outcome)? {
            let command = RaftCommand::internal(clock::wall_now(), command);
            // If the proposal fails, the next round reissues the work order.
            if let Err(error) = self.handle.propose(command).await {
                tracing::warn!(%error, "could not record the result of a work order; the order will be reissued");
            }
        }

        // Mark the step as done only now. Until its result is applied the step is still due, and a
        // reconcile round would order it again.
        if let Some((task, kind)) = finished_step {
            self.step_done(&task, kind);
        }
        self.wake();
        Ok(())
    }

    /// Passes a result to its waiting caller, or returns the commands that record it in the Raft
    /// log.
    fn handle_result(
        &self,
        purpose: WorkPurpose,
        outcome: Outcome,
    ) -> Result<Vec<CommandKind>, ConvertError> {
        let command = match (outcome, purpose) {
            (Outcome::Fault(fault), purpose) => {
                let fault = required("fault", Some(fault))?;
                if let Some(term) = self.lock().as_mut() {
                    term.fail_order(purpose, fault);
                }
                self.wake();
                None
            }
            (Outcome::Precheck(reported), WorkPurpose::Precheck(task, kind, revision)) => {
                let (report, clusters) = decode_report(reported)?;
                let (report, update) = self.finalize_report(&task, report, clusters);
                if update.is_some() && self.has_other_copy_tasks(&task) {
                    // Copy tasks that are prechecked concurrently do not know each other's cluster
                    // IDs. Record only the IDs; the next round repeats the precheck with them.
                    return Ok(update.into_iter().collect());
                }
                let record = match kind {
                    WorkKind::Revision => CommandKind::RecordRevision { task, revision, report },
                    WorkKind::Precheck | WorkKind::CleanUp | WorkKind::Sweep => {
                        CommandKind::RecordPrecheck { task, revision, report }
                    }
                };
                return Ok(update.into_iter().chain([record]).collect());
            }
            (response, WorkPurpose::Call(call)) => {
                // The caller may have stopped waiting.
                drop(call.send(Ok(response)));
                None
            }
            (Outcome::RouteProbed(probed), WorkPurpose::Probe(round, node)) => {
                self.probe_done(round, node, probed.unreachable_brokers);
                None
            }
            (Outcome::CleanUp(clean_up), WorkPurpose::Step(task, WorkKind::CleanUp)) => {
                Some(CommandKind::RemoveTask { task, left: clean_up.left })
            }
            (Outcome::CleanUp(clean_up), WorkPurpose::Step(task, WorkKind::Sweep)) => self
                .finish_sweep(&task, clean_up.left)
                .map(|left| CommandKind::RecordLeftovers { task, left }),
            _ => return Err(ConvertError::new("outcome", "does not match the work order")),
        };
        Ok(command.into_iter().collect())
    }

    /// Returns whether the task is one of several copy tasks.
    fn has_other_copy_tasks(&self, id: &TaskId) -> bool {
        let state = self.handle.state();
        state.task(id).is_some_and(is_copy_task)
            && state.tasks().filter(|task| is_copy_task(task)).nth(1).is_some()
    }

    /// Handles the result of a repeated cleanup, and returns the remaining objects if they have
    /// changed. An incomplete cleanup counts as a failed attempt, so retries back off.
    fn finish_sweep(&self, task: &TaskId, left: Vec<String>) -> Option<Vec<String>> {
        if left.is_empty() {
            self.step_done(task, WorkKind::Sweep);
            return Some(left);
        }
        if let Some(term) = self.lock().as_mut() {
            let reason = format!("could not drop all leftover objects: {}", left.join("; "));
            let fault = Fault::new(FaultKind::SourceState, format!("task {task}"), reason);
            term.observed.work_failed(task, WorkKind::Sweep, fault, clock::monotonic_now());
        }
        let recorded = self.handle.state();
        let update = recorded.leftovers_of(task).is_some_and(|recorded| recorded.left != left);
        update.then_some(left)
    }

    fn probe_done(&self, round: RoundId, node: NodeName, unreachable_brokers: Vec<String>) {
        if let Some(term) = self.lock().as_mut() {
            term.observed.probe_done(round, node, Ok(unreachable_brokers.into_iter().collect()));
        }
    }

    fn step_done(&self, task: &TaskId, kind: WorkKind) {
        if let Some(term) = self.lock().as_mut() {
            term.observed.work_done(task, kind);
        }
    }
}

fn is_copy_task(task: &Task) -> bool {
    matches!(task.spec().as_ref(), TaskSpec::KafkaToKafka(_))
}
