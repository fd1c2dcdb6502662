//! Records the start and the result of a table's scheduled comparison with its topic. A difference
//! becomes a warning only if it has no known cause, and no restart, truncate, repair or other
//! warning has interrupted the comparison.

use tidewire_shared::positions::table_catalog::ComparisonState;
use tidewire_shared::{DriftCause, TableOid, counted};

use super::TableStates;

/// The result of a scheduled comparison for one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Every row matches.
    Match {
        /// The records of the topic that are not in the task's format.
        stray_records: u64,
    },
    /// The topic differs from the table.
    Differs {
        /// The rows that only the table has.
        missing: u64,
        /// The rows that only the topic has.
        extra: u64,
        /// The rows that have other values in the topic.
        different: u64,
    },
    /// There is no verdict, for a reason that is likely to last.
    Inconclusive(String),
    /// There is no verdict, for a reason that may end soon.
    Failed(String),
}

impl Finding {
    /// Whether the topic differs from the table.
    #[must_use]
    pub fn is_difference(&self) -> bool {
        matches!(self, Self::Differs { .. })
    }

    /// Returns why this difference is to be expected of a table in this `state`, if it is.
    #[must_use]
    pub fn known_cause(&self, state: &ComparisonState) -> Option<&'static str> {
        let only_lacks_rows = matches!(self, Self::Differs { extra: 0, different: 0, .. });
        if state.accepts_difference {
            Some("a warning about the table was dismissed")
        } else if only_lacks_rows && !state.has_all_rows {
            Some("the task has no record of a snapshot or a repair of the table")
        } else {
            None
        }
    }
}

impl TableStates {
    /// Records the start of a scheduled comparison. The attempt is counted as unfinished in
    /// advance, because a restart may keep it from ending.
    pub(super) fn begin_comparison(&mut self, table: TableOid, now_ms: i64) {
        self.edit_comparison(table, |state| {
            if state.is_attempt_valid {
                state.obstacle =
                    Some("a restart of the task interrupted the comparison".to_owned());
            }
            state.attempted_at_ms = Some(now_ms);
            state.unfinished_attempts = state.unfinished_attempts.saturating_add(1);
            state.is_attempt_valid = true;
        });
    }

    pub(super) fn end_comparison(&mut self, table: TableOid, now_ms: i64, mut finding: Finding) {
        let mut state = self.comparison(table).cloned().unwrap_or_default();
        if !state.is_attempt_valid {
            let reason = "a restart, a truncate, a repair or a warning interrupted the comparison";
            finding = Finding::Failed(reason.to_owned());
        }

        state.is_attempt_valid = false;
        state.attempted_at_ms = Some(now_ms);
        state.obstacle = None;
        if !matches!(finding, Finding::Failed(_)) {
            state.unfinished_attempts = 0;
        }

        match finding {
            Finding::Match { stray_records } => {
                self.remove_warnings(table, |cause| {
                    cause == DriftCause::StrayRecords && stray_records == 0
                });
                if stray_records > 0 && !state.accepts_stray_records {
                    let records = counted(stray_records, "record");
                    let message =
                        format!("its topic has {records} in another format than the task's");
                    self.raise(table, DriftCause::StrayRecords, &message);
                }
                state.matched_at_ms = Some(now_ms);
                state.has_all_rows = true;
                state.accepts_difference = false;
            }
            Finding::Differs { missing, extra, different } => {
                let rows =
                    list_rows([(missing, "missing"), (extra, "extra"), (different, "different")]);
                if let Some(cause) = finding.known_cause(&state) {
                    state.obstacle = Some(format!("the topic has {rows}, but {cause}"));
                } else {
                    // The table is compared again as soon as its warning has ended.
                    state.attempted_at_ms = None;
                    state.is_repair_requested = false;
                    let message = format!(
                        "a scheduled comparison found {rows} in its topic, with no known cause"
                    );
                    self.raise(table, DriftCause::Unexplained, &message);
                }
            }
            Finding::Inconclusive(reason) | Finding::Failed(reason) => {
                state.obstacle = Some(reason)
            }
        }
        self.edit_comparison(table, |stored| *stored = state);
    }

    pub(super) fn edit_comparison(
        &mut self,
        table: TableOid,
        change: impl FnOnce(&mut ComparisonState),
    ) {
        self.edit_existing(table, |entry| change(entry.comparison.get_or_insert_default()));
    }
}

/// Returns a text such as `1 missing row and 2 extra rows`.
fn list_rows(counts: [(u64, &str); 3]) -> String {
    let phrase = |(count, kind): (u64, &str)| match count {
        0 => None,
        1 => Some(format!("1 {kind} row")),
        _ => Some(format!("{count} {kind} rows")),
    };
    let phrases: Vec<_> = counts.into_iter().filter_map(phrase).collect();
    match phrases.as_slice() {
        [first, second, third] => format!("{first}, {second} and {third}"),
        fewer => fewer.join(" and "),
    }
}
