//! Turns the result of any comparison into a table's verdict, and into the warnings that follow
//! from it. A result counts only if no truncate, snapshot, repair or warning has interrupted the
//! comparison.

use std::time::Duration;

use tidewire_shared::positions::table_catalog::ComparisonState;
use tidewire_shared::status::verdict::{MAX_FAILED_COMPARISONS, RECENT_COMPARISON_AGE};
use tidewire_shared::{
    DriftCause, Remedy, Repair, Resolution, TableOid, TopicVerdict, VerdictKind, WallTime, counted,
    whole_millis,
};

use super::TableStates;
use super::finding::{Comparer, RowCoverage, RowDifferences, TableFinding, VerdictDoubt};

/// The number of observations of the catalog that must follow a difference before it counts as
/// unexplained. Two of these observations may have begun before the difference was found.
const OBSERVATIONS: u32 = 3;

impl TableStates {
    pub(super) fn begin_comparison(&mut self, table: TableOid, comparer: Comparer, now: WallTime) {
        match comparer {
            Comparer::Schedule => self.edit_comparison(table, |state| {
                let is_recent =
                    since_attempt(state, now).is_some_and(|age| age < RECENT_COMPARISON_AGE);
                state.recent_attempts =
                    if is_recent { state.recent_attempts.saturating_add(1) } else { 0 };
                state.attempted_at_ms = Some(now.as_millis());
                state.is_attempt_valid = true;
                state.is_suspected = false;
            }),
            Comparer::Check => {
                self.checks.insert(table);
            }
            Comparer::Request(id) => {
                self.edit_comparison(table, |state| state.request_id = Some(id))
            }
        }
    }

    /// Discards the results of the table's running comparisons. A scheduled one is repeated.
    pub(super) fn interrupt_comparisons(&mut self, table: TableOid) {
        self.checks.remove(&table);
        if self.comparison(table).is_some() {
            self.edit_comparison(table, |state| {
                state.request_id = None;
                state.is_suspected |= std::mem::take(&mut state.is_attempt_valid);
            });
        }
    }

    /// Notes an event after which the topic may differ from what the comparisons have read so far.
    pub(super) fn outdate_comparisons(&mut self, table: TableOid) {
        self.interrupt_comparisons(table);
        if self.comparison(table).is_some() {
            self.edit_comparison(table, |state| state.repeated_rows = None);
        }
    }

    /// Applies the finding of a comparison, unless that has been interrupted.
    pub(super) fn end_comparison(
        &mut self,
        table: TableOid,
        comparer: Comparer,
        now: WallTime,
        finding: TableFinding,
    ) {
        let finding = match comparer {
            Comparer::Check if self.checks.contains(&table) => {
                self.checks.remove(&table);
                self.edit_existing(table, |entry| entry.is_checked = true);
                finding
            }
            Comparer::Schedule if comparer.is_stored(self, table) => {
                self.end_attempt(table, now, finding)
            }
            Comparer::Request(_) if comparer.is_stored(self, table) => {
                self.edit_comparison(table, |state| {
                    state.request_id = None;
                    // Only the schedule finds out whether extra rows predate the task.
                    state.is_suspected |= finding.is_difference();
                });
                finding
            }
            Comparer::Check | Comparer::Schedule | Comparer::Request(_) => return,
        };

        match finding {
            TableFinding::Agrees { coverage, stray_records, repeated_rows } => {
                self.note_agreement(table, now, coverage);
                if let Some(count) = stray_records {
                    self.note_stray_records(table, count);
                }
                self.edit_comparison(table, |state| {
                    state.repeated_rows =
                        repeated_rows.into_iter().chain(state.repeated_rows).min();
                });
            }
            TableFinding::Differs(differences) => self.note_differences(table, now, differences),
            TableFinding::Inconclusive(doubt) => self.note_doubt(table, now, doubt),
            TableFinding::Failed(_) => {}
        }
    }

    /// Ends a scheduled attempt, and returns the finding that counts. [`MAX_FAILED_COMPARISONS`]
    /// failures in a row count as inconclusive.
    fn end_attempt(
        &mut self,
        table: TableOid,
        now: WallTime,
        finding: TableFinding,
    ) -> TableFinding {
        let failures = match (&finding, self.comparison(table)) {
            (TableFinding::Failed(_), Some(state)) => state.failed_attempts.saturating_add(1),
            _ => 0,
        };
        self.edit_comparison(table, |state| {
            state.is_attempt_valid = false;
            state.duration_ms = since_attempt(state, now).map_or(0, whole_millis);
            state.attempted_at_ms = Some(now.as_millis());
            state.failed_attempts = failures;
        });

        match finding {
            TableFinding::Failed(doubt) if failures >= MAX_FAILED_COMPARISONS => {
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

    /// Records the verdict that the topic differs. Unless a warning explains the difference or its
    /// cause is known, the table then waits for an explanation.
    fn note_differences(&mut self, table: TableOid, now: WallTime, differences: RowDifferences) {
        let state = self.comparison(table).cloned().unwrap_or_default();
        let reason = format!("the topic has {}", differences.describe());
        let mut verdict = TopicVerdict::new(VerdictKind::Differs, now.as_millis(), reason);
        if differences.has_earlier_rows {
            verdict.reason += " (the records of extra rows predate the task)";
            verdict.remedy = Remedy::apply(
                "if no consumer needs the rows of earlier writers, set snapshot.deleteForeignRows: true",
            );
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
                // A comparison that began before the difference arose can still find a match.
                self.interrupt_comparisons(table);
                if !self.differs(table) {
                    self.awaited_observations.insert(table, OBSERVATIONS);
                }
            }
        }
        self.set_verdict(table, verdict);
    }

    /// Notes that an observation of the catalog has taken effect, and warns of each difference for
    /// which the task has looked for DDL and dead letters in vain. After a restart, the first
    /// observation suffices.
    pub fn note_observation(&mut self) {
        self.awaited_observations.retain(|_, remaining| {
            *remaining -= 1;
            *remaining > 0
        });
        let unexplained = self.known.keys().copied().filter(|table| {
            self.differs(*table)
                && !self.may_differ(*table)
                && !self.awaits_rows(*table)
                && !self.awaited_observations.contains_key(table)
        });

        for table in unexplained.collect::<Vec<_>>() {
            let state = self.comparison(table).cloned().unwrap_or_default();
            let cause = if state.has_deleted_records {
                "after records were deleted before their retention had passed"
            } else {
                "with no known cause"
            };
            let reason = state.verdict.unwrap_or_default().reason;
            let message = format!("a comparison found that {reason}, {cause}");
            self.raise(table, DriftCause::Unexplained, &message);
            self.edit_existing(table, |entry| entry.is_checked = true);
        }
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

    /// Makes a scheduled comparison due before its turn. `has_deleted_records` is whether the topic
    /// has deleted records that its retention should have kept.
    pub(super) fn suspect(&mut self, table: TableOid, has_deleted_records: bool) {
        // A running comparison would take the deletion for retention.
        if has_deleted_records {
            self.interrupt_comparisons(table);
        }
        self.edit_comparison(table, |state| {
            state.is_suspected = true;
            state.has_deleted_records |= has_deleted_records;
            state.accepts_difference &= !has_deleted_records;
        });
    }

    /// Replaces a verdict that no longer describes the topic, and makes a comparison due.
    pub(super) fn outdate_verdict(&mut self, table: TableOid, reason: &str) {
        if self.verdict(table).is_some_and(|verdict| verdict.at_ms.is_some()) {
            self.edit_comparison(table, |state| {
                state.verdict = Some(TopicVerdict::uncompared(reason));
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

/// Returns the time since the last scheduled attempt began or ended, if there is one.
fn since_attempt(state: &ComparisonState, now: WallTime) -> Option<Duration> {
    state.attempted_at_ms.map(|at_ms| now.since(WallTime::from_millis(at_ms)))
}

/// Records that the topic is known to have all rows of its table.
pub(super) fn note_all_rows(state: &mut ComparisonState) {
    state.has_all_rows = true;
    state.has_deleted_records = false;
    state.accepts_difference = false;
}
