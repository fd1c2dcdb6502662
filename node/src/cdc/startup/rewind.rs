//! Implements `tidewire task rewind` and `task recover` for a stopped PostgreSQL task.
//!
//! A concurrent startup is safe. With exactly_once, the producer that is initialised last fences
//! the other, and a newer owner is recognized by the epoch of its claim
//! (`tidewire_cdc::replication::rewind`). With at_least_once, the coordinators reject positions
//! from a stale epoch.

use std::time::Duration;

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::replication::publication_mark::PublicationSnapshot;
use tidewire_cdc::replication::reconnect::{ExpectedSlot, confirmed_lsn, is_lost};
use tidewire_cdc::replication::rewind::{RewindInput, RewindPlan, check_rewindable, intact};
use tidewire_cdc::tables::objects::TopicNames;
use tidewire_delivery::startup::PositionEntry;
use tidewire_postgres::{SlotServer, SourceConnector, Sql, publication_mark, slot};
use tidewire_proto::node::v1 as pb;
use tidewire_proto::task::v1 as wire;
use tidewire_shared::documents::spec::{Delivery, PostgresTask};
use tidewire_shared::{ClusterId, Fault, FaultKind, Lsn, NodeName, PgPosition, WalRewindTarget};
use tidewire_supervisor::fault_point;

use super::primary::Primary;
use super::recover::RecoveryCourse;
use super::target;
use crate::cdc::publication::SourceObjects;
use crate::cdc::wal;
use crate::runtime::assignment::ShardAssignment;

/// How long slot creation may wait for open transactions. The rewind request blocks for this time.
const SLOT_CREATION_TIMEOUT: Duration = Duration::from_secs(300);

/// The operation that moves the position of a stopped task.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RepositionGoal {
    Rewind(WalRewindTarget),
    /// A recovery. An automatic recovery, which the user has not confirmed, is allowed only for a
    /// lost slot.
    Recover {
        is_automatic: bool,
    },
}

/// The shard of a task that is not running.
pub(crate) struct StoppedCdcShard<'a> {
    pub(crate) spec: &'a PostgresTask,
    pub(crate) assignment: &'a ShardAssignment,
    pub(crate) cluster: &'a ClusterId,
    pub(crate) node: &'a NodeName,
}

impl StoppedCdcShard<'_> {
    /// Moves the shard's position. With `dry_run`, only describes the effect.
    pub(crate) async fn reposition(
        &self,
        goal: RepositionGoal,
        dry_run: bool,
    ) -> Result<pb::RewindDone, Fault> {
        let Self { spec, assignment, cluster, node } = *self;
        let mut target = target(spec, assignment, cluster, node)?;
        let latest = match spec.delivery {
            // A dry run must not fence the task's producer.
            Delivery::ExactlyOnce if dry_run => target.read_positions(assignment.hint).await?,
            delivery => target.stopped_position(delivery, assignment).await?,
        };
        let latest: PositionEntry<PgPosition> = check_rewindable(latest, assignment.epoch)?;

        let owner = SessionOwner {
            cluster: cluster.clone(),
            shard: assignment.shard.clone(),
            epoch: assignment.epoch,
        };
        let all = SourceConnector::new(&spec.source, &owner.application_name())?;
        let Primary { source, sql, .. } =
            Primary::select(all.writable().await?, Some(&latest.position)).await?;
        let slot = spec.source.slot.name(&owner.shard.slot_name());
        let slot_server = SlotServer::find(&source, &sql, &slot).await?;
        let mut rewind = SourceRewind {
            spec,
            owner,
            source,
            sql,
            slot,
            slot_server,
            dry_run,
            log_lines: Vec::new(),
        };

        let mut objects = SourceObjects::new(spec, &assignment.shard);
        let pinned = latest.topics.iter().map(|pin| &pin.name);
        objects.topic_names = TopicNames::resume(spec, Some(&latest.position), pinned);
        objects.stored = Some(latest.position.tables.clone().unwrap_or_default());
        objects.resolve(&mut rewind.sql).await?;

        let mut course = rewind.choose_course(goal, &latest.position, &objects).await?;
        let recovery = course.recovery.take();
        let RewindPlan { entry, summary } = rewind.prepare(&latest, objects, course).await?;
        let moved = [rewind.log_lines, summary].concat();
        let recovery = recovery.map(|recovery| wire::Recovery {
            effects: [moved.clone(), recovery.effects].concat(),
            ..recovery
        });
        let mut done = pb::RewindDone { moved, recovery, ..pb::RewindDone::default() };

        if !dry_run {
            fault_point::reach("before_rewind_commit");
            let lsn = entry.position.lsn.0;
            let record = target.store_rewind(entry, spec.delivery, &assignment.shard).await?;
            done.kept.extend(record.map(|record| pb::Rewound { lsn, ..record }));
        }
        Ok(done)
    }
}

/// The source side of a rewind.
pub(super) struct SourceRewind<'a> {
    pub(super) spec: &'a PostgresTask,
    owner: SessionOwner,
    pub(super) source: SourceConnector,
    pub(super) sql: Sql,
    pub(super) slot: String,
    pub(super) slot_server: SlotServer,
    dry_run: bool,
    /// Lines for the user that describe the source, and the changes to it.
    pub(super) log_lines: Vec<String>,
}

/// The LSNs that a rewind has determined on the source.
struct RewindLsns {
    /// The slot's `confirmed_flush_lsn`. `None` if the slot is recreated.
    confirmed: Option<Lsn>,
    /// Where the task continues. `None` in a dry run that would continue at the end of the WAL.
    to: Option<Lsn>,
}

impl SourceRewind<'_> {
    /// Repairs the publications and the slot unless this is a dry run, and plans the new position.
    async fn prepare(
        &mut self,
        latest: &PositionEntry<PgPosition>,
        mut objects: SourceObjects,
        course: RecoveryCourse,
    ) -> Result<RewindPlan, Fault> {
        let found = self.repair_publications(&mut objects, &latest.position).await?;
        // Read the server state after resolving the target, so that its WAL end is not before the
        // target.
        let RewindLsns { confirmed, to } =
            self.resolve_lsns(course.destination, latest.position.lsn).await?;
        let (server, history) = self.source.history().await?;
        let to = to.unwrap_or(server.flush_lsn);

        let set = objects.table_set();
        let outboxes = set.tables.iter().filter(|table| table.is_outbox);
        RewindInput {
            newest: latest,
            epoch: self.owner.epoch,
            server: &server,
            history: &history,
            slot_name: &self.slot,
            confirmed: confirmed.unwrap_or(to),
            fingerprint: objects.publications.fingerprint(&server),
            found: &found,
            publications: objects.publications.marks(),
            to,
            carried: course.carried,
            outboxes: &outboxes.map(|table| table.oid).collect::<Vec<_>>(),
            gap: course.gap,
        }
        .plan()
    }

    /// Repairs the managed publications and also returns their state before the repair. This
    /// precedes resolving the target LSN, because some servers cannot decode WAL from a time when
    /// the publication did not exist.
    async fn repair_publications(
        &mut self,
        objects: &mut SourceObjects,
        position: &PgPosition,
    ) -> Result<Vec<(String, PublicationSnapshot)>, Fault> {
        let found = read_publications(&self.sql, objects).await?;
        if !self.dry_run {
            let intact: Vec<_> = intact(position, &found).collect();
            objects.repair(&mut self.sql, &intact).await?;
            self.log_lines.extend(objects.publications.take_log_lines());
        }
        objects.refresh_and_check(&self.sql).await?;
        if !self.dry_run {
            objects.publications.verify()?;
        }
        Ok(found)
    }

    /// Converts `destination` to an LSN. Recreates a lost managed slot if the destination is the
    /// current end of the WAL. `reached` is the task's position.
    async fn resolve_lsns(
        &mut self,
        destination: WalRewindTarget,
        reached: Lsn,
    ) -> Result<RewindLsns, Fault> {
        let name = &self.slot;
        let expected = ExpectedSlot::new(name, &self.spec.source);
        let observed = slot::fetch(self.slot_server.sql(&self.sql), name).await?;
        if destination == WalRewindTarget::Now && expected.managed && is_lost(observed.as_ref()) {
            return Ok(RewindLsns { confirmed: None, to: self.recreate_slot().await? });
        }
        self.slot_server.searched.check_slot_is_known(self.spec.source.read_from)?;
        let confirmed = confirmed_lsn(expected, observed.as_ref(), Some(reached))?;
        let to = match destination {
            WalRewindTarget::Lsn(lsn) => Some(lsn),
            WalRewindTarget::Slot => Some(confirmed),
            WalRewindTarget::Now if self.dry_run => None,
            WalRewindTarget::Now => {
                Some(slot::lsn_after_open_transactions(&self.source, SLOT_CREATION_TIMEOUT).await?)
            }
        };
        Ok(RewindLsns { confirmed: Some(confirmed), to })
    }

    /// Replaces a lost slot, and returns the LSN at which the new one starts. A dry run only
    /// describes that, and returns `None`.
    async fn recreate_slot(&mut self) -> Result<Option<Lsn>, Fault> {
        let Self { source, sql, slot: name, .. } = self;
        let server = SlotServer::for_new_slot(source, sql, name).await;
        let server = server.map_err(|fault| match fault.kind {
            // No standby is suitable. Make the error permanent, because a client would otherwise
            // retry without telling the user.
            FaultKind::SourceBusy => Fault { kind: FaultKind::SourceState, ..fault },
            _ => fault,
        })?;
        if let Some(host) = server.searched.slot_host(self.spec.source.read_from)
            && !is_lost(host.slot.as_ref())
        {
            let message = format!("is not lost, because {} answers again", host.address);
            return Err(Fault::new(FaultKind::SourceBusy, format!("slot {name}"), message)
                .remedy("resume the task"));
        }
        for Fault { object, .. } in &server.searched.unreachable {
            self.log_lines
                .push(format!("{object} does not answer, and any slot there is given up"));
        }
        self.log_lines.push(format!("slot {name} is recreated on {}", server.sql(sql).host()));
        if self.dry_run {
            return Ok(None);
        }

        wal::drop_now(server.sql(sql), name, &self.owner).await?;
        let failover = self.spec.source.slot_failover;
        server.create_slot(sql, name, failover, SLOT_CREATION_TIMEOUT, |_| false).await.map(Some)
    }
}

/// Returns the catalog state of each existing publication, with its name.
async fn read_publications(
    sql: &Sql,
    objects: &SourceObjects,
) -> Result<Vec<(String, PublicationSnapshot)>, Fault> {
    let mut snapshots = Vec::new();
    for expected in objects.publications.expected() {
        let Some(observed) = expected.actual else { continue };
        let snapshot =
            publication_mark::fetch(sql, observed, expected.plan, expected.managed).await?;
        snapshots.extend(snapshot.map(|snapshot| (expected.name.to_owned(), snapshot)));
    }
    Ok(snapshots)
}
