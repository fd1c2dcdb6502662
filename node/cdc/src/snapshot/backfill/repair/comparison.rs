//! The request and the result of a repair's comparison, and the checks of that result before the
//! repair writes any record.

use std::collections::BTreeMap;

use tidewire_shared::documents::spec::{PostgresTask, TableName};
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::positions::table_catalog::PartitionOffsets;
use tidewire_shared::{
    DriftCause, Fault, FaultKind, Period, Remedy, TableOid, TablePositions, WallTime,
};

use crate::compare::{Continuity, TableHistory};
use crate::tables::table_state::{RowDifferences, TableFinding, VerdictDoubt};

/// What a comparison is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComparisonMode {
    /// Reporting the differences.
    Verify,
    /// Finding the keys that a repair must write.
    Repair,
    /// Finding out whether a repair would change a small table, to clear its warnings.
    Check,
    /// Finding out slowly whether a topic is right, from a sample if it is large.
    Scheduled,
}

/// A comparison of some tables. Those of a repair or a check share a topic.
#[derive(Clone, Debug)]
pub struct ComparisonRequest {
    /// Its purpose.
    pub mode: ComparisonMode,
    /// The tables whose differences are wanted.
    pub tables: BTreeMap<TableOid, ComparedTable>,
    /// Other tables of the same topic that may have rows which the topic lacks.
    pub doubtful_tables: Vec<TableOid>,
    /// The records before these offsets need not be read.
    pub first_offsets: PartitionOffsets,
}

impl ComparisonRequest {
    /// Requests the comparison of all records of `tables`, each with its history.
    #[must_use]
    pub fn whole(
        mode: ComparisonMode,
        tables: impl Iterator<Item = (TableOid, TableHistory)>,
    ) -> Self {
        let tables =
            tables.map(|(oid, history)| (oid, ComparedTable { only_values: false, history }));
        Self {
            mode,
            tables: tables.collect(),
            doubtful_tables: Vec::new(),
            first_offsets: PartitionOffsets::new(),
        }
    }
}

/// One table of a [`ComparisonRequest`].
#[derive(Clone, Debug)]
pub struct ComparedTable {
    /// Whether its repair only restores TOAST values.
    pub only_values: bool,
    /// What the task knows about its records.
    pub history: TableHistory,
}

/// The result of a comparison for each table. A permanent error ends that table's repair.
pub type TableOutcomes<K> = Vec<(TableOid, Result<TableDifferences<K>, Fault>)>;

/// The keys under which a topic differs from one table.
#[derive(Debug, Default)]
pub struct TableDifferences<K> {
    /// The keys.
    pub keys: K,
    /// The source columns of each key's values.
    pub columns: Vec<String>,
    /// The number of `keys`.
    pub count: usize,
    /// The number of rows that only the topic has.
    pub extra: u64,
    /// The number of rows that only the table has.
    pub missing: u64,
    /// The number of keys that both the table and the topic have.
    pub shared: u64,
    /// Whether missing and extra rows were left out.
    pub only_values: bool,
    /// Whether `keys` covers all differences. `false` if a truncate interfered with the comparison.
    pub is_complete: bool,
    /// Whether retention may have removed the records of extra rows.
    pub has_expired_records: bool,
    /// Why further differences cannot be repaired.
    pub leftover: Option<Fault>,
    /// The message of `leftover`, if that is about rows that cannot be encoded.
    pub rejected_rows: Option<String>,
    /// The invalid records, if the table has a changelog.
    pub continuity: Continuity,
    /// The differences that are proven. Concurrent changes can add to `keys`.
    pub proven: Option<RowDifferences>,
}

impl<K> TableDifferences<K> {
    /// Whether the topic is known to equal the table.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.is_complete && self.leftover.is_none()
    }

    /// Returns the result of a check.
    pub(super) fn finding(&self) -> TableFinding {
        match self.proven {
            _ if self.is_empty() => TableFinding::all_match(self.shared),
            Some(differences) => TableFinding::Differs(differences),
            None => {
                TableFinding::Failed(VerdictDoubt::unfinished("some rows could not be compared"))
            }
        }
    }

    /// Whether the comparison is about to remove warnings although retention has removed records.
    /// Consumers may then hold keys that the comparison has not seen, and that get no delete.
    pub(super) fn may_lack_deletes(&self, mode: ComparisonMode) -> bool {
        let removes_warnings =
            if mode == ComparisonMode::Check { self.is_empty() } else { !self.only_values };
        removes_warnings && self.has_expired_records
    }

    /// Returns the timestamp of the latest record that makes a table's changelog invalid.
    ///
    /// A conflict always counts. An *orphan*, which is an update or a delete of a key without a
    /// row, also remains after retention or compaction. It therefore counts only if the topic may
    /// really have lacked the row, and the orphan is too recent for compaction.
    pub(super) fn last_invalid_ms(
        &self,
        task: &PostgresTask,
        tables: &TablePositions,
        table: TableOid,
        now: WallTime,
    ) -> Option<i64> {
        let lag = task.target.create_topics.as_ref().and_then(|topics| topics.compact_after);

        let Continuity { last_conflict_ms, last_orphan_ms } = self.continuity;
        let is_compacted = tables.catalog.get(&table).is_some_and(|entry| entry.is_topic_compacted);
        let has_all_records = !self.has_expired_records && (lag.is_some() || !is_compacted);
        let may_have_lacked_rows = self.may_have_lacked_rows(tables, table, has_all_records);
        let orphan_ms = last_orphan_ms
            .filter(|at_ms| may_have_lacked_rows && !may_be_compacted(lag, *at_ms, now));
        last_conflict_ms.max(orphan_ms)
    }

    /// Whether the stream may have delivered changes of rows that the topic never had.
    /// `has_all_records` is whether neither retention nor early compaction can have removed any.
    fn may_have_lacked_rows(
        &self,
        tables: &TablePositions,
        table: TableOid,
        has_all_records: bool,
    ) -> bool {
        let has_new_keys = self.extra > 0 && !tables.is_withheld(table);
        let replaces_snapshot =
            tables.changelog(table).is_some_and(|changelog| changelog.replaces_snapshot);
        tables.incomplete.contains(&table)
            || (replaces_snapshot && !self.has_expired_records)
            || tables.drift(table).any(|cause| match cause {
                DriftCause::PartitionAttached
                | DriftCause::ChangesMissed
                | DriftCause::ChangesRejected
                | DriftCause::ChangesSkipped
                | DriftCause::RuleChanged => true,
                // `SET LOGGED` rewrites a table, whose rows since `SET UNLOGGED` were not streamed.
                DriftCause::Rewritten => has_new_keys || has_all_records,
                DriftCause::ColumnChanged => has_new_keys,
                _ => false,
            })
    }

    /// Fails if the first repair on another database would delete most of a topic's keys.
    pub(super) fn check_plausible(&self, table: &TableName) -> Result<(), Fault> {
        let Self { extra, shared, .. } = self;
        if extra <= shared {
            return Ok(());
        }

        let name = table.to_string();
        let message = format!(
            "has {shared} of its topic's keys in the new database, and lacks {extra}, so nothing was written"
        );
        let repair =
            format!("tidewire task verify <task> --repair --table {} --yes", shell_word(&name));
        let remedy = Remedy::from(
            "check that source.hosts names the right server, and that the copy is complete",
        )
        .then(Remedy::run("confirm the deletes", repair));
        Err(Fault::new(FaultKind::SourceState, format!("table {name}"), message).remedy(remedy))
    }
}

/// Whether a record from `at_ms` is at least as old as the compaction `lag`.
fn may_be_compacted(lag: Option<Period>, at_ms: i64, now: WallTime) -> bool {
    lag.is_some_and(|lag| now.abs_diff(WallTime::from_millis(at_ms)) >= lag.duration())
}
