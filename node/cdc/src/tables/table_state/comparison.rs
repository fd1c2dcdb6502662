//! Turns the result of any comparison into a table's verdict, and into the warnings that follow
//! from it. A result counts only if no truncate, snapshot, repair or warning has interrupted the
//! comparison.

use tidewire_shared::positions::table_catalog::ComparisonState;
use tidewire_shared::status::verdict::MAX_FAILED_COMPARISONS;
use tidewire_shared::{
    DriftCause, Remedy, Repair, Resolution, TableOid, TopicVerdict, VerdictKind, WallTime, counted,
};

use super::TableStates;
use super::finding::{Comparer, RowCoverage, RowDifferences, TableFinding, VerdictDoubt};

const INTERRUPTED: &str = "a restart, a truncate, a repair or a warning interrupted the comparison";

impl TableStates {
    pub(super) fn begin_comparison(&mut self, table: TableOid, comparer: Comparer, now: WallTime) {
        match comparer {
            Comparer::Schedule => self.begin_attempt(table, now),
            Comparer::Check => {
                self.checks.insert(table);
            }
            Comparer::Request(id) => {
                self.requests.insert(table, id);
            }
        }
    }

    /// Counts a scheduled attempt as unfinished in advance, because a restart may keep it from
    /// ending.
    fn begin_attempt(&mut self, table: TableOid, now: WallTime) {
        let keeps_restarting = self.comparison(table).is_some_and(|state| {
            state.is_attempt_valid && state.unfinished_attempts >= MAX_FAILED_COMPARISONS
        });
        if keeps_restarting {
            self.note_doubt(table, now, VerdictDoubt::unfinished(INTERRUPTED));
        }
        self.edit_comparison(table, |state| {
            state.attempted_at_ms = Some(now.as_millis());
            state.unfinished_attempts = state.unfinished_attempts.saturating_add(1);
            state.is_attempt_valid = true;
        });
    }

    /// Discards the results of the table's running comparisons.
    pub(super) fn interrupt_comparisons(&mut self, table: TableOid) {
        self.checks.remove(&table);
        self.requests.remove(&table);
        if self.comparison(table).is_some_and(|state| state.is_attempt_valid) {
            self.edit_comparison(table, |state| state.is_attempt_valid = false);
        }
    }

    /// Applies the finding of a comparison. Ignores a check or a request that has been interrupted,
    /// which is then no longer listed as running.
    pub(super) fn end_comparison(
        &mut self,
        table: TableOid,
        comparer: Comparer,
        now: WallTime,
        finding: TableFinding,
    ) {
        let finding = match comparer {
            Comparer::Schedule => self.end_attempt(table, now, finding),
            Comparer::Check if self.checks.contains(&table) => {
                self.checks.remove(&table);
                self.edit_existing(table, |entry| entry.is_checked = true);
                finding
            }
            Comparer::Request(id) if self.requests.get(&table) == Some(&id) => {
                self.requests.remove(&table);
                // Only the schedule confirms a difference, and looks for earlier writers.
                if finding.is_difference() {
                    self.suspect(table, false);
                }
                finding
            }
            Comparer::Check | Comparer::Request(_) => return,
        };

        match finding {
            TableFinding::Agrees { coverage, stray_records } => {
                self.note_agreement(table, now, coverage);
                if let Some(count) = stray_records {
                    self.note_stray_records(table, count);
                }
            }
            TableFinding::Differs(differences) => self.note_differences(table, now, differences),
            TableFinding::Inconclusive(doubt) => self.note_doubt(table, now, doubt),
            TableFinding::Failed(_) => {}
        }
    }

    /// Ends a scheduled attempt, and returns the finding that counts. An interrupted attempt counts
    /// as failed, and [`MAX_FAILED_COMPARISONS`] failures in a row count as inconclusive.
    fn end_attempt(
        &mut self,
        table: TableOid,
        now: WallTime,
        mut finding: TableFinding,
    ) -> TableFinding {
        let state = self.comparison(table).cloned().unwrap_or_default();
        if !state.is_attempt_valid {
            finding = TableFinding::Failed(VerdictDoubt::unfinished(INTERRUPTED));
        }
        self.edit_comparison(table, |state| {
            state.is_attempt_valid = false;
            state.attempted_at_ms = Some(now.as_millis());
            if !matches!(finding, TableFinding::Failed(_)) {
                state.unfinished_attempts = 0;
            }
        });

        match finding {
            TableFinding::Failed(doubt) if state.unfinished_attempts >= MAX_FAILED_COMPARISONS => {
                TableFinding::Inconclusive(doubt)
            }
            finding => finding,
        }
    }

    fn note_agreement(&mut self, table: TableOid, now: WallTime, coverage: RowCoverage) {
        let RowCoverage::All { has_expired_records, .. } = coverage else {
            let verdict =
                TopicVerdict::new(VerdictKind::Sampled, now.as_millis(), coverage.describe());
            return self.set_verdict(table, verdict);
        };

        self.remove_disproved_warnings(table, has_expired_records);
        self.set_verdict(
            table,
            TopicVerdict::new(VerdictKind::Matched, now.as_millis(), coverage.describe()),
        );
        self.edit_comparison(table, |state| {
            state.matched_at_ms = Some(now.as_millis());
            state.attempted_at_ms = Some(now.as_millis());
            note_all_rows(state);
        });
    }

    /// Removes the warnings that a match disproves. An incomplete table stays incomplete, because a
    /// cancelled snapshot may have left placeholders.
    fn remove_disproved_warnings(&mut self, table: TableOid, has_expired_records: bool) {
        let Some(entry) = self.catalog.get(&table) else { return };
        // Only a check looks for the invalid records of a changelog.
        if entry.changelog.is_some() && !entry.is_checked {
            return;
        }

        // For a table without a key, a comparison only counts identical rows. It does not compare
        // partitions, record keys or excluded columns, so the warnings about those remain.
        let is_keyless = entry.layout.as_ref().is_some_and(|layout| layout.key.is_empty());
        if has_expired_records {
            self.note_expired_records(table);
        }
        self.remove_warnings(table, |cause| match cause {
            DriftCause::KeyChanged | DriftCause::KeysMoved | DriftCause::RuleChanged => !is_keyless,
            _ => cause.is_resolved_by(Resolution::Match),
        });
    }

    fn note_stray_records(&mut self, table: TableOid, count: u64) {
        self.remove_warnings(table, |cause| cause == DriftCause::StrayRecords && count == 0);
        if count > 0 && !self.comparison(table).is_some_and(|state| state.accepts_stray_records) {
            let records = counted(count, "record");
            let message = format!("its topic has {records} in another format than the task's");
            self.raise(table, DriftCause::StrayRecords, &message);
        }
    }

    /// Records the verdict that the topic differs. Raises a warning, unless an existing warning
    /// explains the difference or its cause is known.
    fn note_differences(&mut self, table: TableOid, now: WallTime, differences: RowDifferences) {
        let state = self.comparison(table).cloned().unwrap_or_default();
        let rows = differences.describe();
        let mut verdict = TopicVerdict::new(
            VerdictKind::Differs,
            now.as_millis(),
            format!("the topic has {rows}"),
        );
        let mut cause = "with no known cause";
        if differences.has_earlier_rows {
            cause = "and the records of extra rows predate the task";
            verdict.remedy = Remedy::apply(
                "if no consumer needs the rows of earlier writers, set snapshot.deleteForeignRows: true",
            );
        } else if state.has_deleted_records {
            cause = "after records were deleted before their retention had passed";
        } else if let Some(earlier) = &state.verdict
            && earlier.kind == VerdictKind::Differs
            && differences.extra > 0
        {
            verdict.remedy.clone_from(&earlier.remedy);
        }

        match differences.known_cause(&state) {
            _ if self.explains_difference(table) => {}
            Some(known_cause) => {
                verdict.reason = format!("{}, but {known_cause}", verdict.reason);
                verdict.is_accepted = true;
            }
            None => {
                let message = format!("a comparison with its topic found {rows}, {cause}");
                self.raise(table, DriftCause::Unexplained, &message);
                self.edit_existing(table, |entry| entry.is_checked = true);
            }
        }
        self.set_verdict(table, verdict);
    }

    fn note_doubt(&mut self, table: TableOid, now: WallTime, doubt: VerdictDoubt) {
        let is_dismissed = self
            .comparison(table)
            .is_some_and(|state| state.accepts_unknown || state.accepts_difference);
        let verdict = TopicVerdict {
            remedy: doubt.remedy,
            is_accepted: doubt.is_chosen || is_dismissed,
            ..TopicVerdict::new(VerdictKind::Unknown, now.as_millis(), doubt.reason)
        };
        self.set_verdict(table, verdict);
    }

    /// Records the verdict of a repair that has just ended, if it has corrected the whole table.
    pub(super) fn note_repaired(&mut self, table: TableOid, now: WallTime) {
        let Some(&Repair {
            running: false,
            failure: None,
            only_values: false,
            written,
            deleted,
            ..
        }) = self.repair(table)
        else {
            return;
        };
        if self.is_settled(table) && !self.has_drift(table, DriftCause::Unexplained) {
            let reason = format!("all rows, after a repair wrote {written} and deleted {deleted}");
            self.set_verdict(
                table,
                TopicVerdict::new(VerdictKind::Matched, now.as_millis(), reason),
            );
        }
    }

    /// Makes a scheduled comparison due at once. `has_deleted_records` is whether the topic has
    /// deleted records that its retention should have kept.
    pub(super) fn suspect(&mut self, table: TableOid, has_deleted_records: bool) {
        // A running comparison would take the deletion for retention.
        if has_deleted_records {
            self.interrupt_comparisons(table);
        }
        self.edit_comparison(table, |state| {
            state.attempted_at_ms = None;
            state.has_deleted_records |= has_deleted_records;
            state.accepts_difference &= !has_deleted_records;
        });
    }

    /// Replaces a verdict that no longer describes the topic, and makes a comparison due.
    pub(super) fn outdate_verdict(&mut self, table: TableOid) {
        if self.verdict(table).is_some_and(|verdict| verdict.at_ms.is_some()) {
            self.edit_comparison(table, |state| {
                state.verdict =
                    Some(TopicVerdict::uncompared("not compared since its last warning"));
                state.attempted_at_ms = None;
            });
        }
    }

    /// Accepts a verdict that is a problem.
    pub(super) fn accept_verdict(&mut self, table: TableOid) {
        if self.verdict(table).is_some_and(TopicVerdict::is_problem) {
            self.edit_comparison(table, |state| {
                if let Some(verdict) = &mut state.verdict {
                    verdict.is_accepted = true;
                    state.accepts_unknown |= verdict.kind == VerdictKind::Unknown;
                }
            });
        }
    }

    fn set_verdict(&mut self, table: TableOid, verdict: TopicVerdict) {
        if self.verdict(table).is_none_or(|earlier| verdict.replaces(earlier)) {
            self.edit_comparison(table, |state| state.verdict = Some(verdict));
        }
    }

    pub(super) fn edit_comparison(
        &mut self,
        table: TableOid,
        change: impl FnOnce(&mut ComparisonState),
    ) {
        self.edit_existing(table, |entry| change(entry.comparison.get_or_insert_default()));
    }
}

/// Records that the topic is known to have all rows of its table.
pub(super) fn note_all_rows(state: &mut ComparisonState) {
    state.has_all_rows = true;
    state.has_deleted_records = false;
    state.accepts_difference = false;
}
