//! The report of `tidewire task verify`.

use serde::Serialize;
use tidewire_proto::verify::v1 as pb;

use super::Table;

/// The verdict on a table or a task. The greatest one of its tables is that of the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    Match,
    Inconclusive,
    Differs,
}

#[derive(Serialize)]
pub(crate) struct VerificationView {
    task: String,
    pub(crate) result: Verdict,
    tables: Vec<TableView>,
}

#[derive(Serialize)]
struct TableView {
    table: String,
    topic: String,
    result: Verdict,
    rows: u64,
    missing: u64,
    extra: u64,
    different: u64,
    unverified: u64,
    columns: Vec<String>,
    keys: Vec<KeyView>,
    reasons: Vec<ReasonView>,
}

#[derive(Serialize)]
struct KeyView {
    kind: String,
    key: String,
}

#[derive(Serialize)]
struct ReasonView {
    message: String,
    remedy: String,
}

impl From<pb::Comparison> for TableView {
    fn from(it: pb::Comparison) -> Self {
        let reason = |pb::InconclusiveReason { message, remedy }| ReasonView { message, remedy };
        let key = |pb::MismatchedKey { kind, key }| KeyView { kind, key };
        Self {
            result: match it.verdict() {
                pb::Verdict::Match => Verdict::Match,
                pb::Verdict::Differs => Verdict::Differs,
                pb::Verdict::Inconclusive | pb::Verdict::Unspecified => Verdict::Inconclusive,
            },
            table: it.source,
            topic: it.topic,
            rows: it.rows,
            missing: it.missing,
            extra: it.extra,
            different: it.different,
            unverified: it.unverified,
            columns: it.columns,
            keys: it.keys.into_iter().map(key).collect(),
            reasons: it.reasons.into_iter().map(reason).collect(),
        }
    }
}

impl VerificationView {
    pub(crate) fn new(task: &str, comparisons: Vec<pb::Comparison>) -> Self {
        let mut tables: Vec<_> = comparisons.into_iter().map(TableView::from).collect();
        tables.sort_by(|one, other| one.table.cmp(&other.table));
        let result = tables.iter().map(|it| it.result).max().unwrap_or(Verdict::Inconclusive);
        Self { task: task.to_owned(), result, tables }
    }

    /// Explains a result other than a match.
    pub(crate) fn summary(&self) -> String {
        let count = self.tables.iter().filter(|table| table.result == self.result).count();
        match (self.result, self.tables.len()) {
            (_, 0) => "has no tables".to_owned(),
            (Verdict::Differs, all) => format!("the target differs in {count} of {all} tables"),
            (_, all) => format!("{count} of {all} tables could not be compared"),
        }
    }

    pub(crate) fn report(&self, wide: bool) -> String {
        let table = Table::of(&self.tables)
            .column("TABLE", |it| &it.table)
            .column_if(wide, "TOPIC", |it| &it.topic)
            .column("RESULT", |it| format!("{:?}", it.result).to_lowercase())
            .column("ROWS", |it| it.rows)
            .column("MISSING", |it| it.missing)
            .column("EXTRA", |it| it.extra)
            .column("DIFFERENT", |it| it.different)
            .column("UNVERIFIED", |it| it.unverified);
        let mut lines = vec![table.render_or("the task has no tables")];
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
        let keys = self.keys.iter().map(|it| format!("  {}: {}", it.kind, it.key.escape_debug()));
        let reasons = self.reasons.iter();
        let reasons = reasons.map(|it| format!("  why: {}\n  do:  {}", it.message, it.remedy));
        columns.chain(keys).chain(reasons).collect()
    }
}
