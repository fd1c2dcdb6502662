//! Decides when the owner of the tables runs its next round, and how much that round does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_postgres::Sql;
use tidewire_postgres::catalog::newest_relation;
use tidewire_shared::{Fault, Lsn, TableOid};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::link::TableSetOutlet;
use crate::cdc::snapshot::TrackerLink;
use crate::cdc::state::ShardContext;
use crate::runtime::assignment::ShardAssignment;
use crate::timing::TIMING;

/// The shortest pause between two probes for a new table, and before an extra observation.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// The stream has a commit slightly before queries see it.
const VISIBILITY_DELAY: Duration = Duration::from_millis(100);
/// How long a probe may take. A round then finds out what is wrong with the connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a round that was needed, no probe starts for this many times the round's duration. That
/// bounds the load on a source that creates tables all the time.
const PAUSES_PER_ROUND: u32 = 2;
/// The pause after a round that was needed and has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Why a round runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoundKind {
    /// A table has joined or was altered, and its definition has to be read.
    Observation,
    /// The interval has passed. The round may skip what no DDL has changed.
    Periodic,
    /// A stage, the user, a new table or a new partition needs a new set.
    Needed,
}

pub(super) struct RoundTimer {
    updates: watch::Receiver<Arc<ShardAssignment>>,
    link: TrackerLink,
    stream_lsn: watch::Receiver<Lsn>,
    grown_topics: watch::Receiver<BTreeMap<String, u32>>,
    /// The kind of the round that is due.
    kind: RoundKind,
    /// The kind of the round at `poll_at`.
    poll_kind: RoundKind,
    begun_at: Instant,
    poll_at: Instant,
    probe_at: Instant,
    /// The newest table or index before the last listing.
    newest_relation: TableOid,
}

impl RoundTimer {
    pub(super) fn new(
        context: &ShardContext,
        link: TrackerLink,
        stream_lsn: watch::Receiver<Lsn>,
        grown_topics: watch::Receiver<BTreeMap<String, u32>>,
    ) -> Self {
        let now = Instant::now();
        Self {
            updates: context.updates.clone(),
            link,
            stream_lsn,
            grown_topics,
            kind: RoundKind::Needed,
            poll_kind: RoundKind::Needed,
            begun_at: now,
            poll_at: now,
            probe_at: now,
            newest_relation: TableOid::INVALID,
        }
    }

    /// Waits until a round is due. `sql` is the owner's connection, if it has one.
    pub(super) async fn wait(&mut self, sql: Option<&Sql>, outlet: &mut TableSetOutlet) {
        let Self { updates, link, stream_lsn, grown_topics, .. } = self;
        let unobserved = async {
            sleep(PROBE_INTERVAL).await;
            link.wait_until(|view| !view.has_observation && !view.in_force.are_all_observed())
                .await;
        };
        let probe = Probe { sql, stream_lsn, newest_relation: self.newest_relation };
        self.kind = tokio::select! {
            biased;
            () = outlet.wait_for_need() => RoundKind::Needed,
            Ok(()) = updates.changed() => RoundKind::Needed,
            Ok(()) = grown_topics.changed() => RoundKind::Needed,
            () = sleep_until(self.poll_at) => self.poll_kind,
            () = unobserved => RoundKind::Observation,
            () = probe.wait(self.probe_at) => RoundKind::Needed,
        };
    }

    pub(super) fn begin_round(&mut self, is_awaited: bool) -> RoundKind {
        self.begun_at = Instant::now();
        if is_awaited { RoundKind::Needed } else { self.kind }
    }

    pub(super) fn end_round(&mut self, kind: RoundKind, has_succeeded: bool) {
        let now = Instant::now();
        if kind == RoundKind::Observation {
            return;
        }
        self.probe_at = now;
        if kind == RoundKind::Needed {
            self.probe_at += self.begun_at.elapsed() * PAUSES_PER_ROUND;
        }
        if kind == RoundKind::Needed && !has_succeeded {
            self.poll_kind = RoundKind::Needed;
            self.poll_at = now + RETRY_INTERVAL;
        } else {
            self.poll_kind = RoundKind::Periodic;
            self.poll_at = now + TIMING.objects_poll;
        }
    }

    /// Notes that a listing of the source follows, which has the tables that exist now.
    pub(super) async fn note_listing(&mut self, sql: &Sql) -> Result<(), Fault> {
        self.newest_relation = newest_relation(sql).await?;
        Ok(())
    }

    /// Returns the partition counts of the topics that have last been seen to grow.
    pub(super) fn take_grown_topics(&mut self) -> BTreeMap<String, u32> {
        self.grown_topics.borrow_and_update().clone()
    }

    pub(super) fn newest_revision(&self) -> u64 {
        self.updates.borrow().revision
    }

    /// Returns the shard's newest assignment.
    pub(super) fn take_assignment(&mut self) -> Arc<ShardAssignment> {
        Arc::clone(&self.updates.borrow_and_update())
    }
}

/// Looks for a new table or index whenever the stream has advanced, and so never on an idle source.
struct Probe<'a> {
    sql: Option<&'a Sql>,
    stream_lsn: &'a mut watch::Receiver<Lsn>,
    newest_relation: TableOid,
}

impl Probe<'_> {
    /// Returns once there is one, or if the source does not tell.
    async fn wait(self, not_before: Instant) {
        let Some(sql) = self.sql else { return std::future::pending().await };
        sleep_until(not_before).await;
        while self.stream_lsn.changed().await.is_ok() {
            sleep(VISIBILITY_DELAY).await;
            if timeout(PROBE_TIMEOUT, newest_relation(sql)).await != Ok(Ok(self.newest_relation)) {
                return;
            }
            sleep(PROBE_INTERVAL).await;
        }
        std::future::pending().await
    }
}
