//! The report of `tidewire task verify --repair`.

use serde::Serialize;
use tidewire_shared::{Repair, RepairFailure, TableReport};

use super::{TextTable, why_and_do};

#[derive(Serialize)]
pub(crate) struct RepairView {
    task: String,
    pub(crate) tables: Vec<TableView>,
}

#[derive(Serialize)]
pub(crate) struct TableView {
    table: String,
    result: &'static str,
    written: u64,
    deleted: u64,
    /// Why the table was not repaired.
    reason: Option<RepairFailure>,
    /// The warning that remains.
    warning: Option<String>,
}

impl TableView {
    fn new(task: &str, table: &TableReport) -> Self {
        let Repair { written, deleted, failure, .. } = table.repair.clone().unwrap_or_else(|| {
            let message = "the repair was cancelled, or the table is new".to_owned();
            let failure = Some(RepairFailure { message, remedy: "repair again".into() });
            Repair { failure, ..Repair::default() }
        });
        let warning = if failure.is_none() { table.warning(task) } else { None };
        Self {
            table: table.name.clone(),
            result: if failure.is_none() { "repaired" } else { "failed" },
            written,
            deleted,
            reason: failure,
            warning: warning.map(|warning| format!("{}; {}", warning.message, warning.remedy)),
        }
    }
}

impl RepairView {
    pub(crate) fn new(task: &str, tables: &[TableReport]) -> Self {
        let tables = tables.iter().map(|table| TableView::new(task, table)).collect();
        Self { task: task.to_owned(), tables }
    }

    /// The number of tables that were not repaired.
    pub(crate) fn failures(&self) -> usize {
        self.tables.iter().filter(|table| table.reason.is_some()).count()
    }

    pub(crate) fn report(&self) -> String {
        let mut text = TextTable::of(&self.tables)
            .column("TABLE", |table| &table.table)
            .column("RESULT", |table| table.result)
            .column("WRITTEN", |table| table.written)
            .column("DELETED", |table| table.deleted)
            .render_or("the task has no tables");
        for TableView { table, reason, warning, .. } in &self.tables {
            if let Some(RepairFailure { message, remedy }) = reason {
                text.push_str(&format!("\n\n{table}\n{}", why_and_do(message, remedy)));
            }
            if let Some(warning) = warning {
                text.push_str(&format!("\n\nwarning: table {table}: {warning}"));
            }
        }
        text
    }
}
