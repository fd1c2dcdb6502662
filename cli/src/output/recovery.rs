//! The plan and the report of `tidewire task recover`.

use serde::Serialize;
use tidewire_proto::task::v1::{RecoveredTable, Recovery};
use tidewire_shared::TableReport;

use super::TextTable;
use super::repair::RepairView;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecoveryView {
    /// The task's name, and the results of the repairs.
    #[serde(flatten)]
    repairs: RepairView,
    effects: Vec<String>,
    other_database: bool,
    source_tables: Vec<SourceTableView>,
    #[serde(skip)]
    task: String,
}

#[derive(Serialize)]
struct SourceTableView {
    table: String,
    rows: Option<u64>,
    estimated: bool,
    /// Why the table cannot be repaired.
    obstacle: Option<String>,
}

impl From<RecoveredTable> for SourceTableView {
    fn from(table: RecoveredTable) -> Self {
        Self {
            table: table.name,
            rows: table.rows,
            estimated: table.is_estimate,
            obstacle: Some(table.obstacle).filter(|obstacle| !obstacle.is_empty()),
        }
    }
}

impl SourceTableView {
    fn describe_rows(&self) -> String {
        match (self.rows, self.estimated) {
            (Some(rows), true) => format!("about {rows}"),
            (Some(rows), false) => rows.to_string(),
            (None, _) => "unknown".to_owned(),
        }
    }
}

impl RecoveryView {
    pub(crate) fn new(task: &str, recovery: Recovery) -> Self {
        Self {
            repairs: RepairView::new(task, &[]),
            effects: recovery.effects,
            other_database: recovery.is_other_database,
            source_tables: recovery.tables.into_iter().map(SourceTableView::from).collect(),
            task: task.to_owned(),
        }
    }

    pub(crate) fn with_repairs(self, tables: &[TableReport]) -> Self {
        Self { repairs: RepairView::new(&self.task, tables), ..self }
    }

    pub(crate) fn repairs(&self) -> &RepairView {
        &self.repairs
    }

    /// Describes what the recovery is going to do.
    pub(crate) fn plan(&self) -> String {
        let effects: String = self.effects.iter().map(|effect| format!("- {effect}\n")).collect();
        let tables = TextTable::of(&self.source_tables)
            .column("TABLE", |table| &table.table)
            .column_if(self.other_database, "ROWS", SourceTableView::describe_rows)
            .column("REPAIR", |table| {
                table.obstacle.as_ref().map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"))
            })
            .render_or("the task has no tables");
        format!("{effects}\n{tables}")
    }

    /// Describes what the recovery has done.
    pub(crate) fn report(&self) -> String {
        let mut parts =
            Vec::from_iter((!self.repairs.tables.is_empty()).then(|| self.repairs.report()));
        for SourceTableView { table, obstacle, .. } in &self.source_tables {
            parts.extend(
                obstacle
                    .iter()
                    .map(|why| format!("warning: table {table} was not repaired: {why}")),
            );
        }
        parts.push(format!("task {} is running again", self.task));
        parts.join("\n\n")
    }
}
