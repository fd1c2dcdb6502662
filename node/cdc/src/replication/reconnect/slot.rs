//! Checks that a replication slot still retains every change after the task's position.

use std::sync::Arc;

use tidewire_shared::documents::spec::StartAt;
use tidewire_shared::{
    Fault, FaultKind, Lsn, PgPosition, PublicationMark, Remedy, WalRewindTarget,
};

use super::{DecodingFingerprint, ExpectedSlot};
use crate::values::facts::{ServerFacts, SlotFacts, WalStatus};
use crate::values::remedy::{recover_remedy, rewind_remedy};

/// Checks that the slot is usable and has not advanced past `from`.
pub(super) fn verify(
    expected: ExpectedSlot<'_>,
    slot: Option<&SlotFacts>,
    from: Lsn,
) -> Result<(), Fault> {
    let confirmed = confirmed_lsn(expected, slot, Some(from))?;
    if confirmed > from {
        let text = format!(
            "was moved ahead of the task: the changes in [{from}, {confirmed}) were not delivered"
        );
        return Err(Fault::new(FaultKind::SourceHistory, object(expected.name), text)
            .remedy(recover_remedy()));
    }
    Ok(())
}

/// First minor releases in which `restart_lsn` never moves backward unless the server is restored
/// ("restart_lsn could go backwards", release notes of 2024-11-21).
const MONOTONIC_RESTART_VERSIONS: &[(u32, u32)] =
    &[(12, 22), (13, 18), (14, 15), (15, 10), (16, 6), (17, 2)];

/// Returns a `restart_lsn` that is known to be on disk, given two successive polls of the slot. The
/// server saves a new value before it processes the next confirmation.
#[must_use]
pub fn restart_on_disk(before: &SlotFacts, now: &SlotFacts) -> Option<Lsn> {
    if now.confirmed_flush > before.confirmed_flush { before.restart_lsn } else { None }
}

/// Fails if the server was restored to an earlier state on the same timeline, for example from a
/// disk snapshot. Once its new WAL passes the task's position, only the slot's `restart_lsn`
/// reveals the restore.
pub(super) fn check_not_restored(
    position: &PgPosition,
    server: &ServerFacts,
    slot: Option<&SlotFacts>,
) -> Result<(), Fault> {
    let Some(current) = regressed_restart_lsn(position, server, slot) else { return Ok(()) };
    let recorded = position.slot_restart;
    Err(super::history(format!(
        "appears to have been restored to an earlier state: the slot's restart_lsn is {current} \
         but had reached {recorded}, so later WAL may differ from the changes already delivered"
    ))
    .remedy(super::restore_remedy().or(rewind_remedy(
        "continue from the task's position, if nothing was restored and the slot was copied from \
         another slot",
        WalRewindTarget::Lsn(position.lsn),
    ))))
}

/// Returns the slot's `restart_lsn` if it is lower than it has been, which shows a restore.
pub(crate) fn regressed_restart_lsn(
    position: &PgPosition,
    server: &ServerFacts,
    slot: Option<&SlotFacts>,
) -> Option<Lsn> {
    slot?.restart_lsn.filter(|current| {
        server.timeline == position.timeline
            && *current < position.slot_restart
            && server.includes_fix(MONOTONIC_RESTART_VERSIONS)
    })
}

/// Returns the slot's `confirmed_flush_lsn`. `reached` is the task's position, for the error
/// message.
///
/// # Errors
/// [`FaultKind::SourceState`] if the slot is missing or unusable.
pub fn confirmed_lsn(
    expected: ExpectedSlot<'_>,
    slot: Option<&SlotFacts>,
    reached: Option<Lsn>,
) -> Result<Lsn, Fault> {
    let Some(slot) = slot else {
        let suffix =
            reached.map_or_else(String::new, |lsn| format!("; the task had reached {lsn}"));
        return Err(state_error(expected.name, &format!("does not exist any more{suffix}"))
            .remedy(lost_wal_remedy(expected)));
    };
    check_usable(expected, slot)
        .map_err(|problem| problem.fault(expected.name).remedy(problem.remedy(expected)))
}

/// Whether the slot is missing or can no longer supply changes. A managed slot must then be
/// recreated.
#[must_use]
pub fn is_lost(slot: Option<&SlotFacts>) -> bool {
    slot.is_none_or(|slot| {
        slot.temporary
            || slot.wal_status == WalStatus::Lost
            || slot.invalidation.is_some()
            || slot.confirmed_flush.is_none()
    })
}

/// The reason why a slot cannot be used.
struct SlotProblem {
    text: String,
    /// Whether the slot was created for another purpose.
    foreign: bool,
}

impl SlotProblem {
    fn foreign(text: impl Into<String>) -> Self {
        Self { text: text.into(), foreign: true }
    }

    fn lost(text: impl Into<String>) -> Self {
        Self { text: text.into(), foreign: false }
    }

    fn fault(&self, name: &str) -> Fault {
        state_error(name, &self.text)
    }

    /// Returns the remedy for a task that has already streamed from the slot.
    fn remedy(&self, expected: ExpectedSlot<'_>) -> Remedy {
        // A recovery replaces a managed slot that is lost.
        if expected.managed && !self.foreign {
            return lost_wal_remedy(expected);
        }
        drop_remedy(expected.name).then(lost_wal_remedy(expected))
    }
}

/// Returns the remedy for continuing without the WAL that the slot retained.
fn lost_wal_remedy(expected: ExpectedSlot<'_>) -> Remedy {
    if expected.managed {
        return recover_remedy();
    }
    let name = expected.name;
    let create = format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput');");
    Remedy::run("create the slot", create).then(recover_remedy())
}

fn drop_remedy(name: &str) -> Remedy {
    let statement = format!("SELECT pg_drop_replication_slot('{name}');");
    Remedy::run("drop the slot, if no other client needs it", statement)
}

/// Checks that the task can stream from the slot and returns its `confirmed_flush_lsn`.
fn check_usable(expected: ExpectedSlot<'_>, slot: &SlotFacts) -> Result<Lsn, SlotProblem> {
    if slot.plugin != "pgoutput" {
        let found = if slot.plugin.is_empty() { "a physical slot" } else { slot.plugin.as_str() };
        let text = format!("has the wrong type: {found} instead of pgoutput");
        return Err(SlotProblem::foreign(text));
    }
    if slot.database != expected.database {
        let text = format!("belongs to database {}, not {}", slot.database, expected.database);
        return Err(SlotProblem::foreign(text));
    }
    if slot.temporary {
        return Err(SlotProblem::lost(
            "is temporary: it will be dropped when its session ends, or was not yet synchronized \
             when this server was promoted",
        ));
    }
    if slot.two_phase {
        let text =
            "has two_phase enabled, so it decodes prepared transactions before they are committed";
        return Err(SlotProblem::foreign(text));
    }
    if slot.wal_status == WalStatus::Lost || slot.invalidation.is_some() {
        let reason = slot.invalidation.as_deref().unwrap_or("the required WAL was removed");
        return Err(SlotProblem::lost(format!("was invalidated by the server: {reason}")));
    }
    slot.confirmed_flush
        .ok_or_else(|| SlotProblem::lost("has no confirmed position: it is still being created"))
}

fn object(name: &str) -> String {
    format!("slot {name}")
}

fn state_error(name: &str, text: &str) -> Fault {
    Fault::new(FaultKind::SourceState, object(name), text)
}

/// How a first start obtained its slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotOrigin {
    /// Just created, with this consistent point.
    Created {
        /// `consistent_point` of CREATE_REPLICATION_SLOT.
        consistent_point: Lsn,
    },
    /// The slot already existed, for example because an earlier first start failed before its
    /// claim.
    Found(SlotFacts),
}

/// Inputs for computing a CDC shard's first position.
#[derive(Clone, Debug)]
pub struct FirstSlot<'a> {
    /// The server.
    pub server: &'a ServerFacts,
    /// The expected slot.
    pub expected: ExpectedSlot<'a>,
    /// Whether the slot was created or found.
    pub origin: SlotOrigin,
    /// The configured start position.
    pub start: StartAt,
    /// Fingerprint of the decoding settings.
    pub fingerprint: DecodingFingerprint,
    /// Current state of the publications.
    pub publications: Arc<Vec<PublicationMark>>,
}

/// Returns the position of a shard that has never committed a claim. For a new slot, this is the
/// consistent point. For an existing slot, it is the configured LSN or else `confirmed_flush_lsn`,
/// which the task cannot have advanced without a claim.
///
/// # Errors
/// [`FaultKind::SourceState`] if an existing slot is unusable or does not cover the configured LSN.
/// [`FaultKind::SourceBusy`] on a standby.
pub fn first_position(first: &FirstSlot<'_>) -> Result<PgPosition, Fault> {
    super::require_primary(first.server)?;
    let lsn = match &first.origin {
        SlotOrigin::Created { consistent_point } => *consistent_point,
        SlotOrigin::Found(slot) => {
            // The task has not streamed from this slot, so replacing it loses nothing.
            let confirmed = check_usable(first.expected, slot).map_err(|problem| {
                let remedy = drop_remedy(&slot.name).then("start the task again");
                problem.fault(&slot.name).remedy(remedy)
            })?;
            match first.start {
                StartAt::Now => confirmed,
                StartAt::Lsn(start) => check_start_lsn(&slot.name, start, confirmed, first.server)?,
            }
        }
    };

    Ok(PgPosition {
        system_id: first.server.system_id,
        timeline: first.server.timeline,
        lsn,
        delivered: Lsn::ZERO,
        inside: None,
        incarnation: 0,
        fingerprint: first.fingerprint.into(),
        next_ordinal: 1,
        publications: Arc::clone(&first.publications),
        slot_restart: Lsn::ZERO,
        tables: None,
        rejected_tables: Default::default(),
        last_version: 0,
    })
}

/// Checks that `start` is between the slot's confirmed LSN and the end of WAL.
fn check_start_lsn(
    name: &str,
    start: Lsn,
    confirmed: Lsn,
    server: &ServerFacts,
) -> Result<Lsn, Fault> {
    let end = server.flush_lsn;
    if (confirmed..=end).contains(&start) {
        return Ok(start);
    }
    let text = format!("cannot be read from {start}: WAL is available from {confirmed} to {end}");
    Err(state_error(name, &text).remedy(format!(
        "set start: now, or start: {{lsn: …}} with an LSN from {confirmed} to {end}"
    )))
}
