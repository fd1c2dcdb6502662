//! The layout with which a table is delivered, and the record that announces a new one.

use serde_json::{Value, json};
use tidewire_shared::Lsn;
use tidewire_shared::positions::table_catalog::{LayoutColumn, RecordLayout};

use crate::tables::objects::destination;
use crate::tables::relation::{Relation, RelationColumn};
use crate::values::data_type::built_in;

pub(crate) fn layout_of(relation: &Relation, topic: &str) -> RecordLayout {
    RecordLayout {
        schema: relation.out_name.schema.clone(),
        table: relation.out_name.table.clone(),
        destination: destination(topic, &relation.name),
        columns: relation.columns.iter().map(layout_column).collect(),
        key: relation.key.iter().map(|at| relation.columns[*at].out_name.clone()).collect(),
    }
}

fn layout_column(column: &RelationColumn) -> LayoutColumn {
    LayoutColumn {
        name: column.out_name.clone(),
        type_name: built_in::name_of(column.type_oid).unwrap_or_else(|| column.type_name.clone()),
        type_modifier: column.detail.type_modifier,
    }
}

/// A record for the topic of `schemaChanges`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaChange {
    /// The table's qualified name.
    pub key: String,
    /// A JSON object.
    pub value: String,
}

impl SchemaChange {
    /// Creates the record that announces the layout `after` of a table in `topic`. `lsn` is the
    /// commit LSN of the first row with that layout.
    pub(crate) fn new(
        topic: &str,
        before: Option<&RecordLayout>,
        after: &RecordLayout,
        lsn: Lsn,
    ) -> Self {
        let table = format!("{}.{}", after.schema, after.table);
        let value = json!({
            "table": table,
            "topic": topic,
            "lsn": lsn.to_string(),
            "before": before.map(to_json),
            "after": to_json(after),
        });
        Self { key: table, value: value.to_string() }
    }
}

fn to_json(layout: &RecordLayout) -> Value {
    let columns = layout.columns.iter().map(|LayoutColumn { name, type_name, type_modifier }| {
        json!({"name": name, "type": type_name, "typeModifier": type_modifier})
    });
    let columns: Vec<_> = columns.collect();
    let RecordLayout { schema, table, key, .. } = layout;
    json!({"schema": schema, "table": table, "columns": columns, "key": key})
}
