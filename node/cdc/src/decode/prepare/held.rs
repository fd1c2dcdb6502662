//! Applies the review of copied columns to a Relation message.

use tidewire_shared::TablePositions;
use tidewire_shared::positions::table_catalog::HeldColumn;

use super::{KnownTypes, RelationKeys, without_generated};
use crate::catalog::copies::{ColumnReview, TypedColumn, held_column_fault};
use crate::decode::error::InapplicableRule;
use crate::tables::table_rules::{TableRule, TaskTables};
use crate::values::data_type::LogicalType;
use crate::values::facts::TableFacts;
use crate::values::pgoutput::RelationMessage;

/// Returns the columns to hold back of the table in `message`. `facts` is `None` if the table has
/// been dropped.
pub(in crate::decode) fn held_columns(
    message: &RelationMessage<'_>,
    tables: &TaskTables,
    rule: &TableRule,
    facts: Option<&TableFacts>,
    types: &KnownTypes,
    stored: &TablePositions,
) -> Vec<HeldColumn> {
    let deliverable = without_generated(message, tables, rule, facts, &stored.catalog);
    let columns = deliverable.columns.iter().map(|sent| {
        let mut present = facts.into_iter().flat_map(TableFacts::numbered_columns);
        let present = present.find(|(_, column)| column.name == sent.name);
        let logical_type = match present {
            Some((_, column)) if column.type_oid == sent.type_oid => {
                LogicalType::of(column.base.oid, column.base.kind, &column.base.name)
            }
            _ => types.logical_type(sent.type_oid),
        };
        TypedColumn { name: sent.name, number: present.map(|(number, _)| number), logical_type }
    });
    ColumnReview { stored, oid: message.oid, rule, columns: &columns.collect::<Vec<_>>() }
        .held_columns()
}

/// Fails if a column that is held back locates the table's rows, so that no row can be delivered.
pub(in crate::decode) fn check_held_keys(
    rule: &TableRule,
    keys: &RelationKeys,
) -> Result<(), InapplicableRule> {
    let mut held = rule.held_columns.clone();
    held.retain(|column| {
        keys.record.iter().flatten().chain(&rule.partition_by).any(|name| *name == column.name)
    });
    held_column_fault(&rule.table, &held).map_or(Ok(()), |fault| {
        let reason = format!("{}, and the records need it as their key", fault.message);
        Err(InapplicableRule { reason, remedy: Some(fault.remedy) })
    })
}
