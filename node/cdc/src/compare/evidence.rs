//! Decides what a comparison proves about a table, if nobody is there to interpret its counts.

use super::difference::{Correction, DifferingKey};
use super::report::{Caveat, Mismatch, TableTally, TableVerdict};
use crate::tables::table_state::{RowCoverage, RowDifferences, TableFinding, VerdictDoubt};

/// Counts the keys that a comparison has listed for one table.
#[derive(Debug, Default)]
pub struct TableEvidence {
    listed: TableTally,
    /// Whether the last record of an extra row predates the task.
    has_earlier_rows: bool,
    /// Why an extra row may be of another table or writer.
    foreign_rows: Option<Caveat>,
}

impl TableEvidence {
    /// Counts one key.
    pub fn add(&mut self, difference: &DifferingKey) {
        match difference.correction {
            Correction::Keep(Caveat::EarlierRow) => self.has_earlier_rows = true,
            Correction::Keep(caveat) => {
                // The row may not be this table's, so it proves no difference.
                self.foreign_rows = Some(caveat);
                return;
            }
            _ => {}
        }
        self.listed.count(difference.mismatch, 1, String::new());
    }

    /// Returns what the comparison proves. `tally` has the rows that were not listed, and all
    /// caveats.
    #[must_use]
    pub fn finding(&self, mut tally: TableTally) -> TableFinding {
        if let Some(reason) = &tally.first_rejection {
            let remedy = "correct that row, or raise limits.recordBytes if it exceeds that";
            let reason = format!("a row cannot be encoded: {reason}");
            return TableFinding::Inconclusive(VerdictDoubt::new(reason, remedy));
        }

        tally.missing += self.listed.missing;
        tally.extra += self.listed.extra;
        tally.different += self.listed.different;
        tally.unverified += self.listed.unverified;
        let lacks_first_records = tally.caveats.contains(&Caveat::Retention);
        let has_expired_records = tally.has_expired_records();
        if has_expired_records {
            // Retention may have removed the records of a missing row, so that row proves nothing.
            let missing = std::mem::take(&mut tally.missing);
            tally.count(Mismatch::Unverified, missing, String::new());
        }
        // A child table has a verdict or a problem of its own.
        tally.caveats.retain(|caveat| ![Caveat::Retention, Caveat::ChildRows].contains(caveat));

        let TableTally { rows, missing, extra, different, unverified, .. } = tally;
        let (verdict, reasons) = tally.verdict();
        let coverage = match (verdict, reasons.first().or(self.foreign_rows.as_ref())) {
            (TableVerdict::Differs, _) => {
                let has_earlier_rows = self.has_earlier_rows;
                let differences = RowDifferences {
                    missing,
                    extra,
                    different,
                    has_earlier_rows,
                    hides_key_changes: tally.caveats.contains(&Caveat::HiddenKeyChanges),
                    is_sample: false,
                };
                return TableFinding::Differs(differences);
            }
            (_, None) => RowCoverage::All { rows, has_expired_records: lacks_first_records },
            (_, Some(Caveat::Unverified)) if rows > unverified => {
                RowCoverage::Determined { compared: rows - unverified, rows, has_expired_records }
            }
            (_, Some(Caveat::Unverified)) if has_expired_records => {
                return doubt(Caveat::Retention);
            }
            (_, Some(caveat)) => return doubt(*caveat),
        };

        // Another task may have another format.
        let is_shared = tally.caveats.contains(&Caveat::SharedTopic);
        TableFinding::Agrees {
            coverage,
            stray_records: Some(if is_shared { 0 } else { tally.stray_records }),
            repeated_rows: tally.max_surplus,
        }
    }
}

/// Returns the finding of a comparison that `caveat` leaves without a verdict. `is_chosen` marks
/// the causes that follow from the user's configuration.
fn doubt(caveat: Caveat) -> TableFinding {
    let (reason, remedy) = caveat.explain();
    let doubt = VerdictDoubt::new(reason, remedy);
    match caveat {
        Caveat::Truncated | Caveat::OpenWriter => TableFinding::Failed(doubt),
        // If no row stays verifiable, the cause is a choice such as placeholders, or has a warning.
        Caveat::Unverified => TableFinding::Failed(VerdictDoubt { is_chosen: true, ..doubt }),
        Caveat::Retention
        | Caveat::PartialOrder
        | Caveat::OperationsFiltered
        | Caveat::SharedTopic
        | Caveat::SharedKey => {
            TableFinding::Inconclusive(VerdictDoubt { is_chosen: true, ..doubt })
        }
        _ => TableFinding::Inconclusive(doubt),
    }
}
