//! The requests that the comparison actor of a shard accepts.

use std::sync::Arc;

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::snapshot::backfill::{ComparisonMode, ComparisonRequest, TableOutcomes};
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::SourceConnector;
use tidewire_proto::node::v1::VerifyStart;
use tidewire_shared::{Fault, TableOid};
use tokio::sync::{mpsc, oneshot, watch};

use super::KeyFile;
use crate::cdc::snapshot::{Backfills, TableStatus, TrackerLink};
use crate::cdc::state::{OtherTasks, ShardContext};
use crate::runtime::verification::{ComparisonClass, ComparisonQueue, ended};

pub(super) type RepairResult = Result<TableOutcomes<KeyFile>, Fault>;

pub(super) enum ComparisonCall {
    Verify(VerifyOrder),
    /// The comparison of a repair or a check, which stops once the receiver is dropped.
    Repair(ComparisonRequest, oneshot::Sender<RepairResult>),
}

/// What comparisons need of a pipeline.
pub(super) struct PipelineAccess {
    pub(super) context: ShardContext,
    pub(super) owner: SessionOwner,
    pub(super) source: SourceConnector,
    pub(super) target: KafkaSettings,
    pub(super) other_tasks: OtherTasks,
    pub(super) status: TableStatus,
    pub(super) link: TrackerLink,
}

/// The leader's order for `task verify`.
#[derive(Debug)]
pub(crate) struct VerifyOrder {
    /// The ID under which the leader polls the results.
    pub(crate) id: u64,
    pub(crate) options: VerifyOptions,
    /// Receives whether the comparison has started.
    pub(crate) reply: oneshot::Sender<Result<(), Fault>>,
}

#[derive(Debug)]
pub(crate) struct VerifyOptions {
    /// The names of the tables to compare, or none for all.
    pub(super) tables: Vec<String>,
    pub(super) show_keys: bool,
    /// The tables that wait to be published, or for their snapshot.
    pub(super) pending_tables: Vec<TableOid>,
    /// The topics that the task reports for its tables.
    pub(super) table_topics: Vec<String>,
}

impl From<VerifyStart> for VerifyOptions {
    fn from(order: VerifyStart) -> Self {
        let request = order.request.unwrap_or_default();
        Self {
            tables: request.tables,
            show_keys: request.show_keys,
            pending_tables: order.pending_tables.into_iter().map(TableOid).collect(),
            table_topics: order.table_topics,
        }
    }
}

/// The address of a shard's comparison actor. A request that the actor cannot take is dropped,
/// which closes the channel for its result.
#[derive(Clone)]
pub(crate) struct ShardComparisons {
    pub(super) calls: mpsc::Sender<ComparisonCall>,
    pub(super) pipeline: watch::Sender<Option<Arc<PipelineAccess>>>,
    pub(super) queue: ComparisonQueue,
}

impl ShardComparisons {
    /// Lets the comparisons use the pipeline of `backfills` from now on.
    pub(in crate::cdc) fn attach(&self, backfills: &Backfills, link: &TrackerLink) {
        let Backfills { context, owner, source, target, other_tasks, status, .. } = backfills;
        self.pipeline.send_replace(Some(Arc::new(PipelineAccess {
            context: context.clone(),
            owner: owner.clone(),
            source: source.clone(),
            target: target.clone(),
            other_tasks: other_tasks.clone(),
            status: status.clone(),
            link: link.clone(),
        })));
    }

    pub(crate) fn verify(&self, order: VerifyOrder) {
        drop(self.calls.try_send(ComparisonCall::Verify(order)));
    }

    /// Whether the comparison of a repair or a check could start without waiting for another task.
    pub(in crate::cdc) fn can_repair(&self) -> bool {
        self.queue.is_free(ComparisonClass::Repair)
    }

    pub(in crate::cdc) fn repair(&self, request: ComparisonRequest) -> RepairComparison {
        let (reply, result) = oneshot::channel();
        let tables = request.tables.keys().copied().collect();
        let mode = request.mode;
        drop(self.calls.try_send(ComparisonCall::Repair(request, reply)));
        RepairComparison { tables, mode, result }
    }
}

/// The comparison of a repair or a check. Dropping it stops the comparison.
pub(crate) struct RepairComparison {
    pub(crate) tables: Vec<TableOid>,
    pub(crate) mode: ComparisonMode,
    result: oneshot::Receiver<RepairResult>,
}

impl RepairComparison {
    /// Returns the result once the comparison has finished.
    pub(crate) fn try_result(&mut self) -> Option<RepairResult> {
        match self.result.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => None,
            result => Some(result.unwrap_or_else(|_| Err(ended()))),
        }
    }
}
