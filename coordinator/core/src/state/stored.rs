//! Frozen layouts of the replicated state, and their migrations to [`ClusterState`].
//!
//! bincode is positional, so each released format has its own list of fields here, named after the
//! format that introduced it. Format 9 has the serialized fields of the live types.
//!
//! The lists are serde remote definitions: adding a field to a live type does not compile until its
//! frozen layout says what older data gets instead, usually with `#[serde(skip)]` for the default.
//! Nested types without a layout here have never changed, and fixtures pin them. The procedure is
//! in docs/development/stored-data.md.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize};
use tidewire_shared::status::precheck::{ClusterIds, PrecheckReport, Waivers};
use tidewire_shared::{
    Acknowledgement, ClusterId, ConnectionName, Desired, Epoch, NodeName, SecretName,
    SnapshotRequest, TaskId, TaskName, TaskSpec,
};

use super::activity::TaskActivity;
use super::alert::Alerts;
use super::audit::AuditEntry;
use super::cluster::{ClusterState, Restored, TopicHolds};
use super::collections::{Ring, SharedMap};
use super::drill::Drills;
use super::node::RegisteredNode;
use super::registered::RegisteredResource;
use super::request::{RecentRequests, RequestDigest, RequestId};
use super::revocation::Revocations;
use super::table_summary::TableSummary;
use super::task::generation::Generation;
use super::task::history::{TaskEvent, TaskHistoryEntry};
use super::task::indicators::Indicators;
use super::task::removed::{Leftovers, RemovedTask};
use super::task::revision::{Revision, SpecDraft};
use super::task::shard::{Checkpoint, Shard, ShardOwner};
use super::task::{PrecheckState, Task, TaskFailure};
use super::token::Tokens;
use super::vault::Sealed;
use super::verdicts::CopyVerdicts;

/// Format 5: the state before it held secrets and Kafka cluster IDs.
#[derive(Debug, Deserialize)]
pub struct StateV5(#[serde(with = "ClusterStateV5")] ClusterState);

/// Format 6: adds stored secrets.
#[derive(Debug, Deserialize)]
pub struct StateV6(StateV5, BTreeMap<SecretName, RegisteredResource<Sealed>>);

/// Format 7: adds the Kafka cluster IDs of tasks.
#[derive(Debug, Deserialize)]
pub struct StateV7(StateV6, SharedMap<TaskId, ClusterIds>);

/// Format 8: adds the features of cluster version 2.
#[derive(Debug, Deserialize)]
pub struct StateV8 {
    older: StateV7,
    activity: TaskActivity,
    tokens: Tokens,
    drills: Drills,
    restored: Option<Restored>,
    snapshot_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    topic_holds: BTreeMap<TaskName, TopicHolds>,
}

/// Format 10: adds table summaries. Format 11 has the same layout.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateV10(ClusterState, BTreeMap<TaskId, Arc<TableSummary>>);

/// Format 12: adds the dismissed records of copies.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateV12(StateV10, BTreeMap<TaskId, u64>);

/// Format 13: adds the verdicts and cutovers of copies. Written at cluster version 7.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateV13(StateV12, SharedMap<TaskId, CopyVerdicts>, BTreeMap<TaskId, u64>);

/// Format 14: adds the digests of recent requests. Written at cluster version 8.
#[derive(Debug, Serialize, Deserialize)]
pub struct StateV14(StateV13, SharedMap<RequestId, RequestDigest>);

impl From<StateV14> for ClusterState {
    fn from(StateV14(older, digests): StateV14) -> Self {
        let mut state = Self::from(older);
        state.requests.digests = digests;
        state
    }
}

impl From<ClusterState> for StateV14 {
    fn from(mut state: ClusterState) -> Self {
        let digests = mem::take(&mut state.requests.digests);
        Self(state.into(), digests)
    }
}

impl From<StateV13> for ClusterState {
    fn from(StateV13(older, verdicts, cutovers): StateV13) -> Self {
        Self { verdicts, cutovers, ..older.into() }
    }
}

impl From<ClusterState> for StateV13 {
    fn from(mut state: ClusterState) -> Self {
        let verdicts = mem::take(&mut state.verdicts);
        let cutovers = mem::take(&mut state.cutovers);
        Self(state.into(), verdicts, cutovers)
    }
}

impl From<StateV12> for ClusterState {
    fn from(StateV12(older, dismissed_records): StateV12) -> Self {
        Self { dismissed_records, ..older.into() }
    }
}

impl From<ClusterState> for StateV12 {
    fn from(mut state: ClusterState) -> Self {
        let dismissed_records = mem::take(&mut state.dismissed_records);
        Self(state.into(), dismissed_records)
    }
}

impl From<StateV10> for ClusterState {
    fn from(StateV10(older, table_summaries): StateV10) -> Self {
        Self { table_summaries, ..older }
    }
}

impl From<ClusterState> for StateV10 {
    fn from(mut state: ClusterState) -> Self {
        let summaries = mem::take(&mut state.table_summaries);
        Self(state, summaries)
    }
}

impl From<StateV5> for ClusterState {
    fn from(StateV5(state): StateV5) -> Self {
        state
    }
}

impl From<StateV6> for ClusterState {
    fn from(StateV6(older, secrets): StateV6) -> Self {
        Self { secrets, ..older.into() }
    }
}

impl From<StateV7> for ClusterState {
    fn from(StateV7(older, clusters): StateV7) -> Self {
        Self { clusters, ..older.into() }
    }
}

impl From<StateV8> for ClusterState {
    fn from(state: StateV8) -> Self {
        let StateV8 { older, activity, tokens, drills, restored, snapshot_requests, topic_holds } =
            state;
        Self { activity, tokens, drills, restored, snapshot_requests, topic_holds, ..older.into() }
    }
}

#[derive(Deserialize)]
#[serde(remote = "ClusterState")]
struct ClusterStateV5 {
    cluster_id: Option<ClusterId>,
    cluster_version: u32,
    nodes: BTreeMap<NodeName, RegisteredNode>,
    #[serde(with = "TasksV5")]
    tasks: SharedMap<TaskId, Task>,
    requests: RecentRequests,
    removed: Ring<RemovedTask>,
    connections: BTreeMap<ConnectionName, RegisteredResource>,
    leftovers: BTreeMap<TaskId, Leftovers>,
    audit: Ring<AuditEntry>,
    alerts: Alerts,
    #[serde(skip)]
    secrets: BTreeMap<SecretName, RegisteredResource<Sealed>>,
    #[serde(skip)]
    clusters: SharedMap<TaskId, ClusterIds>,
    #[serde(skip)]
    activity: TaskActivity,
    #[serde(skip)]
    tokens: Tokens,
    #[serde(skip)]
    drills: Drills,
    #[serde(skip)]
    restored: Option<Restored>,
    #[serde(skip)]
    snapshot_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    #[serde(skip)]
    topic_holds: BTreeMap<TaskName, TopicHolds>,
    #[serde(skip)]
    revocations: Revocations,
    #[serde(skip)]
    last_backup_ms: Option<i64>,
    #[serde(skip)]
    repair_requests: BTreeMap<TaskName, Vec<SnapshotRequest>>,
    #[serde(skip)]
    table_summaries: BTreeMap<TaskId, Arc<TableSummary>>,
    #[serde(skip)]
    dismissed_records: BTreeMap<TaskId, u64>,
    #[serde(skip)]
    verdicts: SharedMap<TaskId, CopyVerdicts>,
    #[serde(skip)]
    cutovers: BTreeMap<TaskId, u64>,
}

#[derive(Deserialize)]
#[serde(remote = "Task")]
struct TaskV5 {
    id: TaskId,
    #[serde(with = "crate::state::spec_text")]
    spec: Arc<TaskSpec>,
    revision: u64,
    desired: Desired,
    created_at_ms: i64,
    updated_at_ms: i64,
    clearance: PrecheckState,
    precheck: Option<Arc<PrecheckReport>>,
    waivers: Waivers,
    failure: Option<TaskFailure>,
    newest_revision: u64,
    draft: Option<SpecDraft>,
    revisions: Ring<Revision>,
    #[serde(with = "HistoryV5")]
    deeds: Ring<TaskHistoryEntry>,
    indicators: Ring<Indicators>,
    shard_numbers: u32,
    #[serde(with = "ShardsV5")]
    shards: BTreeMap<u32, Shard>,
    predecessors: Vec<Generation>,
    retired: BTreeMap<u32, u64>,
}

#[derive(Deserialize)]
#[serde(remote = "Shard")]
struct ShardV5 {
    assignment: Option<ShardOwner>,
    epoch: Epoch,
    ordinal: u64,
    checkpoint: Option<Checkpoint>,
    crashed_on: BTreeSet<NodeName>,
    wanted_on: Option<NodeName>,
}

/// The layout of a task's history before its entries had events. The events are recovered from the
/// entries' descriptions.
enum HistoryV5 {}

impl HistoryV5 {
    fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Ring<TaskHistoryEntry>, D::Error> {
        let entries = Vec::<(i64, String, String)>::deserialize(deserializer)?.into_iter();
        Ok(entries
            .map(|(at_ms, by, what)| TaskHistoryEntry {
                at_ms,
                by,
                event: Self::event(&what),
                what,
            })
            .collect())
    }

    fn event(what: &str) -> Option<TaskEvent> {
        match what.split_once(' ') {
            None if matches!(what, "start" | "resume") => Some(TaskEvent::Resumed),
            Some(("rewind", _)) => Some(TaskEvent::Rewound),
            _ => {
                let (_node, error) = what.strip_prefix("failed on ")?.split_once(": ")?;
                Some(TaskEvent::Failed(Acknowledgement::ErrorText(error.to_owned())))
            }
        }
    }
}

/// Defines a `#[serde(with)]` adapter for a map whose values are stored in a frozen layout.
macro_rules! frozen_map {
    ($name:ident: $map:ident<$key:ty, $live:ty> as $layout:ty) => {
        enum $name {}

        impl $name {
            fn deserialize<'de, D: Deserializer<'de>>(
                deserializer: D,
            ) -> Result<$map<$key, $live>, D::Error> {
                type Layout = $layout;
                #[derive(Deserialize)]
                struct Value(#[serde(with = "Layout")] $live);
                let map = BTreeMap::<$key, Value>::deserialize(deserializer)?;
                Ok(map.into_iter().map(|(key, Value(value))| (key, value)).collect())
            }
        }
    };
}

frozen_map!(TasksV5: SharedMap<TaskId, Task> as TaskV5);
frozen_map!(ShardsV5: BTreeMap<u32, Shard> as ShardV5);
