//! What a comparison has found out about one table.

use tidewire_shared::positions::table_catalog::ComparisonState;
use tidewire_shared::{
    ByteSize, Fault, FaultKind, Remedy, RetryClass, TableOid, TablePositions, counted,
};

/// Why the topic of some formats keeps a row under its former key.
pub(crate) const HIDDEN_KEY_CHANGES: &str =
    "a flattened update under `keyChange: keep` does not show the row's former key";

/// Who compares a table with its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Comparer {
    /// The schedule of `snapshot.verifyInterval`.
    Schedule,
    /// The check that follows a warning.
    Check,
    /// The `task verify` with this ID.
    Request(u64),
}

impl Comparer {
    /// Whether `tables` has a running comparison of `table` by this comparer, which therefore
    /// outlasts a restart. A check is not stored, but repeated.
    #[must_use]
    pub fn is_stored(self, tables: &TablePositions, table: TableOid) -> bool {
        tables.comparison(table).is_some_and(|state| match self {
            Self::Schedule => state.is_attempt_valid,
            Self::Check => false,
            Self::Request(id) => state.request_id == Some(id),
        })
    }
}

/// The result of a comparison for one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableFinding {
    /// No compared row differs.
    Agrees {
        /// What was compared.
        coverage: RowCoverage,
        /// The records of the topic that are not in the task's format, if their number is known.
        stray_records: Option<u64>,
        /// For a table without a key, the most copies of rows that the topic has in excess.
        repeated_rows: Option<u64>,
    },
    /// The topic differs from the table.
    Differs(RowDifferences),
    /// There is no verdict, for a reason that is likely to last.
    Inconclusive(VerdictDoubt),
    /// There is no verdict, for a reason that may end soon.
    Failed(VerdictDoubt),
}

/// The rows that a comparison has covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowCoverage {
    /// The whole table.
    All {
        /// The number of its rows.
        rows: u64,
        /// Whether the topic has deleted records, whose keys consumers may still hold.
        has_expired_records: bool,
    },
    /// The rows that the topic's records determine.
    Determined {
        /// The number of those rows.
        compared: u64,
        /// The number of all rows.
        rows: u64,
        /// Whether retention has removed records.
        has_expired_records: bool,
    },
    /// The keys in a part of the topic.
    Sample {
        /// The number of those keys.
        keys: u64,
        /// The size of that part.
        bytes: u64,
    },
}

/// The rows in which a topic differs from its table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowDifferences {
    /// The rows that only the table has.
    pub missing: u64,
    /// The rows that only the topic has.
    pub extra: u64,
    /// The rows that have other values in the topic.
    pub different: u64,
    /// Whether the last record of some extra rows predates the task.
    pub has_earlier_rows: bool,
    /// Whether an update that changes a key leaves an extra row, because of the task's format.
    pub hides_key_changes: bool,
    /// Whether the counts cover only a sample.
    pub is_sample: bool,
}

/// Why a comparison has no verdict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerdictDoubt {
    /// The cause, as a sentence without a full stop.
    pub reason: String,
    /// What makes a comparison possible.
    pub remedy: Remedy,
    /// Whether the cause is a choice of the task's document.
    pub is_chosen: bool,
}

impl VerdictDoubt {
    /// Creates a doubt that the document has not chosen.
    #[must_use]
    pub fn new(reason: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self { reason: reason.into(), remedy: remedy.into(), is_chosen: false }
    }

    /// Creates the doubt of a comparison that did not reach its end.
    #[must_use]
    pub fn unfinished(reason: &str) -> Self {
        Self::new(reason, Remedy::run("compare the tables now", "tidewire task verify <task>"))
    }
}

impl From<Fault> for TableFinding {
    /// An error of the kind `Configuration` is a choice of the document.
    fn from(fault: Fault) -> Self {
        let is_lasting = fault.retry_class() == RetryClass::Permanent;
        let is_chosen = fault.kind == FaultKind::Configuration;
        let doubt = VerdictDoubt { reason: fault.to_string(), remedy: fault.remedy, is_chosen };
        if is_lasting { Self::Inconclusive(doubt) } else { Self::Failed(doubt) }
    }
}

impl TableFinding {
    /// Returns the finding that all `rows` match, and nothing else is known.
    #[must_use]
    pub const fn all_match(rows: u64) -> Self {
        let coverage = RowCoverage::All { rows, has_expired_records: false };
        Self::Agrees { coverage, stray_records: None, repeated_rows: None }
    }

    /// Adds the finding of another part of a sample that has shown no difference so far. The sizes
    /// of agreeing samples add up, any other verdict replaces this finding, and a part without a
    /// verdict is ignored.
    pub fn add_sample(&mut self, other: Self) {
        match (&mut *self, other) {
            (
                Self::Agrees { coverage: RowCoverage::Sample { keys, bytes }, .. },
                Self::Agrees {
                    coverage: RowCoverage::Sample { keys: more_keys, bytes: more_bytes },
                    ..
                },
            ) => {
                *keys += more_keys;
                *bytes += more_bytes;
            }
            (_, other @ (Self::Differs(_) | Self::Agrees { .. })) => *self = other,
            (_, Self::Inconclusive(_) | Self::Failed(_)) => {}
        }
    }

    /// Whether the topic differs from the table.
    #[must_use]
    pub fn is_difference(&self) -> bool {
        matches!(self, Self::Differs(_))
    }
}

impl RowCoverage {
    pub(super) fn describe(self) -> String {
        match self {
            Self::All { rows, .. } => counted(rows, "row"),
            Self::Determined { compared, rows, has_expired_records } => {
                let others =
                    if has_expired_records { "have expired" } else { "do not determine them" };
                format!("{compared} of {rows} rows; the records of the others {others}")
            }
            Self::Sample { keys, bytes } => {
                format!(
                    "the {} in {} of its records",
                    counted(keys, "key"),
                    ByteSize(bytes.next_multiple_of(1 << 10)).rounded()
                )
            }
        }
    }
}

impl RowDifferences {
    /// Returns why this difference is to be expected of a table in this `state`, if it is.
    #[must_use]
    pub fn known_cause(&self, state: &ComparisonState) -> Option<&'static str> {
        if state.accepts_difference {
            Some("a warning about the table was dismissed")
        } else if self.extra + self.different == 0 && !state.has_all_rows {
            Some("the task has no record of a snapshot or a repair of the table")
        } else if self.missing + self.different == 0 && self.hides_key_changes {
            Some(HIDDEN_KEY_CHANGES)
        } else {
            None
        }
    }

    /// Returns a text such as `1 missing row and 2 extra rows`.
    pub(super) fn describe(&self) -> String {
        let counts = [
            (self.missing, "missing row"),
            (self.extra, "extra row"),
            (self.different, "different row"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let phrases: Vec<_> = counts.map(|(count, noun)| counted(count, noun)).collect();
        let rows = match phrases.as_slice() {
            [first, second, third] => format!("{first}, {second} and {third}"),
            fewer => fewer.join(" and "),
        };
        if self.is_sample { format!("at least {rows}") } else { rows }
    }
}
