//! The transitions of a table that has a changelog. Changes are left out only while a snapshot or a
//! repair is going to deliver their result. If neither can, the table gets a warning.
//!
//! A *folding* snapshot leaves out the changes of the rows that it has yet to read. *Withheld*
//! changes are left out until a repair has written their keys (docs/development/changelogs.md).

use tidewire_shared::positions::table_catalog::Changelog;
use tidewire_shared::{DriftCause, RepairPhase, TableOid};

use super::{TableEvent, TableStates};

impl TableStates {
    pub(super) fn enable_changelog(&mut self, table: TableOid) {
        self.edit_existing(table, |entry| {
            entry.changelog = Some(entry.changelog.unwrap_or_default())
        });
    }

    /// Chooses how a table gets a snapshot that has not begun. A snapshot can fold changes only
    /// into a topic without rows of the table. If the topic has such rows, a repair takes the
    /// snapshot's place, or else the snapshot repeats them and breaks the changelog.
    pub(super) fn plan_snapshot(&mut self, table: TableOid, repairs_drift: bool) {
        if !self.pending.contains(&table) || self.scans.contains_key(&table) {
            return;
        }

        let replaces_another_table = self.has_drift(table, DriftCause::Replaced);
        if self.is_withheld(table) || (replaces_another_table && repairs_drift) {
            self.replace_snapshot_with_repair(table);
            self.withhold(table, "its topic has earlier rows");
        } else if self.is_folding(table) {
            self.discard_scan(table);
        } else if !replaces_another_table && !self.has_records(table) {
            self.edit_changelog(table, |changelog| changelog.is_folding = true);
        } else if replaces_another_table || self.has_drift(table, DriftCause::ChangelogBroken) {
            self.break_changelog(table, "a snapshot repeats its rows");
        } else {
            self.replace_snapshot_with_repair(table);
        }
    }

    pub(super) fn cancel_changelog_snapshot(&mut self, table: TableOid) {
        const REASON: &str = "its snapshot was cancelled";
        let Some(changelog) = self.changelog(table) else { return };
        if changelog.is_folding {
            self.note_lost_changes(table, REASON);
        }
        if changelog.replaces_snapshot {
            self.stored_mut().incomplete.insert(table);
            self.edit(table, |entry| entry.repair = None);
            self.stop_withholding(table, REASON);
        }
        self.edit_changelog(table, |changelog| {
            changelog.is_folding = false;
            changelog.replaces_snapshot = false;
        });
    }

    /// Ends a table's changelog. A running scan can continue without folding, because it has yet to
    /// read the rows whose changes were folded.
    pub(super) fn disable_changelog(&mut self, table: TableOid) {
        self.give_up_repair(table);
        self.edit_existing(table, |entry| entry.changelog = None);
    }

    /// Discards a table's scan. If the scan has already delivered rows to a changelog, a repair
    /// takes over, because another scan would repeat these rows.
    pub(super) fn discard_scan(&mut self, table: TableOid) {
        self.stored_mut().scans.remove(&table);
        if self.is_folding(table) && self.has_records(table) {
            self.withhold(table, "its snapshot had to start over");
        }
    }

    /// Withholds the changes of a table that has a changelog, and queues the repair that delivers
    /// their result. That repair takes the place of a folding snapshot. Has no effect while another
    /// kind of snapshot is pending.
    pub(super) fn withhold(&mut self, table: TableOid, reason: &str) {
        if self.is_folding(table) {
            self.replace_snapshot_with_repair(table);
        }
        if self.changelog(table).is_some() && !self.pending.contains(&table) {
            if !self.is_withheld(table) {
                self.edit_changelog(table, |changelog| changelog.withheld_since_ms = 0);
            }
            let message = format!(
                "its changes are withheld until a repair delivers their result, because {reason}"
            );
            self.raise(table, DriftCause::ChangesWithheld, &message);
            self.require_repair(table);
        }
    }

    fn replace_snapshot_with_repair(&mut self, table: TableOid) {
        let stored = self.stored_mut();
        stored.pending.remove(&table);
        stored.scans.remove(&table);
        self.edit_changelog(table, |changelog| {
            changelog.is_folding = false;
            changelog.replaces_snapshot = true;
        });
        self.require_repair(table);
    }

    /// Queues a full repair, unless one is already queued or running.
    fn require_repair(&mut self, table: TableOid) {
        let only_values = self.repair(table).is_some_and(|repair| repair.only_values);
        if only_values || self.repair_phase(table) != RepairPhase::Running {
            self.queue_repair(table, false);
        }
    }

    pub(super) fn complete_changelog(&mut self, table: TableOid) {
        self.remove_warnings(table, |cause| cause == DriftCause::ChangesWithheld);
        self.edit_changelog(table, |changelog| changelog.replaces_snapshot = false);
    }

    /// Delivers changes again, although the topic lacks some earlier ones.
    pub(super) fn stop_withholding(&mut self, table: TableOid, reason: &str) {
        if self.is_withheld(table) {
            self.remove_warnings(table, |cause| cause == DriftCause::ChangesWithheld);
            self.note_lost_changes(table, reason);
        }
    }

    fn note_lost_changes(&mut self, table: TableOid, reason: &str) {
        let message = "may lack changes that a snapshot or a repair was going to deliver";
        self.raise(table, DriftCause::ChangesMissed, message);
        self.break_changelog(table, reason);
    }

    /// Stops withholding changes after a repair that did not finish. If the repair took the place
    /// of a snapshot, requests an ordinary snapshot.
    pub(super) fn give_up_repair(&mut self, table: TableOid) {
        const REASON: &str = "its repair did not finish";
        self.stop_withholding(table, REASON);
        if self.changelog(table).is_some_and(|changelog| changelog.replaces_snapshot) {
            self.break_changelog(table, REASON);
            self.edit_changelog(table, |changelog| changelog.replaces_snapshot = false);
            self.apply(table, TableEvent::SnapshotRequested);
        }
    }

    pub(super) fn break_changelog(&mut self, table: TableOid, reason: &str) {
        self.edit_changelog(table, |changelog| changelog.is_broken = true);
        if self.changelog(table).is_some() && !self.has_drift(table, DriftCause::ChangelogBroken) {
            let message = format!("its records may not be a valid changelog, because {reason}");
            self.raise(table, DriftCause::ChangelogBroken, &message);
        }
    }

    /// Marks a changelog as broken by an invalid record with the timestamp `at_ms`, unless the
    /// record is not newer than the last break. Each comparison finds the same records again, even
    /// after their warning was dismissed.
    pub(super) fn note_invalid_record(&mut self, table: TableOid, at_ms: i64) {
        if self.changelog(table).is_some_and(|changelog| changelog.last_break_ms < at_ms) {
            self.edit_changelog(table, |changelog| changelog.last_break_ms = at_ms);
            self.break_changelog(table, "one does not continue the previous record of its key");
        }
    }

    pub(super) fn edit_changelog(&mut self, table: TableOid, change: impl FnOnce(&mut Changelog)) {
        if let Some(mut changelog) = self.changelog(table) {
            change(&mut changelog);
            self.edit(table, |entry| entry.changelog = Some(changelog));
        }
    }
}
