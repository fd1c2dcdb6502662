//! The counts of a table's comparison, and what they prove.

use std::collections::BTreeSet;

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::{Encoding, FlattenedDelete, Format};

use super::Continuity;
use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::TableRule;
use crate::tables::table_state::HIDDEN_KEY_CHANGES;

/// The number of keys kept for each kind of mismatch.
const SAMPLE_KEYS: u64 = 10;

/// How a row fails to match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mismatch {
    /// Only the table has the row.
    Missing,
    /// Only the topic has the row.
    Extra,
    /// A column has different values.
    Different,
    /// The records do not determine the row.
    Unverified,
}

/// The result of a table's comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableVerdict {
    /// Every row matches.
    Match,
    /// The topic differs from the table.
    Differs,
    /// Neither could be shown.
    Inconclusive,
}

/// A circumstance that limits what a comparison proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caveat {
    /// The topic has records that the task may have written, but that cannot be parsed.
    Unreadable,
    /// Records of the table lack a column of its current key.
    KeyNotCarried,
    /// The window contains a truncate.
    Truncated,
    /// The topic does not begin at offset 0.
    Retention,
    /// The topic's retention does not explain why it does not begin at offset 0.
    EarlyDeletion,
    /// Only a part of each partition was read, and a record in one partition can end a row of
    /// another.
    PartialOrder,
    /// Inserts, updates or deletes are not replicated.
    OperationsFiltered,
    /// An update that changes a key does not show the former key.
    HiddenKeyChanges,
    /// Another table or task may write records under the same table name.
    SharedTopic,
    /// Another table of the topic has used the record key of a row.
    SharedKey,
    /// A row's last record predates the task.
    EarlierRow,
    /// Another task has written to the topic.
    ForeignRow,
    /// A transaction that wrote to the table stayed open, so the scan may be older than the window.
    OpenWriter,
    /// Records of a table without a key lack some of its columns.
    KeylessAltered,
    /// A query on the table also returns the rows of a child that is not compared.
    ChildRows,
    /// Some rows are unverified.
    Unverified,
}

impl Caveat {
    /// Returns the cause and the remedy.
    #[must_use]
    pub fn explain(self) -> (&'static str, Remedy) {
        match self {
            Self::Unreadable => (
                "the topic has records that cannot be parsed: with a value over 16 MiB, with an \
                 unknown Avro schema, or tombstones with an unknown key",
                "restore the schemas in the registry, or compare what consumers have stored \
                 instead".into(),
            ),
            Self::KeyNotCarried => (
                "earlier records lack a column of the table's current key",
                "take a snapshot of the table into a new topic".into(),
            ),
            Self::Truncated => {
                ("the table was truncated during the comparison", "verify again".into())
            }
            Self::Retention => (
                "retention has removed records from the topic",
                Remedy::run("deliver the rows again", "tidewire task snapshot <task>")
                    .then("verify before those records expire"),
            ),
            Self::EarlyDeletion => (
                "records were deleted from the topic before its retention had passed",
                Remedy::run("deliver the missing rows", "tidewire task verify <task> --repair"),
            ),
            Self::PartialOrder => (
                "only a part of the topic was read, and under `keyChange: keep` or with truncate \
                 records the rest can explain a difference",
                "compare what consumers have stored instead".into(),
            ),
            Self::OperationsFiltered => (
                "the task does not replicate all inserts, updates and deletes",
                "add insert, update and delete to `operations` if the topic must equal the \
                 table".into(),
            ),
            Self::HiddenKeyChanges => (
                HIDDEN_KEY_CHANGES,
                Remedy::run("delete the former keys", "tidewire task verify <task> --repair"),
            ),
            Self::SharedTopic => (
                "another table or task may write rows of this name to the topic",
                "give the table its own topic".into(),
            ),
            Self::SharedKey => (
                "another table has the same record keys or key columns in the topic, so a delete for \
                 one can remove a row of the other",
                "give the table its own topic".into(),
            ),
            Self::EarlierRow | Self::ForeignRow => (
                "the extra rows predate this task, or another task has written to the topic",
                Remedy::apply(
                    "if no consumer needs the rows of other writers, set snapshot.deleteForeignRows: true",
                )
                .then(Remedy::run("repair again", "tidewire task verify <task> --repair")),
            ),
            Self::OpenWriter => (
                "a transaction that wrote to the table was still open when the scan began",
                "verify again after that transaction ends".into(),
            ),
            Self::KeylessAltered => (
                "the table has no key, and earlier records lack some of its columns",
                "add a primary key and take a snapshot into a new topic".into(),
            ),
            Self::ChildRows => (
                "a query on the table also returns the rows of a child table that was not \
                 compared",
                "add the child to the task and verify both; an unlogged or foreign child cannot \
                 be replicated"
                    .into(),
            ),
            Self::Unverified => (
                "some rows cannot be rebuilt from the topic's records. Either a value was \
                 never delivered or cannot be encoded, or a row without a key is repeated or \
                 remains under a former key",
                Remedy::run(
                    "deliver the missing values of a table with a key",
                    "tidewire task verify <task> --repair",
                ),
            ),
        }
    }
}

/// Returns why the records of a table cannot be compared with its rows, and the remedy.
/// `is_exclusive` is whether no other table has its topic.
#[must_use]
pub fn format_obstacle(
    format: &Format,
    rule: &TableRule,
    is_exclusive: bool,
) -> Option<(&'static str, &'static str)> {
    const CONSUMERS: &str = "compare what consumers have stored instead";
    let options = &format.debezium;
    match options.flatten.as_deref().map(|flatten| flatten.deletes) {
        _ if rule.purpose != RelationPurpose::Table => {
            Some(("outbox events are not the rows of their table", CONSUMERS))
        }
        _ if options.encodings()[1] == Encoding::String => {
            Some(("values in the string encoding cannot be parsed", CONSUMERS))
        }
        Some(FlattenedDelete::Drop) if !options.tombstones => {
            Some(("flatten.deletes leaves deletes out", CONSUMERS))
        }
        Some(_) if !is_exclusive => Some((
            "flattened rows do not name their table, and others share the topic",
            "give the table its own topic",
        )),
        _ => None,
    }
}

/// The counts of one table.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct TableTally {
    /// Rows read from the table.
    pub rows: u64,
    /// See [`Mismatch::Missing`].
    pub missing: u64,
    /// See [`Mismatch::Extra`].
    pub extra: u64,
    /// See [`Mismatch::Different`].
    pub different: u64,
    /// See [`Mismatch::Unverified`].
    pub unverified: u64,
    /// For a table without a key, the copies of its rows that the topic has in excess. They count
    /// as unverified.
    pub surplus: u64,
    /// The most that this number can be, given the changes during the comparison. `None` if the
    /// table has a key.
    pub max_surplus: Option<u64>,
    /// The records of the topic that are not in the task's format, and so belong to no table.
    pub stray_records: u64,
    /// The unverified rows that cannot be encoded, or whose records cannot be parsed.
    pub rejected: u64,
    /// The reason for the first `rejected` row. It has no row values.
    pub first_rejection: Option<String>,
    /// The first column at fault in each different or unverified row.
    pub columns: BTreeSet<String>,
    /// Some keys of each kind, if keys were requested. They are row values.
    pub keys: BTreeSet<(Mismatch, String)>,
    /// The circumstances of the comparison.
    pub caveats: BTreeSet<Caveat>,
    /// The invalid records, if the table has a changelog.
    pub continuity: Continuity,
}

impl TableTally {
    pub(super) fn count(&mut self, mismatch: Mismatch, rows: u64, key: String) {
        let count = match mismatch {
            Mismatch::Missing => &mut self.missing,
            Mismatch::Extra => &mut self.extra,
            Mismatch::Different => &mut self.different,
            Mismatch::Unverified => &mut self.unverified,
        };
        *count += rows;
        if *count <= SAMPLE_KEYS && !key.is_empty() {
            self.keys.insert((mismatch, key));
        }
    }

    /// Counts a source row that has no record to compare.
    pub(super) fn reject(&mut self, key: String, reason: &str) {
        self.count(Mismatch::Unverified, 1, key);
        self.rejected += 1;
        self.first_rejection.get_or_insert_with(|| reason.to_owned());
    }

    /// Says why a repair cannot write the unverified rows, as a fragment that follows the table's
    /// name.
    #[must_use]
    pub fn describe_unverified(&self) -> Option<String> {
        Some(match (&self.first_rejection, self.rejected, self.unverified) {
            (Some(reason), 1, _) => format!("has 1 row that cannot be delivered: {reason}"),
            (Some(reason), rows, _) => format!(
                "has {rows} rows that cannot be delivered, of which the first has this error: {reason}"
            ),
            (None, _, 0) => return None,
            (None, _, 1) => {
                "has rows whose different keys the format writes as the same key".to_owned()
            }
            (None, _, keys) => {
                format!(
                    "has rows whose different keys the format writes as the same key, in {keys} \
                     cases"
                )
            }
        })
    }

    /// Whether retention explains missing rows.
    pub(super) fn has_expired_records(&self) -> bool {
        self.caveats.contains(&Caveat::Retention) && !self.caveats.contains(&Caveat::EarlyDeletion)
    }

    /// Returns the verdict and, if it is inconclusive, the reasons. A caveat that can only cause
    /// differences does not weaken a match.
    #[must_use]
    pub fn verdict(&self) -> (TableVerdict, Vec<Caveat>) {
        let differences = self.missing + self.extra + self.different;
        let mut reasons: Vec<_> = self
            .caveats
            .iter()
            .copied()
            .filter(|caveat| self.weakens_verdict(*caveat, differences))
            .collect();
        if reasons.is_empty() && differences > 0 {
            return (TableVerdict::Differs, reasons);
        }
        reasons.extend((self.unverified > 0).then_some(Caveat::Unverified));
        (if reasons.is_empty() { TableVerdict::Match } else { TableVerdict::Inconclusive }, reasons)
    }

    /// Whether `caveat` makes a comparison that found this many `differences` inconclusive.
    fn weakens_verdict(&self, caveat: Caveat, differences: u64) -> bool {
        match caveat {
            Caveat::Unreadable | Caveat::KeyNotCarried | Caveat::Truncated => true,
            // Removing the oldest records cannot add a row or change a value.
            Caveat::Retention => {
                self.has_expired_records()
                    && differences == self.missing
                    && differences + self.unverified > 0
            }
            Caveat::EarlyDeletion | Caveat::HiddenKeyChanges => false,
            Caveat::ChildRows | Caveat::SharedKey => differences == 0,
            Caveat::ForeignRow => self.extra > 0 && differences == self.extra,
            _ => differences > 0,
        }
    }
}

impl std::fmt::Debug for TableTally {
    /// Omits the keys, which are row values.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tally").field("verdict", &self.verdict()).finish_non_exhaustive()
    }
}
