//! Runs the source side of snapshots and repairs, and reports the state of each table.
//!
//! `tidewire_node_core::cdc::snapshot` merges the rows into the stream and explains the method.
//! An error here never stops the pipeline: the table waits and is tried again.

mod join;
mod read;
mod status;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::Recipient;
use tidewire_kafka::Settings;
use tidewire_node_core::cdc::decode::Charset;
use tidewire_node_core::cdc::holder::Owner;
use tidewire_node_core::cdc::snapshot::{MergerView, ReaderEvent};
use tidewire_node_core::cdc::table_rules::TableRule;
use tidewire_node_core::delivery::startup::TopicPin;
use tidewire_postgres::snapshot::Writer;
use tidewire_postgres::{Feedback, Source};
use tidewire_shared::spec::{Limits, PostgresTask, TableName};
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid};
use tokio::sync::{Notify, watch};

pub(crate) use status::TableStatus;

use super::pipeline::DecodeInput;
use super::publication::SourceObjects;
use super::state::{Neighbours, ShardContext};
use crate::runtime::stage::{Batch, forward};

/// How often a condition at the source is checked while a table waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a table waits after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How long a table waits for open transactions before that is reported.
const WRITER_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// What the snapshots of one pipeline need.
pub(crate) struct Snapshots {
    pub(crate) source: Source,
    pub(crate) objects: SourceObjects,
    pub(crate) task: PostgresTask,
    pub(crate) target: Settings,
    pub(crate) context: ShardContext,
    pub(crate) neighbours: Neighbours,
    pub(crate) topics: Vec<TopicPin>,
    pub(crate) owner: Owner,
    /// The rates at which rows are read.
    pub(crate) limits: Limits,
    /// The encoding of the stream's text; `None` for UTF-8.
    pub(crate) charset: Option<Charset>,
    /// Whether this server's stream must reconnect after a table has joined.
    pub(crate) must_reconnect: bool,
    pub(crate) feedback: Feedback,
    /// Requests an immediate heartbeat, if heartbeats are enabled.
    pub(crate) heartbeat_request: Option<Arc<Notify>>,
    pub(crate) status: TableStatus,
}

/// The connection to the decode stage.
#[derive(Clone)]
pub(crate) struct MergerLink {
    pub(crate) events: Recipient<Batch<DecodeInput>>,
    pub(crate) view: watch::Receiver<MergerView>,
}

impl MergerLink {
    pub(super) async fn send(&self, event: ReaderEvent) {
        forward(&self.events, DecodeInput::Snapshot(event)).await;
    }

    pub(super) fn view(&self) -> MergerView {
        self.view.borrow().clone()
    }

    /// Waits until the view changes, but no longer than the poll interval.
    async fn changed(&mut self) {
        self.changed_within(POLL_INTERVAL).await;
    }

    async fn changed_within(&mut self, limit: Duration) {
        // Without a sender, the pipeline is stopping.
        if let Ok(Err(_)) = tokio::time::timeout(limit, self.view.changed()).await {
            std::future::pending().await
        }
    }

    /// Waits until the view satisfies `condition`.
    async fn until(&mut self, condition: impl Fn(&MergerView) -> bool) {
        while !condition(&self.view()) {
            self.changed().await;
        }
    }
}

impl Snapshots {
    /// Works until the pipeline stops.
    pub(crate) async fn run(self, link: MergerLink) {
        let kill = &self.context.kill;
        let _guard = kill.guard("snapshot");
        let work = async {
            tokio::join!(join::run(&self, &link), Box::pin(read::run(&self, link.clone())))
        };
        tokio::select! {
            _ = work => {}
            () = kill.tripped() => {}
        }
    }

    fn flush_wal(&self, fence: Lsn) {
        flush_wal(&self.feedback, self.heartbeat_request.as_deref(), fence);
    }

    /// Returns the rule of a published table.
    fn rule(&self, table: TableOid) -> Option<&TableRule> {
        self.objects.tables().rule(&self.status.table(table)?.name)
    }
}

/// Requests a heartbeat if the stream is idle before `fence`. The server flushes the WAL of open
/// transactions only with a later commit.
pub(super) fn flush_wal(feedback: &Feedback, heartbeat_request: Option<&Notify>, fence: Lsn) {
    if let Some(request) = heartbeat_request
        && feedback.waits_at().is_some_and(|at| at < fence)
    {
        request.notify_one();
    }
}

/// Returns the error of a table that waits for an open transaction.
fn waits_for_writer(table: &TableName, writer: &Writer) -> Fault {
    let Writer { xid, holder, .. } = writer;
    let message = format!("waits for transaction {xid} of {holder}, which has written to it");
    Fault::new(FaultKind::SourceBusy, format!("table {table}"), message)
        .remedy("commit or roll back that transaction; the table then continues by itself")
}
