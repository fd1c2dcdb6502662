//! Evaluates all alert rules on the leader once per second.

use std::time::Duration;

use tidewire_coordinator_core::{AlertTransition, CommandKind, RaftCommand, may_renew};

use crate::clock;
use crate::leader::LeaderHandle;

const EVALUATION_INTERVAL: Duration = Duration::from_secs(1);

/// The loop that fires and resolves alerts.
pub(crate) struct AlertEvaluator {
    pub(crate) leader: LeaderHandle,
}

impl AlertEvaluator {
    /// Evaluates alerts until the coordinator stops. Idle while this coordinator is not the leader.
    pub(crate) async fn run(self) {
        loop {
            tokio::time::sleep(EVALUATION_INTERVAL).await;
            let moves = self.alert_transitions();
            if moves.is_empty() {
                continue;
            }
            for transition in &moves {
                tracing::info!(task = %transition.task, alert = %transition.alert, step = ?transition.step, "alert transition");
            }
            let kind = CommandKind::MoveAlerts { moves };
            // Await the proposal so that the next evaluation sees its effect. Transitions that are
            // not committed are detected again.
            if let Err(error) =
                self.leader.handle().propose(RaftCommand::internal(clock::wall_now(), kind)).await
            {
                tracing::warn!(%error, "could not record alert transitions");
            }
        }
    }

    fn alert_transitions(&self) -> Vec<AlertTransition> {
        if !self.leader.is_leader() {
            return Vec::new();
        }
        let now = clock::now();
        // Without a quorum nothing can be committed, and another leader may be active.
        if !may_renew(self.leader.handle().quorum_acked_at(), self.leader.timing(), now.monotonic) {
            return Vec::new();
        }
        let state = self.leader.handle().state();
        let mut term = self.leader.lock();
        let Some(term) = term.as_mut() else { return Vec::new() };
        term.record_problems(&state, now);

        let clear_after = self.leader.timing().alert_clear;
        term.alerts.evaluate(&state, &term.observed, &term.idle_wal, now, clear_after)
    }
}
