//! Monitors the source's WAL and hosts, and the settings of the topics. Stops the pipeline when it
//! detects a change that invalidates what startup verified.

mod compaction;
mod hosts;
mod stream;
mod wal_holder;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::ArbiterHandle;
use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::{Feedback, SourceConnector};
use tidewire_shared::documents::spec::PostgresTask;
use tidewire_shared::{Lsn, WallTime};
use tokio::sync::{Notify, watch};

use self::compaction::PolicyMonitor;
pub(crate) use self::compaction::cleanup_policies;
use self::hosts::HostMonitor;
use self::stream::WalMonitor;
use super::snapshot::{TableStatus, TrackerLink};
use super::state::ShardContext;
use super::tables::{OwnedTables, TableOwner};
use crate::runtime::pipeline::Pipeline;

/// The timeout of a description of topics.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// One reading of the end of the source's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalEnd {
    pub(crate) lsn: Lsn,
    /// When the query was sent.
    pub(crate) read_at: WallTime,
    /// The slot's restart_lsn that the server is known to have saved to disk, or zero if unknown.
    pub(crate) slot_restart: Lsn,
}

/// What the monitors of a PostgreSQL source share.
pub(crate) struct SourceMonitor {
    /// The primary.
    pub(crate) source: SourceConnector,
    /// The server with the slot, unless that is the primary.
    pub(crate) standby: Option<SourceConnector>,
    pub(crate) slot: String,
    /// Identifies this shard's sessions on the server.
    pub(crate) owner: SessionOwner,
    /// The document at the startup. Its `objects` and rate limits may be outdated.
    pub(crate) task: PostgresTask,
    pub(crate) feedback: Feedback,
    pub(crate) target: KafkaSettings,
    pub(crate) tables: TableStatus,
    pub(crate) end: watch::Sender<WalEnd>,
    /// Requests an immediate heartbeat, if heartbeats are enabled.
    pub(crate) heartbeat_request: Option<Arc<Notify>>,
    pub(crate) context: ShardContext,
}

impl SourceMonitor {
    /// Starts the monitors and the owner of the tables. The owner has its own connection, so that
    /// table locks cannot delay the poll of the WAL's end.
    pub(super) fn spawn(
        self,
        pipeline: &Pipeline,
        arbiter: &ArbiterHandle,
        link: &TrackerLink,
        owned: OwnedTables,
    ) {
        let monitor = Arc::new(self);
        let jobs = &monitor.context.telemetry.jobs;
        let (hosts, hosts_link) = HostMonitor::new(&monitor);
        pipeline.spawn_periodic(arbiter, jobs, WalMonitor::new(&monitor, hosts_link));
        pipeline.spawn_periodic(arbiter, jobs, TableOwner::new(owned, &monitor, link.clone()));
        pipeline.spawn_periodic(arbiter, jobs, PolicyMonitor::new(&monitor, link.clone()));
        pipeline.spawn_periodic(arbiter, jobs, hosts);
    }

    fn slot_source(&self) -> &SourceConnector {
        self.standby.as_ref().unwrap_or(&self.source)
    }
}
