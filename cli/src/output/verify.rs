//! The report of `tidewire task verify`.

mod partitions;
mod schemas;

use serde::Serialize;
use tidewire_proto::verify::v1 as pb;
use tidewire_shared::{Remedy, counted};

use super::TextTable;
use partitions::PartitionVerdictView;
use schemas::SchemasView;

/// The verdict on a table, a partition or a task. A task gets the worst verdict of its parts, which
/// is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerifyVerdict {
    Match,
    Inconclusive,
    Differs,
}

#[derive(Serialize)]
pub(crate) struct VerificationView {
    task: String,
    pub(crate) result: VerifyVerdict,
    /// Empty for a copy task.
    tables: Vec<TableView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    partitions: Vec<PartitionVerdictView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    schemas: Vec<SchemasView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TableView {
    table: String,
    topic: String,
    result: VerifyVerdict,
    rows: u64,
    missing: u64,
    extra: u64,
    different: u64,
    unverified: u64,
    stray_records: u64,
    columns: Vec<String>,
    keys: Vec<KeyView>,
    reasons: Vec<ReasonView>,
}

#[derive(Serialize)]
struct KeyView {
    kind: String,
    key: String,
}

impl From<pb::MismatchedKey> for KeyView {
    fn from(mismatch: pb::MismatchedKey) -> Self {
        Self { kind: mismatch.kind, key: mismatch.key }
    }
}

#[derive(Serialize)]
struct ReasonView {
    message: String,
    remedy: Remedy,
}

impl From<pb::Verdict> for VerifyVerdict {
    fn from(verdict: pb::Verdict) -> Self {
        match verdict {
            pb::Verdict::Match => Self::Match,
            pb::Verdict::Differs => Self::Differs,
            pb::Verdict::Inconclusive | pb::Verdict::Unspecified => Self::Inconclusive,
        }
    }
}

impl VerifyVerdict {
    fn label(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl From<pb::InconclusiveReason> for ReasonView {
    fn from(pb::InconclusiveReason { message, remedy }: pb::InconclusiveReason) -> Self {
        Self { message, remedy: Remedy::from_text(remedy) }
    }
}

impl ReasonView {
    fn lines(&self) -> String {
        super::why_and_do(&self.message, &self.remedy)
    }
}

impl From<pb::Comparison> for TableView {
    fn from(comparison: pb::Comparison) -> Self {
        Self {
            result: comparison.verdict().into(),
            table: comparison.source,
            topic: comparison.topic,
            rows: comparison.rows,
            missing: comparison.missing,
            extra: comparison.extra,
            different: comparison.different,
            unverified: comparison.unverified,
            stray_records: comparison.stray_records,
            columns: comparison.columns,
            keys: comparison.keys.into_iter().map(KeyView::from).collect(),
            reasons: comparison.reasons.into_iter().map(Into::into).collect(),
        }
    }
}

impl VerificationView {
    pub(crate) fn new(task: &str, comparisons: Vec<pb::Comparison>) -> Self {
        let result = comparisons.iter().map(|comparison| comparison.verdict().into()).max();
        let (schemas, comparisons): (Vec<_>, Vec<_>) =
            comparisons.into_iter().partition(|comparison| comparison.is_of_schemas);
        let (partitions, tables): (Vec<_>, Vec<_>) =
            comparisons.into_iter().partition(|comparison| comparison.partition.is_some());
        let mut tables: Vec<_> = tables.into_iter().map(TableView::from).collect();
        tables.sort_by(|one, other| one.table.cmp(&other.table));
        let partitions = partitions::sorted(partitions);
        Self {
            task: task.to_owned(),
            result: result.unwrap_or(VerifyVerdict::Inconclusive),
            tables,
            partitions,
            schemas: schemas.into_iter().map(SchemasView::from).collect(),
            warnings: Vec::new(),
        }
    }

    pub(crate) fn is_copy(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Whether the verdict on a copy comes only from its schemas, and from none of its partitions.
    pub(crate) fn concerns_only_schemas(&self) -> bool {
        self.is_copy() && self.partitions.iter().all(|partition| partition.result != self.result)
    }

    /// Explains a result other than a match.
    pub(crate) fn summary(&self) -> String {
        if self.concerns_only_schemas() {
            let count = self.schemas.iter().filter(|schemas| schemas.result == self.result).count();
            let outcome = if self.result == VerifyVerdict::Differs {
                "differ"
            } else {
                "could not be compared"
            };
            return format!("the schemas of {count} of {} topics {outcome}", self.schemas.len());
        }
        let results = self
            .tables
            .iter()
            .map(|table| table.result)
            .chain(self.partitions.iter().map(|partition| partition.result));
        let count = results.clone().filter(|result| *result == self.result).count();
        let parts = if self.is_copy() { "partitions" } else { "tables" };
        match (self.result, results.count()) {
            (_, 0) => "has no tables or topics".to_owned(),
            (VerifyVerdict::Differs, all) => {
                format!("the target differs in {count} of {all} {parts}")
            }
            (_, all) => format!("{count} of {all} {parts} could not be compared"),
        }
    }

    pub(crate) fn report(&self, wide: bool) -> String {
        if self.is_copy() {
            let report = partitions::report(&self.partitions, wide);
            return if self.schemas.is_empty() {
                report
            } else {
                format!("{report}\n\n{}", schemas::report(&self.schemas))
            };
        }
        let table = TextTable::of(&self.tables)
            .column("TABLE", |table| &table.table)
            .column_if(wide, "TOPIC", |table| &table.topic)
            .column("RESULT", |table| table.result.label())
            .column("ROWS", |table| table.rows)
            .column("MISSING", |table| table.missing)
            .column("EXTRA", |table| table.extra)
            .column("DIFFERENT", |table| table.different)
            .column("UNVERIFIED", |table| table.unverified);
        let mut lines = vec![table.render_or("the task has no tables or topics")];
        for table in &self.tables {
            let details = table.details();
            if !details.is_empty() {
                lines.push(format!("\n{}", table.table));
                lines.extend(details);
            }
        }
        lines.join("\n")
    }
}

impl TableView {
    fn details(&self) -> Vec<String> {
        let columns = (!self.columns.is_empty()).then(|| self.columns.join(", "));
        let columns = columns.into_iter().map(|names| format!("  columns: {names}"));
        // A key may contain control characters.
        let keys =
            self.keys.iter().map(|key| format!("  {}: {}", key.kind, key.key.escape_debug()));
        let reasons = self.reasons.iter().map(ReasonView::lines);
        let stray_records = (self.stray_records > 0).then(|| {
            format!("  stray: {} in another format", counted(self.stray_records, "record"))
        });
        columns.chain(keys).chain(stray_records).chain(reasons).collect()
    }
}
