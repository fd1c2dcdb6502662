//! Passes the results of `task verify` to the pipeline that stores the tables' verdicts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_cdc::checks::backfill::periodic::OBSERVATIONS;
use tidewire_cdc::checks::verify::{TableEvidence, TableHistory};
use tidewire_cdc::stream::tracker::TrackerMessage;
use tidewire_cdc::tables::table_state::{Comparer, TableEvent};
use tidewire_shared::{ShardId, TablePositions};
use tokio::sync::mpsc;

use super::table::VerifiedTable;
use crate::cdc::backfill::TrackerLink;
use crate::clock::wall_now;
use crate::runtime::exit::PartResult;
use crate::runtime::repeating::RepeatingPart;

/// A verification waits if the differences of this many groups of tables are held back.
const MAX_HELD_MESSAGES: usize = 64;

/// The running pipelines of this node. A work order has no other way to reach one.
static PIPELINES: Mutex<BTreeMap<ShardId, PipelineInbox>> = Mutex::new(BTreeMap::new());

#[derive(Clone)]
struct PipelineInbox {
    link: TrackerLink,
    differences: mpsc::Sender<HeldMessage>,
}

/// A message that waits until the pipeline has made this many observations of the catalog.
struct HeldMessage {
    observations: u64,
    message: TrackerMessage,
}

/// Holds back the differences that `task verify` has found, until the task has looked for DDL and
/// dead letters that explain them.
pub(crate) struct RequestedDifferences {
    inbox: PipelineInbox,
    held: mpsc::Receiver<HeldMessage>,
}

impl RequestedDifferences {
    /// Lets verifications reach the pipeline of a shard until it ends.
    pub(crate) fn new(shard: ShardId, link: TrackerLink) -> Self {
        let (differences, held) = mpsc::channel(MAX_HELD_MESSAGES);
        let inbox = PipelineInbox { link, differences };
        pipelines().insert(shard, inbox.clone());
        Self { inbox, held }
    }
}

impl RepeatingPart for RequestedDifferences {
    async fn step(&mut self) -> PartResult {
        let link = &mut self.inbox.link;
        if let Some(HeldMessage { observations, message }) = self.held.recv().await {
            link.wait_for_observations(observations).await;
            link.send(message).await;
        }
        Ok(None)
    }
}

impl Drop for RequestedDifferences {
    fn drop(&mut self) {
        pipelines().retain(|_, inbox| !inbox.differences.same_channel(&self.inbox.differences));
    }
}

fn pipelines() -> MutexGuard<'static, BTreeMap<ShardId, PipelineInbox>> {
    PIPELINES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reports one verification to a pipeline. Nothing more is stored once that pipeline has ended.
pub(super) struct VerdictWriter {
    inbox: PipelineInbox,
    comparer: Comparer,
}

impl VerdictWriter {
    /// Returns `None` unless the shard runs on this node.
    pub(super) fn of(shard: &ShardId, verification: u64) -> Option<Self> {
        let inbox = pipelines().get(shard)?.clone();
        Some(Self { inbox, comparer: Comparer::Request(verification) })
    }

    /// Returns the state of the task's tables.
    pub(super) fn tables(&self) -> Arc<TablePositions> {
        self.inbox.link.view().tables
    }

    /// Announces the comparison of `tables`, and gives them their history. Returns the state of the
    /// task's tables.
    pub(super) async fn begin(
        &self,
        tables: impl Iterator<Item = &mut VerifiedTable>,
    ) -> Arc<TablePositions> {
        let state = self.tables();
        let mut events = Vec::new();
        for table in tables {
            table.history = TableHistory::of(&state, table.oid);
            events.push((table.oid, TableEvent::ComparisonBegun(self.comparer, wall_now())));
        }
        self.send(TrackerMessage::Tables(events)).await;
        state
    }

    /// Reports the results of `tables`, whose comparison began in this `state`.
    pub(super) async fn end(
        &self,
        tables: impl Iterator<Item = &VerifiedTable>,
        state: &TablePositions,
    ) {
        let mut differences = Vec::new();
        let mut others = Vec::new();
        for table in tables {
            let finding = table.finding(&TableEvidence::default(), Some(state));
            let events = if finding.is_difference() { &mut differences } else { &mut others };
            let ended = TableEvent::ComparisonEnded(self.comparer, wall_now(), finding);
            events.push((table.oid, ended));
        }

        self.send(TrackerMessage::Tables(others)).await;
        if !differences.is_empty() {
            let observations = self.inbox.link.view().observations + u64::from(OBSERVATIONS);
            let message = TrackerMessage::Tables(differences);
            drop(self.inbox.differences.send(HeldMessage { observations, message }).await);
        }
    }

    async fn send(&self, message: TrackerMessage) {
        tokio::select! {
            () = self.inbox.link.send(message) => {}
            () = self.inbox.differences.closed() => {}
        }
    }
}
