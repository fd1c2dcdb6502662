//! Work that runs only while this coordinator is the Raft leader.
//!
//! A [`LeaderTerm`] holds the leader's in-memory state. It starts empty and is dropped when
//! leadership ends, which closes all sessions. The core (`reconcile`) decides what to do, and this
//! module executes its actions: Raft proposals, directives on node sessions, and work orders on
//! work streams.
//!
//! ```text
//!   heartbeats, releases ─► Term.observed ─┐
//!   state (watch) ────────────────────────►├─ reconcile (core) ─► proposals │ directives │ orders
//!   clock, quorum ────────────────────────►┘
//! ```

mod activity;
mod audit;
pub(crate) mod certificates;
mod cluster_id_check;
mod comparisons;
pub(crate) mod copy_views;
mod dispatch;
mod drill;
mod failback;
mod files;
mod idle_wal;
mod indicators;
mod last_tables;
mod limits;
mod neighbours;
mod node_contact;
mod observation;
mod problems;
mod reconcile_loop;
mod session;
mod term;
mod verify;
mod work;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidewire_coordinator_core::{LeaderTiming, may_renew};
use tidewire_shared::{MonotonicTime, NodeName};
use tokio::sync::Notify;

pub(crate) use activity::ActivityReplicator;
pub(crate) use audit::{AuditLogger, DocumentAccess};
pub(crate) use certificates::CertificateRenewer;
pub(crate) use comparisons::CopyComparer;
pub(crate) use drill::{DrillError, DrillRunner};
pub(crate) use failback::{FailbackTranslator, are_opposite};
pub(crate) use idle_wal::IdleWalMonitor;
pub(crate) use indicators::IndicatorRecorder;
pub(crate) use limits::SizeError;
pub(crate) use neighbours::{in_use, other_topics, target_topic_rules};
pub(crate) use node_contact::NodeContactMonitor;
pub(crate) use observation::{wire_generation, wire_hint};
pub(crate) use reconcile_loop::ReconcileLoop;
pub(crate) use session::{OpenError, SessionKey};
pub(crate) use term::LeaderTerm;
pub(crate) use verify::RemoteVerification;
pub(crate) use work::{WorkError, order};

use crate::clock;
use crate::raft::RaftHandle;
use crate::vault::Vault;

/// A cheaply cloneable handle to the leader's state. On a follower it holds no [`LeaderTerm`].
#[derive(Clone, Debug)]
pub(crate) struct LeaderHandle {
    handle: RaftHandle,
    timing: Arc<LeaderTiming>,
    vault: Vault,
    term: Arc<Mutex<Option<LeaderTerm>>>,
    files: Arc<files::LatestFiles>,
    /// Triggers a reconcile round before the next tick.
    wakeup: Arc<Notify>,
    /// Serializes the requests that count against the size limits.
    used_space: Arc<tokio::sync::Mutex<limits::UsedSpace>>,
    /// What the members have reported about their certificates.
    certificates: Arc<certificates::CertificateReports>,
    /// Audit name of the API caller that uses this clone.
    caller: Arc<str>,
    recent_accesses: Arc<audit::RecentAccesses>,
    /// Number of calls with an invalid token that this coordinator has refused.
    pub(crate) failed_logins: Arc<AtomicU64>,
    /// When a node last called this coordinator, on the monotonic clock.
    node_contact_at: Arc<Mutex<MonotonicTime>>,
    /// Whether a drill may kill this process.
    allow_drills: bool,
}

impl LeaderHandle {
    /// Creates a handle with no term. The [`ReconcileLoop`] starts one when this coordinator is
    /// elected.
    pub(crate) fn new(handle: RaftHandle, timing: LeaderTiming, vault: Vault) -> Self {
        Self {
            handle,
            timing: Arc::new(timing),
            vault,
            term: Arc::default(),
            files: Arc::default(),
            wakeup: Arc::default(),
            used_space: Arc::default(),
            certificates: Arc::default(),
            caller: Arc::default(),
            recent_accesses: Arc::default(),
            failed_logins: Arc::default(),
            node_contact_at: Arc::default(),
            allow_drills: false,
        }
    }

    /// Returns a clone that attributes requests to `caller`.
    pub(crate) fn on_behalf_of(&self, caller: &str) -> Self {
        Self { caller: Arc::from(caller), vault: self.vault.for_call(), ..self.clone() }
    }

    /// Returns the caller's name for the audit log, or an empty string.
    pub(crate) fn caller(&self) -> &str {
        &self.caller
    }

    /// Returns whether the node has an open session with this coordinator.
    pub(crate) fn has_open_session(&self, node: &NodeName) -> bool {
        let term = self.lock();
        let session = term.as_ref().and_then(|term| term.observed.session(node));
        session.is_some_and(|session| session.closed_at.is_none())
    }

    /// Returns the Raft handle.
    pub(crate) fn handle(&self) -> &RaftHandle {
        &self.handle
    }

    /// Returns the vault that encrypts and decrypts stored secrets.
    pub(crate) fn vault(&self) -> &Vault {
        &self.vault
    }

    /// Returns the configured timeouts and intervals.
    pub(crate) fn timing(&self) -> &LeaderTiming {
        &self.timing
    }

    /// Locks the current term, which is `None` on a follower.
    ///
    /// Hold the lock briefly, and never across an `await`.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Option<LeaderTerm>> {
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether this coordinator leads, has a recent quorum and has initialized its term.
    /// Without a quorum, another leader may already have changed the state.
    pub(crate) fn is_leader(&self) -> bool {
        self.quorum_term().is_some() && self.lock().is_some()
    }

    /// Returns the Raft term if this coordinator leads and a quorum has recently acknowledged it.
    pub(crate) fn quorum_term(&self) -> Option<u64> {
        let has_quorum =
            may_renew(self.handle.quorum_acked_at(), &self.timing, clock::monotonic_now());
        if has_quorum { self.handle.leader_term() } else { None }
    }

    fn wake(&self) {
        self.wakeup.notify_one();
    }
}
