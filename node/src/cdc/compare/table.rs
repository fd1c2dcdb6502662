//! A table in a comparison, and its result.

use std::sync::Arc;

use tidewire_cdc::compare::{
    Caveat, Mismatch, TableEvidence, TableHistory, TableTally, TableVerdict,
};
use tidewire_cdc::tables::relation::Relation;
use tidewire_cdc::tables::table_state::{TableFinding, VerdictDoubt};
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid, TablePositions, TaskName};

use super::heap::RowSelection;
use crate::runtime::verification::ended;

/// A table to compare.
#[derive(Clone)]
pub(super) struct VerifiedTable {
    pub(super) name: TableName,
    pub(super) oid: TableOid,
    pub(super) topic: String,
    pub(super) rows: RowSelection,
    /// The table's index in the collector, once it is added.
    pub(super) index: Option<usize>,
    pub(super) tally: Option<TableTally>,
    pub(super) caveats: Vec<Caveat>,
    /// Why the table cannot be compared at all. The kind is `Configuration` if the document has
    /// chosen that.
    pub(super) obstacle: Option<Fault>,
    /// Whether the obstacle is the size of the table or its topic.
    pub(super) is_too_large: bool,
    /// The table as it was scanned.
    pub(super) relation: Option<Arc<Relation>>,
    pub(super) history: TableHistory,
}

impl VerifiedTable {
    pub(super) fn new(name: TableName, oid: TableOid, topic: String) -> Self {
        Self {
            name,
            oid,
            topic,
            rows: RowSelection::All,
            index: None,
            tally: None,
            caveats: Vec::new(),
            obstacle: None,
            is_too_large: false,
            relation: None,
            history: TableHistory::default(),
        }
    }

    /// Returns the counts with all caveats, unless the table was not compared.
    fn complete_tally(&self) -> Option<TableTally> {
        let (Some(mut tally), None) = (self.tally.clone(), &self.obstacle) else { return None };
        tally.caveats.extend(&self.caveats);
        Some(tally)
    }

    /// Returns what the comparison proves. `evidence` has the differences that it has listed, and
    /// `state` is that of the task's tables when it began.
    pub(super) fn finding(
        &self,
        evidence: &TableEvidence,
        state: Option<&TablePositions>,
    ) -> TableFinding {
        let Some(tally) = self.complete_tally() else {
            let fault = self.obstacle.clone().unwrap_or_else(ended);
            let is_of_table = fault.object == format!("table {}", self.name);
            return TableFinding::from(Fault {
                // The problem names the table, and lists tables together if their reasons are
                // equal.
                object: if is_of_table { "the table".to_owned() } else { fault.object.clone() },
                ..fault
            });
        };

        let finding = evidence.finding(tally);
        if finding.is_difference() && state.is_some_and(|state| self.has_new_key(state)) {
            let remedy = Remedy::run("repair it", "tidewire task verify <task> --repair --yes");
            return TableFinding::Inconclusive(VerdictDoubt::new(
                "its key has changed since its last record",
                remedy,
            ));
        }
        finding
    }

    /// Whether the table's rows have another key than its records. Only the table's next record
    /// causes the warning about that.
    fn has_new_key(&self, state: &TablePositions) -> bool {
        let layout = state.catalog.get(&self.oid).and_then(|entry| entry.layout.as_ref());
        layout.zip(self.relation.as_ref()).is_some_and(|(layout, relation)| {
            !relation.key.iter().map(|at| &relation.columns[*at].out_name).eq(&layout.key)
        })
    }

    /// Returns the table's entry in the report of `task verify`.
    pub(super) fn report(&self, task: &TaskName) -> pb::Comparison {
        let reason = |message: &str, remedy: &Remedy| pb::InconclusiveReason {
            message: message.to_owned(),
            remedy: remedy.of_task(task).text().to_owned(),
        };
        let mut result = pb::Comparison {
            source: self.name.to_string(),
            topic: self.topic.clone(),
            verdict: pb::Verdict::Inconclusive.into(),
            reasons: self
                .obstacle
                .iter()
                .map(|fault| reason(&fault.to_string(), &fault.remedy))
                .collect(),
            ..pb::Comparison::default()
        };

        let Some(tally) = self.complete_tally() else { return result };
        let (verdict, reasons) = tally.verdict();
        result.set_verdict(match verdict {
            TableVerdict::Match => pb::Verdict::Match,
            TableVerdict::Differs => pb::Verdict::Differs,
            TableVerdict::Inconclusive => pb::Verdict::Inconclusive,
        });

        let TableTally { rows, missing, extra, different, unverified, columns, keys, .. } = tally;
        pb::Comparison {
            rows,
            missing,
            extra,
            different,
            unverified,
            stray_records: tally.stray_records,
            columns: columns.into_iter().collect(),
            keys: keys.into_iter().map(|(mismatch, key)| mismatched_key(mismatch, key)).collect(),
            reasons: reasons
                .into_iter()
                .map(Caveat::explain)
                .map(|(why, remedy)| reason(why, &remedy))
                .collect(),
            ..result
        }
    }
}

fn mismatched_key(mismatch: Mismatch, key: String) -> pb::MismatchedKey {
    let kind = match mismatch {
        Mismatch::Missing => "missing",
        Mismatch::Extra => "extra",
        Mismatch::Different => "different",
        Mismatch::Unverified => "unverified",
    };
    pb::MismatchedKey { kind: kind.to_owned(), key }
}

pub(super) fn no_key(table: &TableName) -> Fault {
    Fault::new(FaultKind::SourceState, format!("table {table}"), "has no key, which a repair needs")
        .remedy("add a primary key or a unique index on NOT NULL columns")
}

pub(super) fn too_large(object: String, limit: u64, unit: &str) -> Fault {
    let message = format!("has more than {limit} {unit}, so it is compared whole only on request");
    let remedy =
        Remedy::run("compare it, since a match removes warnings", "tidewire task verify <task>");
    Fault::new(FaultKind::SourceState, object, message).remedy(remedy)
}
