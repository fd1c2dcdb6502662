//! The leader's reconcile loop: passes state and observations to the core and executes the
//! resulting actions.

use std::time::{Duration, Instant};

use futures::future::join_all;
use tidewire_coordinator_core::{CommandKind, RaftCommand, may_renew, reconcile};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::LeaderHandle;
use super::dispatch::dispatch;
use super::term::LeaderTerm;
use crate::clock;
use crate::raft::ProposeError;

/// Maximum time between rounds.
const MAX_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum time between rounds.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// The loop that brings the nodes in line with the replicated state.
#[derive(Clone)]
pub(crate) struct ReconcileLoop {
    pub(crate) leader: LeaderHandle,
}

impl ReconcileLoop {
    /// Reconciles whenever this coordinator is the leader. Runs until dropped.
    pub(crate) async fn run(self) {
        let mut period = tokio::time::interval(MAX_ROUND_INTERVAL);
        period.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut state = self.leader.handle.watch_state();
        let mut raft = self.leader.handle.watch_raft();
        // Proposals in flight. Later rounds propose nothing until these complete, because they
        // would produce the same commands again.
        let mut in_flight: JoinSet<()> = JoinSet::new();

        loop {
            let open = tokio::select! {
                _ = period.tick() => true,
                () = self.leader.wakeup.notified() => true,
                changed = state.changed() => changed.is_ok(),
                changed = raft.changed() => changed.is_ok(),
                Some(_) = in_flight.join_next() => true,
            };
            if !open {
                return self.leader.resign();
            }
            // Remove the finished proposals, so that `is_empty` shows whether any is still running.
            while in_flight.try_join_next().is_some() {}

            let started = Instant::now();
            let commands = self.round(in_flight.is_empty());
            if !commands.is_empty() {
                in_flight.spawn(self.clone().submit_round(commands));
            }

            // A round holds the lock that heartbeats need, so longer rounds run less often.
            let pause = (started.elapsed() * 4).clamp(MIN_ROUND_INTERVAL, MAX_ROUND_INTERVAL);
            tokio::time::sleep(pause).await;
        }
    }

    /// Starts or drops the term if the leadership has changed, reconciles once, and sends the
    /// resulting directives and orders. Returns the commands to propose, which are none unless
    /// `may_propose` is set.
    fn round(&self, may_propose: bool) -> Vec<RaftCommand> {
        let leading = self.leader.handle.leader_term();
        let acked_at = self.leader.handle.quorum_acked_at();
        let now = clock::now();
        let mut guard = self.leader.lock();
        // Read the state under the lock so that it includes the registration of every open session.
        let state = self.leader.handle.state();

        let Some(number) = leading else {
            if guard.take().is_some() {
                tracing::info!("this coordinator is no longer the leader");
            }
            return Vec::new();
        };
        if guard.as_ref().is_none_or(|term| term.number != number) {
            tracing::info!(term = number, "this coordinator is now the leader");
            let term =
                guard.insert(LeaderTerm::new(number, &state, *self.leader.timing, now.monotonic));
            self.leader.inherit_files(term);
        }
        let Some(term) = guard.as_mut() else { return Vec::new() };

        self.leader.expire_files(term, now.monotonic);
        term.close_unknown(&state, now.monotonic);
        term.observed.tick(&state, now.monotonic);
        term.reports.retain(|node, _| state.node(node).is_some());
        term.copy_views.forget_removed(&state);
        term.forget_outdated_tables(&state, now.monotonic);
        term.withheld.retain(|shard, _| state.shard(shard).is_some());

        // Without a quorum, another leader may be active and this state may be stale.
        if !may_renew(acked_at, &self.leader.timing, now.monotonic) {
            term.observed.restart_grace_period(now.monotonic);
            return Vec::new();
        }
        let actions = reconcile(&state, &term.observed, now);
        dispatch(term, &state, &self.leader.vault, actions, may_propose, now.monotonic)
    }

    /// Proposes the commands of a round concurrently, except that checkpoints are applied first:
    /// another command may end the epoch in which they were reported.
    async fn submit_round(self, commands: Vec<RaftCommand>) {
        let (checkpoints, others): (Vec<_>, Vec<_>) = commands
            .into_iter()
            .partition(|command| matches!(command.kind, CommandKind::Checkpoints { .. }));
        for commands in [checkpoints, others] {
            join_all(commands.into_iter().map(|command| self.submit(command))).await;
        }
    }

    async fn submit(&self, command: RaftCommand) {
        match self.leader.handle.propose(command).await {
            Ok(outcome) => tracing::debug!(?outcome, "proposal applied"),
            // The state changed after this round. The next round reconciles again.
            Err(ProposeError::Rejected(rejection)) => {
                tracing::debug!(%rejection, "proposal rejected")
            }
            Err(error) => tracing::warn!(%error, "proposal failed"),
        }
    }
}

impl LeaderHandle {
    /// Drops the term and closes all sessions, so that nodes reconnect to the next leader.
    pub(crate) fn resign(&self) {
        *self.lock() = None;
    }
}
