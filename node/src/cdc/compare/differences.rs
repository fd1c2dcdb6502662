//! Collects the keys under which a topic differs from its tables: as evidence for a verdict, and in
//! temporary files for a repair.

use std::collections::BTreeMap;

use tidewire_cdc::compare::{Caveat, ChangelogScope, Correction, DifferingKey, TableEvidence};
use tidewire_cdc::snapshot::backfill::{
    ComparisonMode, LookupKey, RepairKeyStore, RepairPass, TableDifferences,
};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_cdc::tables::table_state::TableFinding;
use tidewire_shared::documents::spec::{BadRecord, PostgresTask};
use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::foreign::ForeignRowCheck;
use super::item_file::{ItemFile, ItemWriter};
use super::requests::PipelineAccess;
use super::run::{ComparisonInput, TableResult};
use super::table::VerifiedTable;
use crate::runtime::verification::ended;

/// The keys under which a topic differs from one table.
pub(crate) type KeyFile = ItemFile<(RepairPass, LookupKey)>;

impl RepairKeyStore for KeyFile {
    fn rewind(&mut self) -> Result<(), Fault> {
        self.restart()
    }

    fn next_key(&mut self, pass: RepairPass) -> Result<Option<LookupKey>, Fault> {
        while let Some((stored_pass, key)) = self.read()? {
            if stored_pass == pass {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

/// Accumulates the differences of one table during a comparison.
#[derive(Default)]
pub(super) struct ListedDifferences {
    keys: ItemWriter<(RepairPass, LookupKey)>,
    count: u64,
    extra: u64,
    missing: u64,
    evidence: TableEvidence,
    /// Why an extra row in the topic is not deleted, and the remedy.
    kept_extra: Option<(&'static str, Remedy)>,
}

impl ListedDifferences {
    /// Whether a repair would neither write nor delete a row.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    fn add(
        &mut self,
        task: &PostgresTask,
        table: &VerifiedTable,
        difference: DifferingKey,
    ) -> Result<(), Fault> {
        let Some(relation) = table.relation.as_ref() else { return Ok(()) };
        self.count += 1;
        self.extra += u64::from(difference.correction.is_for_extra_row());
        self.missing += u64::from(difference.correction == Correction::Write);

        match LookupKey::for_difference(&task.format, relation, difference) {
            Ok(key) => return self.keys.push(&(key.pass(), key)),
            Err(reason) => self.kept_extra = Some(reason),
        }
        Ok(())
    }

    /// Adds the listed keys of a changelog, given the `columns` of the table's other keys.
    fn add_listed(&mut self, table: &VerifiedTable, columns: &[String]) -> Result<(), Fault> {
        let Some(ChangelogScope { is_withheld: true, listed }) = &table.history.changelog else {
            return Ok(());
        };
        // With an open writer, the scan may have missed a change that was withheld before this
        // round.
        if table.caveats.contains(&Caveat::OpenWriter) {
            let message = "waits for a transaction that has written to it";
            return Err(Fault::new(
                FaultKind::SourceBusy,
                format!("table {}", table.name),
                message,
            )
            .remedy("commit or roll back that transaction"));
        }
        if columns.starts_with(&listed.columns) {
            for mut values in listed.values() {
                values.resize(columns.len(), None);
                self.keys.push(&(RepairPass::Listed, LookupKey::new(values)))?;
            }
        }
        Ok(())
    }

    /// Returns what the repair of `table` has to do. Fails if the table was not compared, or if it
    /// has rows that cannot be encoded and `onBadRecord` is `stop`.
    pub(super) fn finish(
        mut self,
        task: &PostgresTask,
        table: VerifiedTable,
        only_values: bool,
    ) -> Result<TableDifferences<KeyFile>, Fault> {
        let refusal = |message: &str, remedy: Remedy| {
            Fault::new(FaultKind::SourceState, format!("table {}", table.name), message)
                .remedy(remedy)
        };
        let (None, Some(relation), Some(tally)) = (&table.obstacle, &table.relation, &table.tally)
        else {
            return Err(table.obstacle.unwrap_or_else(ended));
        };

        let unencodable = tally.describe_unverified().map(|message| {
            let command = format!(
                "tidewire task verify <task> --table {} --show-keys",
                shell_word(&table.name.to_string())
            );
            let correction = if tally.rejected > 0 {
                "correct those rows, or raise limits.recordBytes if they exceed it"
            } else {
                "change those keys, or use a format that preserves their values"
            };
            refusal(&message, Remedy::run("show the keys of the rows", command).then(correction))
        });
        if task.on_bad_record == BadRecord::Stop
            && let Some(fault) = unencodable.clone()
        {
            return Err(fault);
        }
        let locating = relation.locating_columns().into_iter();
        let columns: Vec<_> = locating.map(|at| relation.columns[at].name.clone()).collect();
        self.add_listed(&table, &columns)?;

        let mut unreadable = [Caveat::Unreadable, Caveat::KeyNotCarried].into_iter();
        let unreadable =
            unreadable.find(|caveat| tally.caveats.contains(caveat)).map(Caveat::explain);
        let kept_extra = self.kept_extra.or(unreadable).map(|(why, remedy)| {
            refusal(&format!("its topic's extra rows were not deleted, because {why}"), remedy)
        });
        let keys = self.keys.finish()?;
        let proven = match table.finding(&self.evidence, None) {
            TableFinding::Differs(differences) => Some(differences),
            _ => None,
        };
        Ok(TableDifferences {
            proven,
            columns,
            continuity: tally.continuity,
            missing: self.missing,
            count: keys.count(),
            extra: self.extra,
            shared: tally.rows.saturating_sub(self.missing),
            only_values,
            has_expired_records: table.caveats.contains(&Caveat::Retention),
            // Only the rows of a table without a key are counted instead of listed.
            is_complete: !tally.caveats.contains(&Caveat::Truncated)
                && tally.missing + tally.extra == 0,
            rejected_rows: if tally.rejected > 0 { tally.describe_unverified() } else { None },
            leftover: unencodable.or(kept_extra),
            keys,
        })
    }
}

/// Collects the differences of the tables that are compared together.
pub(super) struct DifferenceCollector<'a> {
    input: &'a ComparisonInput,
    rules: &'a TaskTables,
    deletes: ForeignRowCheck<'a>,
    listed: BTreeMap<TableOid, ListedDifferences>,
}

impl<'a> DifferenceCollector<'a> {
    pub(super) fn new(input: &'a ComparisonInput, rules: &'a TaskTables) -> Self {
        let PipelineAccess { owner, target, .. } = &*input.pipeline;
        let deletes = ForeignRowCheck::new(&input.task, &owner.cluster, &owner.shard, target);
        Self { input, rules, deletes, listed: BTreeMap::new() }
    }

    /// Adds a difference of `table`. An extra row that may belong to another writer is added as a
    /// row to keep, not as one to delete.
    pub(super) fn add(
        &mut self,
        table: &VerifiedTable,
        mut difference: DifferingKey,
    ) -> Result<(), Fault> {
        let ComparisonInput { task, request, .. } = self.input;
        let Some(requested) = request.tables.get(&table.oid) else { return Ok(()) };
        // If the table's rule omits deletes, the topic is meant to keep rows that the table no
        // longer has.
        let is_kept_by_rule = difference.correction.is_for_extra_row()
            && self.rules.rule(&table.name).is_some_and(|rule| !rule.operations.delete);
        let is_ignored = difference.correction != Correction::Overwrite && requested.only_values;
        // After the table's rule has changed, an extra row is not ignored, because it may have
        // values that the rule now hides.
        if (is_kept_by_rule && !table.history.has_new_rule) || is_ignored {
            return Ok(());
        }

        if is_kept_by_rule {
            difference.correction = Correction::Keep(Caveat::OperationsFiltered);
        } else if table.caveats.contains(&Caveat::SharedTopic)
            && matches!(difference.correction, Correction::Delete { .. })
        {
            difference.correction = Correction::Keep(Caveat::SharedTopic);
        } else {
            self.deletes.apply(&table.topic, &mut difference.correction)?;
        }

        let listed = self.listed.entry(table.oid).or_default();
        listed.evidence.add(&difference);
        if request.mode == ComparisonMode::Scheduled {
            return Ok(());
        }
        listed.add(task, table, difference)
    }

    /// Returns the result of a table that has been compared.
    pub(super) fn finish(&mut self, mut table: VerifiedTable) -> Result<TableResult, Fault> {
        self.deletes.note_foreign_rows(&mut table)?;
        let listed = self.listed.remove(&table.oid).unwrap_or_default();
        let finding = table.finding(&listed.evidence, Some(&self.input.state));
        Ok(TableResult { table, finding, listed })
    }
}
