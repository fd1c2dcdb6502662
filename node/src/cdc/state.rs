//! What the parts of a CDC pipeline share, and what a shard keeps from one pipeline to the next.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidewire_cdc::compare::schedule::{ChangeCounts, is_busy};
use tidewire_cdc::replication::catch_up::StreamReason;
use tidewire_cdc::replication::topology::CopyTracker;
use tidewire_proto::node::v1::ConfirmOwnershipRequest;
use tidewire_shared::documents::spec::{Limits, PostgresTask};
use tidewire_shared::{Fault, FaultKind, TableOid};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::compare::{RepairComparison, ShardComparisons};
use super::tables::TopicDemand;
use crate::leader::LeaderClient;
use crate::runtime::assignment::ShardAssignment;
use crate::runtime::delivery::SharedSizeLimit;
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;

/// How long the stream waits for the leader's list of other tasks' topics before it reuses the last
/// list.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The handles through which the stages and monitors of a pipeline reach their shard.
#[derive(Clone)]
pub(crate) struct ShardContext {
    /// The shard's report and its task log.
    pub(crate) telemetry: ShardTelemetry,
    /// Stops this pipeline. Each pipeline of the shard has its own kill switch.
    pub(crate) kill: KillSwitch,
    pub(crate) state: CdcState,
    pub(crate) size_limit: SharedSizeLimit,
    /// The shard's newest assignment. It differs from that of the startup at most in the task's
    /// requests, `objects` and rate limits.
    pub(crate) updates: watch::Receiver<Arc<ShardAssignment>>,
}

impl ShardContext {
    /// Returns the newest revision of the task's document.
    pub(super) fn task(&self) -> Result<PostgresTask, Fault> {
        self.updates.borrow().spec.as_postgres().cloned().ok_or_else(|| {
            Fault::new(FaultKind::Internal, "assignment", "is not for a PostgreSQL task")
        })
    }

    /// Returns the limits in that revision.
    pub(super) fn limits(&self) -> Limits {
        self.updates.borrow().spec.as_postgres().map_or_else(Limits::default, |task| task.limits)
    }

    /// Whether the task has a backlog, or a snapshot or a repair that can run.
    pub(super) fn is_busy(&self) -> bool {
        let status = &self.telemetry.status;
        let report = status.report();
        status.read_tables(|tables| is_busy(&report, tables))
    }
}

/// A shared handle to the state that outlives a pipeline on the same node. An owner on another node
/// rediscovers all of this state by itself.
#[derive(Clone)]
pub(crate) struct CdcState {
    pub(crate) comparisons: ShardComparisons,
    inner: Arc<Mutex<CdcStateInner>>,
}

#[derive(Default)]
pub(super) struct CdcStateInner {
    /// It outlives a restart, because a topic can need a new producer.
    pub(super) demand: TopicDemand,
    /// The running comparison of a repair or check. It outlives a restart, because a large table
    /// can take longer to compare than the time between two restarts.
    pub(super) comparison: Option<RepairComparison>,
    /// The changes of each table at the last poll of the source's statistics, and when that was.
    pub(super) change_counts: BTreeMap<TableOid, ChangeCounts>,
    pub(super) statistics_polled_at: Option<Instant>,
    /// The end of the pause after an error in reading a backlog by SQL.
    pub(super) streams_until: Option<Instant>,
    /// The last logged reason for streaming a backlog instead of reading it by SQL.
    pub(super) declined: Option<StreamReason>,
    /// Since when the standby with the slot has been unreachable, while the primary was not.
    pub(super) standby_missing_since: Option<Instant>,
    pub(super) slot_copies: CopyTracker,
}

impl CdcState {
    pub(crate) fn new(comparisons: ShardComparisons) -> Self {
        Self { comparisons, inner: Arc::default() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, CdcStateInner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Asks the leader about the cluster's other tasks.
#[derive(Clone)]
pub(crate) struct OtherTasks {
    pub(crate) leader: LeaderClient,
    /// The request that identifies the shard to the leader.
    pub(crate) request: ConfirmOwnershipRequest,
    /// The topics in the leader's last response.
    pub(crate) known_topics: watch::Sender<Option<Vec<String>>>,
}

impl OtherTasks {
    /// Returns the names and patterns of the topics that other tasks may share with this task.
    pub(super) async fn topics(&self) -> Result<Vec<String>, Fault> {
        let request = ConfirmOwnershipRequest { with_other_topics: true, ..self.request.clone() };
        let topics = self.leader.confirm(request).await?.other_topics;
        self.known_topics.send_replace(Some(topics.clone()));
        Ok(topics)
    }

    /// Like [`Self::topics`], but repeats the last response while there is no leader, because no
    /// task starts then.
    pub(super) async fn last_known_topics(&self) -> Result<Vec<String>, Fault> {
        let Some(known) = self.known_topics.borrow().clone() else { return self.topics().await };
        match timeout(LEADER_TIMEOUT, self.topics()).await {
            Ok(Ok(topics)) => Ok(topics),
            Ok(Err(_)) | Err(_) => Ok(known),
        }
    }
}
