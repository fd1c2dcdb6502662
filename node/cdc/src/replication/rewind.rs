//! Computes the position record for rewinding a CDC task.
//!
//! Moving backward delivers changes again, and moving forward skips changes. Both are allowed, so
//! the old and new LSNs are reported to the user. The new LSN must be between the slot's confirmed
//! LSN, before which the server sends nothing, and the end of WAL.

use std::cmp::Ordering;
use std::sync::Arc;

use tidewire_delivery::startup::PositionEntry;
use tidewire_shared::{
    Epoch, Fault, FaultKind, Gap, Lsn, PgPosition, PublicationMark, Remedy, TableOid,
    TablePositions,
};

use super::publication_mark::{MarkComparison, PublicationSnapshot};
use super::reconnect::{DecodingFingerprint, ServerLineage, last_read_lsn};
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::facts::{ServerFacts, TimelineEnd};

const LSNS_GO_BACKWARDS: &str = "LSNs go backwards: a consumer that compares the LSNs of records \
    will take new changes for old ones";

/// Checks that a shard can be rewound and returns its latest position record.
///
/// # Errors
/// [`FaultKind::TargetHistory`] if there is no record. [`FaultKind::Fenced`] if a newer owner has
/// claimed the shard.
pub fn check_rewindable(
    newest: Option<PositionEntry<PgPosition>>,
    epoch: Epoch,
) -> Result<PositionEntry<PgPosition>, Fault> {
    let newest = newest.ok_or_else(|| {
        Fault::new(
            FaultKind::TargetHistory,
            "positions",
            "the task has no recorded position to rewind",
        )
        .remedy("start the task: it has not streamed yet")
    })?;
    newest.check_rewindable(epoch)?;
    Ok(newest)
}

/// Inputs for a rewind.
#[derive(Clone, Debug)]
pub struct RewindInput<'a> {
    /// The shard's latest position record, from [`check_rewindable`].
    pub newest: &'a PositionEntry<PgPosition>,
    /// The latest epoch assigned by the coordinators.
    pub epoch: Epoch,
    /// The server from which the task will resume.
    pub server: &'a ServerFacts,
    /// The server's timeline history.
    pub history: &'a [TimelineEnd],
    /// Name of the slot.
    pub slot_name: &'a str,
    /// The slot's `confirmed_flush_lsn`.
    pub confirmed: Lsn,
    /// Fingerprint of the decoding settings after the rewind.
    pub fingerprint: DecodingFingerprint,
    /// The publications before any repair, by name. Their gaps are reported again, because the new
    /// position may precede them.
    pub found: &'a [(String, PublicationSnapshot)],
    /// The publications after any repair, to be stored in the new position.
    pub publications: Arc<Vec<PublicationMark>>,
    /// The LSN to resume from.
    pub to: Lsn,
    /// The state of the tables, if it was [carried over](crate::recovery::carry_over) to
    /// another database.
    pub carried: Option<TablePositions>,
    /// The OIDs of the outbox tables.
    pub outboxes: &'a [TableOid],
    /// The kind of gap to record if changes are skipped, which decides whether the tables get a
    /// warning or also a repair.
    pub gap: Gap,
}

/// The result of a rewind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewindPlan {
    /// The position record to write.
    pub entry: PositionEntry<PgPosition>,
    /// The effects of the rewind, one per line.
    pub summary: Vec<String>,
}

impl RewindInput<'_> {
    /// Builds the new position record, with the next serial and no partly delivered transaction.
    /// The incarnation is incremented because LSNs may repeat, even for different changes if
    /// timelines diverged. Record ordinals are not reset.
    ///
    /// # Errors
    /// [`FaultKind::SourceHistory`] if the LSN is before the slot's confirmed LSN or after the end
    /// of WAL.
    pub fn plan(&self) -> Result<RewindPlan, Fault> {
        let newest = self.newest;
        if !(self.confirmed..=self.server.flush_lsn).contains(&self.to) {
            return Err(self.out_of_range());
        }

        let before = &newest.position;
        let next = newest.serial.checked_add(1).zip(before.incarnation.checked_add(1));
        let (serial, incarnation) = next.ok_or_else(|| {
            Fault::new(
                FaultKind::TargetHistory,
                "positions",
                "the latest position record has an invalid serial or incarnation and was not \
                 written by Tidewire",
            )
            .remedy("restore the positions topic")
        })?;

        let rewound = PgPosition {
            system_id: self.server.system_id,
            timeline: self.server.timeline,
            lsn: self.to,
            // Skipped changes do not count as delivered. `before.delivered` does not cover a partly
            // delivered transaction, so use the new LSN in that case.
            delivered: if before.inside.is_some() {
                self.to
            } else {
                before.delivered.min(self.to)
            },
            inside: None,
            incarnation,
            fingerprint: self.fingerprint.into(),
            publications: Arc::clone(&self.publications),
            slot_restart: Lsn::ZERO,
            next_ordinal: before.next_ordinal,
            last_version: before.last_version,
            rejected_tables: before.rejected_tables.clone(),
            tables: self.tables().map(Arc::new),
        };

        let is_intact =
            self.gap == Gap::Recovery && self.to == before.lsn && self.only_repeats_changes();
        // A recovery that finds nothing lost must not repeat a partly delivered transaction.
        let (position, summary) = if is_intact {
            (self.unmoved_position(), vec![format!("the task continues at {}", self.to)])
        } else {
            (rewound, self.summarize(before))
        };

        let topics = newest.topics.clone();
        let entry = PositionEntry { serial, epoch: self.epoch, claim: true, position, topics };
        Ok(RewindPlan { entry, summary })
    }

    /// Returns the task's position with its LSN unchanged, and with a gap recorded so that the next
    /// startup repairs the tables.
    fn unmoved_position(&self) -> PgPosition {
        let before = &self.newest.position;
        PgPosition {
            publications: Arc::clone(&self.publications),
            tables: before.tables.as_deref().map(|tables| {
                Arc::new(TablePositions { gap: tables.gap.max(Some(self.gap)), ..tables.clone() })
            }),
            ..before.clone()
        }
    }

    /// Returns the state of the tables after the rewind. Running snapshots start over, because
    /// their rows are consistent only with the stream that was delivered. Snapshots of outbox
    /// tables continue, so that no event is repeated.
    fn tables(&self) -> Option<TablePositions> {
        let before = self.carried.as_ref().or(self.newest.position.tables.as_deref())?;
        // A recovery always records a gap. A rewind records one only if it may skip changes.
        let has_gap = self.gap > Gap::Rewind || !self.only_repeats_changes();
        let gap = before.gap.max(has_gap.then_some(self.gap));
        let mut state = TableStates::new(TablePositions { gap, ..before.clone() });
        for table in before.known.keys().chain(before.joining.keys()) {
            state.apply(*table, TableEvent::Rewound);
        }
        for table in before.scans.keys().filter(|oid| !self.outboxes.contains(oid)) {
            state.apply(*table, TableEvent::ScanDiscarded);
        }
        let position = &self.newest.position;
        if self.gap == Gap::Rewind && (self.to < position.delivered || position.inside.is_some()) {
            for table in before.catalog.keys().filter(|oid| before.has_records(**oid)) {
                state.apply(*table, TableEvent::ChangelogBroken("a rewind repeats changes"));
            }
        }
        Some(state.into())
    }

    /// Whether the rewind loses no change: the server continues the task's history, the new LSN is
    /// not ahead of the task, and the publications are the same and have no gap.
    fn only_repeats_changes(&self) -> bool {
        let before = &self.newest.position;
        let lineage = ServerLineage::of(before, self.server, self.history);
        matches!(lineage, ServerLineage::Continuous { from } if self.to <= from)
            && self.gaps(before).is_empty()
            && DecodingFingerprint::from(before.fingerprint).same_publications(self.fingerprint)
    }

    fn out_of_range(&self) -> Fault {
        let confirmed = self.confirmed;
        let end = self.server.flush_lsn;
        let reason = if self.to < confirmed {
            format!("the server sends nothing before {confirmed}, the slot's confirmed LSN")
        } else {
            format!("the server's WAL ends at {end}")
        };
        let text = format!("cannot be read from {}: {reason}", self.to);
        Fault::new(FaultKind::SourceHistory, format!("slot {}", self.slot_name), text).remedy(
            Remedy::from(format!("specify slot, now or an LSN from {confirmed} to {end}"))
                .afterwards(
                    "once the task runs again, recover earlier changes",
                    "tidewire task verify <task> --repair",
                ),
        )
    }

    fn summarize(&self, before: &PgPosition) -> Vec<String> {
        let from = before.lsn;
        let to = self.to;
        let server = self.server;
        let reached = last_read_lsn(before);

        let mut summary = Vec::new();
        match ServerLineage::of(before, server, self.history) {
            ServerLineage::Continuous { from } => {
                summary.push(describe_move(from, to));
                summary.extend(describe_partial_transaction(before, to));
                summary.extend(self.gaps(before));
            }
            ServerLineage::Diverged(at) | ServerLineage::Truncated(at) => {
                summary.push(format!(
                    "any changes delivered in [{at}, {reached}) on timeline {} no longer exist \
                     at the source",
                    before.timeline
                ));
                summary.push(describe_move(from.min(at), to));
                summary.extend(self.gaps(before));
            }
            ServerLineage::Unrelated => summary.push(format!(
                "{from} → {to} on timeline {}, which does not descend from timeline {}: earlier \
                 changes on the new timeline will not be delivered",
                server.timeline, before.timeline
            )),
            ServerLineage::Foreign => {
                summary.push(format!(
                    "{from} → {to} on a different server, whose system identifier is {} instead of \
                     {}: earlier changes on that server will not be delivered",
                    server.system_id, before.system_id
                ));
                summary.extend((to < from).then(|| LSNS_GO_BACKWARDS.to_owned()));
                return summary;
            }
        }

        if !DecodingFingerprint::from(before.fingerprint).same_publications(self.fingerprint) {
            let text = "the publication was recreated: changes made while it did not exist will not be \
                 delivered";
            summary.push(text.to_owned());
        }
        summary
    }

    /// Describes possible publication gaps since the position `before`.
    fn gaps(&self, before: &PgPosition) -> Vec<String> {
        let mut gaps = Vec::new();
        for (publication, now) in self.found {
            if let Some(compared) = comparison(before, publication, now)
                && let Some(gap) = compared.gap()
            {
                gaps.push(format!(
                    "publication {publication}: {gap}; changes that were not published in the \
                     meantime will not be delivered"
                ));
            }
        }
        gaps
    }
}

/// Pairs a publication with its mark in the position `before`, if there is one.
fn comparison<'a>(
    before: &'a PgPosition,
    publication: &'a str,
    now: &'a PublicationSnapshot,
) -> Option<MarkComparison<'a>> {
    let before = before.publications.iter().find(|mark| mark.oid == now.mark.oid)?;
    Some(MarkComparison { publication, before, now })
}

/// Returns the names of the publications that are known to have no gap since `before`.
pub fn intact<'a>(
    before: &PgPosition,
    found: &'a [(String, PublicationSnapshot)],
) -> impl Iterator<Item = &'a str> {
    found
        .iter()
        .filter(|(name, now)| {
            comparison(before, name, now).is_some_and(|compared| compared.gap().is_none())
        })
        .map(|(name, _)| name.as_str())
}

fn describe_move(from: Lsn, to: Lsn) -> String {
    match to.cmp(&from) {
        Ordering::Less => {
            format!("{from} → {to}: the changes in [{to}, {from}) will be delivered again")
        }
        Ordering::Equal => format!("{from} → {to}, unchanged"),
        Ordering::Greater => {
            format!("{from} → {to}: the changes in [{from}, {to}) will be skipped")
        }
    }
}

/// Describes the effect on a partly delivered transaction.
fn describe_partial_transaction(before: &PgPosition, to: Lsn) -> Option<String> {
    let inside = before.inside?;
    let effect =
        if to <= inside.final_lsn { "will be delivered again" } else { "the rest will be skipped" };
    Some(format!(
        "transaction {} (commit at {}): its first {} changes were delivered, and {effect}",
        inside.xid, inside.final_lsn, inside.sequence
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidewire_shared::{InTransaction, Xid};

    use super::*;

    fn newest() -> PositionEntry<PgPosition> {
        PositionEntry {
            serial: 7,
            epoch: Epoch(3),
            claim: false,
            position: PgPosition {
                system_id: 1,
                timeline: 1,
                lsn: Lsn(200),
                delivered: Lsn(200),
                inside: None,
                incarnation: 0,
                fingerprint: 4,
                next_ordinal: 11,
                publications: Arc::default(),
                slot_restart: Lsn::ZERO,
                tables: None,
                rejected_tables: Default::default(),
                last_version: 0,
            },
            topics: Vec::new(),
        }
    }

    fn server(timeline: u32) -> ServerFacts {
        ServerFacts {
            system_id: 1,
            timeline,
            flush_lsn: Lsn(500),
            version_num: 170_000,
            in_recovery: false,
            wal_level: "logical".into(),
        }
    }

    /// A publication that transaction 9 altered.
    fn altered() -> PublicationSnapshot {
        let mark = PublicationMark { oid: 3, xmin: Xid(9), ..PublicationMark::default() };
        PublicationSnapshot { mark, ..PublicationSnapshot::default() }
    }

    /// Rewinds with a slot whose confirmed LSN is 100.
    fn rewind_to(
        newest: &PositionEntry<PgPosition>,
        server: &ServerFacts,
        switch: Option<u64>,
        to: u64,
    ) -> Result<RewindPlan, Fault> {
        let history: Vec<_> = switch
            .map(|switch| TimelineEnd { timeline: 1, switch_lsn: Lsn(switch) })
            .into_iter()
            .collect();
        RewindInput {
            newest,
            epoch: Epoch(3),
            server,
            history: &history,
            slot_name: "s",
            confirmed: Lsn(100),
            fingerprint: DecodingFingerprint::from(4),
            found: &[("p".to_owned(), altered())],
            publications: Arc::default(),
            carried: None,
            outboxes: &[],
            gap: Gap::Rewind,
            to: Lsn(to),
        }
        .plan()
    }

    fn summarize(switch: Option<u64>, to: u64) -> Vec<String> {
        let timeline = if switch.is_some() { 2 } else { 1 };
        rewind_to(&newest(), &server(timeline), switch, to).expect("within").summary
    }

    #[test]
    fn rewind_in_either_direction_increments_the_incarnation() {
        for (to, expected) in [
            (100, "0/C8 → 0/64: the changes in [0/64, 0/C8) will be delivered again"),
            (200, "0/C8 → 0/C8, unchanged"),
            (500, "0/C8 → 0/1F4: the changes in [0/C8, 0/1F4) will be skipped"),
        ] {
            let RewindPlan { entry, summary } =
                rewind_to(&newest(), &server(1), None, to).expect("within");
            assert_eq!((entry.serial, entry.position.incarnation, entry.claim), (8, 1, true));
            assert_eq!((entry.position.lsn, entry.position.inside), (Lsn(to), None));
            assert_eq!(
                entry.position.delivered,
                Lsn(to.min(200)),
                "skipped changes do not count as delivered"
            );
            assert_eq!(entry.position.next_ordinal, 11, "ordinals are not reused");
            assert_eq!(summary, [expected]);
        }
    }

    #[test]
    fn out_of_range_error_reports_the_bounds() {
        for (to, reason) in [(99, "nothing before 0/64"), (501, "ends at 0/1F4")] {
            let fault = rewind_to(&newest(), &server(1), None, to).expect_err("out of range");
            assert_eq!(fault.kind, FaultKind::SourceHistory);
            assert!(fault.message.contains(reason), "{fault}");
            assert!(fault.remedy.text().contains("from 0/64 to 0/1F4"), "{}", fault.remedy);
        }
    }

    #[test]
    fn lost_and_skipped_ranges_are_reported_after_a_timeline_switch() {
        let gone =
            "any changes delivered in [0/96, 0/C8) on timeline 1 no longer exist at the source";
        assert_eq!(summarize(Some(150), 150), [gone, "0/96 → 0/96, unchanged"]);
        assert_eq!(
            summarize(Some(150), 160),
            [gone, "0/96 → 0/A0: the changes in [0/96, 0/A0) will be skipped"]
        );
        assert_eq!(
            summarize(Some(200), 200),
            ["0/C8 → 0/C8, unchanged"],
            "the promoted server has every change"
        );
        let entry = rewind_to(&newest(), &server(2), Some(150), 150).expect("within").entry;
        assert_eq!((entry.position.timeline, entry.position.incarnation), (2, 1));
    }

    #[test]
    fn rewind_adopts_a_different_server() {
        let foreign = ServerFacts { system_id: 9, ..server(1) };
        let RewindPlan { entry, summary } =
            rewind_to(&newest(), &foreign, None, 300).expect("chosen");
        assert_eq!(entry.position.system_id, 9);
        assert!(summary[0].contains("system identifier is 9 instead of 1"), "{summary:?}");
        assert!(self::summarize(None, 300).iter().all(|line| !line.contains("identifier")));
        let unrelated = rewind_to(&newest(), &server(3), None, 300).expect("chosen").summary;
        assert!(unrelated[0].contains("does not descend from timeline 1"), "{unrelated:?}");
    }

    #[test]
    fn partly_delivered_transaction_is_reported() {
        let mut newest = newest();
        newest.position.inside =
            Some(InTransaction { final_lsn: Lsn(250), xid: Xid(5), sequence: 9 });
        for (to, word) in [(200, "delivered again"), (251, "the rest will be skipped")] {
            let RewindPlan { entry, summary } =
                rewind_to(&newest, &server(1), None, to).expect("within");
            assert_eq!(entry.position.inside, None);
            assert!(
                summary[1].contains("first 9 changes") && summary[1].contains(word),
                "{summary:?}"
            );
        }
    }

    #[test]
    fn recreated_publication_is_reported_and_adopted() {
        let mut newest = newest();
        newest.position.fingerprint = 9 << 40;
        let RewindPlan { entry, summary } =
            rewind_to(&newest, &server(1), None, 200).expect("within");
        assert_eq!(entry.position.fingerprint, 4);
        assert!(summary[1].contains("publication was recreated"), "{summary:?}");
    }

    #[test]
    fn publication_gap_is_reported_for_any_target() {
        let mut newest = newest();
        let mark = PublicationMark { oid: 3, xmin: Xid(8), ..PublicationMark::default() };
        newest.position.publications = Arc::new(vec![mark]);
        for to in [100, 200, 500] {
            let summary = rewind_to(&newest, &server(1), None, to).expect("within").summary;
            assert!(
                summary[1].contains("publication p: was altered")
                    && summary[1].contains("by transaction 9")
            );
        }
        newest.position.publications = Arc::new(vec![altered().mark]);
        assert_eq!(rewind_to(&newest, &server(1), None, 200).expect("within").summary.len(), 1);
    }

    #[test]
    fn newer_owner_fences_the_rewind() {
        let later = PositionEntry { epoch: Epoch(4), ..newest() };
        assert_eq!(
            check_rewindable(Some(later), Epoch(3)).expect_err("fenced").kind,
            FaultKind::Fenced
        );
        assert_eq!(check_rewindable(Some(newest()), Epoch(3)), Ok(newest()));
        let none = check_rewindable(None, Epoch(3)).expect_err("never started");
        assert_eq!(none.kind, FaultKind::TargetHistory);
    }
}
