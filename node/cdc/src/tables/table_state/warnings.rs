//! The transitions that raise and remove warnings. Only a comparison that began after the cause of
//! a warning can remove it.

use tidewire_shared::{
    Drift, DriftCause, DriftClass, Repair, RepairFailure, RepairPhase, Resolution, TableOid,
    VerdictKind,
};

use super::TableStates;
use super::comparison::note_all_rows;

const UNCOMPARED: &str = "not compared since its last warning";

impl TableStates {
    /// Adds a warning, and outdates the running comparisons that could remove it.
    ///
    /// If a repair resolves the cause, a running repair is marked as outdated, because its
    /// comparison began before the cause and so must not remove the warning. A failed repair is
    /// forgotten if the warning is new, and marked as outdated otherwise.
    pub(super) fn raise(&mut self, table: TableOid, cause: DriftCause, message: &str) {
        if !cause.is_resolved_by(Resolution::Repair) {
            return self.add_warning(table, cause, message);
        }
        let moves_records = matches!(
            cause,
            DriftCause::KeyChanged | DriftCause::KeysMoved | DriftCause::RecordsLost
        );
        if moves_records && self.has_records(table) {
            self.break_changelog(table, message);
        }
        if cause == DriftCause::RecordsLost {
            self.edit_existing(table, |entry| entry.truncate_offsets.clear());
        }

        if cause != DriftCause::Unexplained {
            self.outdate_comparisons(table);
        }
        if !self.differs(table) {
            self.outdate_verdict(table, UNCOMPARED);
        }
        let is_new = !self.has_drift(table, cause);
        let outdates_repair = self.repair_phase(table) != RepairPhase::Idle
            && self.repair(table).is_some_and(|repair| !repair.outdated);
        if !is_new && !outdates_repair {
            return;
        }

        self.edit(table, |entry| {
            // If an earlier check has left a warning in place, the new warning gets no further
            // check.
            entry.is_checked &= entry.drift.iter().any(|drift| {
                drift.cause != DriftCause::Unexplained
                    && drift.cause.is_resolved_by(Resolution::Match)
            });
            if is_new && entry.repair.as_ref().is_some_and(|repair| repair.failure.is_some()) {
                entry.repair = None;
            }
            if let Some(repair) = &mut entry.repair {
                repair.outdated = repair.running || repair.failure.is_some();
            }
        });
        self.add_warning(table, cause, message);
    }

    /// Warns that a change was delivered without a TOAST value. Such changes keep coming, so unlike
    /// other drift this warning leaves running comparisons valid.
    pub(super) fn note_placeholder(&mut self, table: TableOid) {
        self.without_placeholders.remove(&table);
        if self.catalog.get(&table).is_some_and(|entry| !entry.accepts_placeholders) {
            let message = "a change was delivered without a TOASTed value that it left unchanged";
            self.add_warning(table, DriftCause::ValueOmitted, message);
        }
    }

    pub(super) fn note_shared_topic(&mut self, table: TableOid, message: &str) {
        if self.catalog.get(&table).is_some_and(|entry| !entry.accepts_shared_topic) {
            self.add_warning(table, DriftCause::TopicShared, message);
        }
    }

    /// Ends the warning about a shared topic. The table that stays in the topic gets another
    /// warning, because it needs a repair.
    pub(super) fn note_exclusive_topic(&mut self, table: TableOid) {
        if self.has_drift(table, DriftCause::TopicShared) {
            self.remove_warnings(table, |cause| cause == DriftCause::TopicShared);
            let message = "compaction may have deleted rows while another table had its topic";
            self.raise(table, DriftCause::RecordsLost, message);
        }
    }

    /// Warns a table whose topic was compacted and no longer is. Once the topic is compacted again,
    /// removes that warning and makes a comparison due, because rows may have expired meanwhile.
    pub(super) fn note_cleanup_policy(&mut self, table: TableOid, is_compacted: bool) {
        if is_compacted && self.has_drift(table, DriftCause::TopicExpires) {
            self.suspect(table, false);
            self.remove_warnings(table, |cause| cause == DriftCause::TopicExpires);
        } else if !is_compacted
            && self.catalog.get(&table).is_some_and(|entry| entry.is_topic_compacted)
        {
            let message =
                "the cleanup.policy of its topic is no longer compact, so unchanged rows expire";
            self.add_warning(table, DriftCause::TopicExpires, message);
        }
        self.edit_existing(table, |entry| entry.is_topic_compacted = is_compacted);
    }

    /// Warns a table that needs a repair that its missed deletes cannot be known, because retention
    /// has removed records. Consumers may hold an extra row that the topic no longer shows.
    pub(super) fn note_expired_records(&mut self, table: TableOid) {
        // If someone has deleted the records, the task has missed nothing.
        let was_purged = self.comparison(table).is_some_and(|state| state.has_deleted_records);
        let may_miss_deletes = self.drift(table).any(|cause| {
            cause.class() == DriftClass::MayDiffer
                && !(was_purged && cause == DriftCause::Unexplained)
        });
        if may_miss_deletes {
            let message = "retention has removed records from its topic, so the deletes that \
                           it has missed cannot be known";
            self.add_warning(table, DriftCause::DeletesUnknown, message);
        }
    }

    pub(super) fn note_rejected_rows(&mut self, table: TableOid, message: String) {
        self.edit_existing(table, |entry| {
            let mut warnings = entry.drift.iter_mut();
            if let Some(warning) =
                warnings.find(|warning| warning.cause == DriftCause::ChangesRejected)
            {
                warning.message = message;
            }
        });
    }

    /// Removes a table's warnings and its repair at the user's request, and records what the user
    /// has thereby accepted, so that the same warnings are not raised again.
    pub(super) fn dismiss(&mut self, table: TableOid) {
        // Set `is_broken` before the warning is removed, because release 0.5.0 stored only the
        // warning.
        if self.has_drift(table, DriftCause::ChangelogBroken) {
            self.edit_changelog(table, |changelog| changelog.is_broken = true);
        }

        if self.incomplete.contains(&table) || self.may_differ(table) || self.differs(table) {
            self.edit_comparison(table, |state| state.accepts_difference = true);
        }

        if self.has_drift(table, DriftCause::StrayRecords) {
            self.edit_comparison(table, |state| state.accepts_stray_records = true);
        }

        self.accept_verdict(table);
        self.stored_mut().incomplete.remove(&table);
        self.edit_existing(table, |entry| {
            entry.accepts_placeholders |= entry.has_drift(DriftCause::ValueOmitted);
            entry.accepts_shared_topic |= entry.has_drift(DriftCause::TopicShared);
            // `give_up_repair` removes this warning, and needs it to tell that changes were
            // withheld.
            entry.drift.retain(|warning| warning.cause == DriftCause::ChangesWithheld);
            entry.repair = None;
        });
        self.give_up_repair(table);
    }

    /// Queues a full repair. If the user has confirmed it, the warning about a replaced source
    /// becomes that of an ordinary recovery.
    pub(super) fn queue_repair(&mut self, table: TableOid, is_confirmed: bool) {
        self.edit_existing(table, |entry| entry.repair = Some(Repair::queued()));

        let mut warnings = self.catalog.get(&table).into_iter().flat_map(|entry| &entry.drift);
        let unconfirmed =
            warnings.find(|warning| warning.cause == DriftCause::SourceReplaced).cloned();
        if is_confirmed && let Some(Drift { cause, message }) = unconfirmed {
            self.remove_warnings(table, |other| other == cause);
            self.raise(table, DriftCause::Recovery, &message);
        }
    }

    /// Notes that a comparison of a repair begins. A queued or running repair keeps its counts, and
    /// is no longer outdated, because the comparison follows all present warnings.
    pub(super) fn begin_repair(&mut self, table: TableOid, only_values: bool) {
        self.without_placeholders.insert(table);
        self.edit_existing(table, |entry| {
            let running = entry.repair.take().filter(|repair| repair.running);
            let repair = running.unwrap_or_else(|| Repair { only_values, ..Repair::queued() });
            entry.repair = Some(Repair { outdated: false, ..repair });
        });
    }

    /// Records the result of a running repair. A successful repair removes the warnings that it
    /// resolves, unless it is outdated. While changes are still withheld, it keeps running instead.
    pub(super) fn end_repair(&mut self, table: TableOid, result: Result<(), RepairFailure>) {
        // Changes may have been withheld since the last round.
        let is_unfinished = result.is_ok() && self.is_withheld(table);
        if is_unfinished || self.repair_phase(table) != RepairPhase::Running {
            return;
        }
        let outdated = result.is_err() && self.repair(table).is_some_and(|repair| repair.outdated);
        if result.is_err() {
            self.give_up_repair(table);
        }
        let repair = self.repair(table).cloned().unwrap_or_default();
        let is_free_of_placeholders = self.without_placeholders.remove(&table);

        if result.is_ok() {
            let done = if repair.only_values { Resolution::Values } else { Resolution::Repair };
            if done == Resolution::Repair {
                self.stored_mut().incomplete.remove(&table);
                self.edit_comparison(table, note_all_rows);
            }

            self.remove_warnings(table, |cause| match cause {
                DriftCause::ValueOmitted => is_free_of_placeholders,
                _ => !repair.outdated && cause.is_resolved_by(done),
            });
        }

        let ended = Repair { running: false, outdated, failure: result.err(), ..repair };
        self.edit(table, |entry| entry.repair = Some(ended));
    }

    /// Adds a warning, unless the table has one with this cause. Unlike [`Self::raise`], this does
    /// not affect the table's repair.
    fn add_warning(&mut self, table: TableOid, cause: DriftCause, message: &str) {
        if self.has_drift(table, cause) {
            return;
        }
        if cause.implies_difference() && cause != DriftCause::Unexplained {
            self.outdate_comparisons(table);
        }
        self.new_warnings.push((table, message.to_owned()));
        self.edit(table, |entry| entry.drift.push(Drift { cause, message: message.to_owned() }));
    }

    /// Removes the warnings whose cause `is_resolved`. A verdict of a difference becomes outdated
    /// with the last warning that implies a difference.
    pub(super) fn remove_warnings(
        &mut self,
        table: TableOid,
        is_resolved: impl Fn(DriftCause) -> bool,
    ) {
        let could_differ = self.may_differ(table);
        self.edit_existing(table, |entry| {
            entry.drift.retain(|warning| !is_resolved(warning.cause));
            entry.has_unmasked_records &= !is_resolved(DriftCause::RuleChanged);
        });
        if could_differ && !self.may_differ(table) && self.differs(table) {
            self.outdate_verdict(table, UNCOMPARED);
        }
    }

    /// Whether the table has a warning that implies a difference.
    pub(super) fn may_differ(&self, table: TableOid) -> bool {
        self.drift(table).any(DriftCause::implies_difference)
    }

    /// Whether the table's verdict is a difference that nobody has accepted.
    pub(super) fn differs(&self, table: TableOid) -> bool {
        self.verdict(table)
            .is_some_and(|verdict| verdict.kind == VerdictKind::Differs && !verdict.is_accepted)
    }
}
