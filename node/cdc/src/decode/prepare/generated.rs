//! Leaves out the generated columns that a managed publication includes only to keep the
//! application's updates working. Such a column can be computed from a hidden one.

use tidewire_shared::positions::table_catalog::TableDefinition;
use tidewire_shared::{Catalog, Xid};

use super::alignment::{ColumnAlignment, ColumnPosition};
use crate::replication::publish::inserts_only;
use crate::tables::table_rules::{TableRule, TaskTables};
use crate::values::facts::{ReplicaIdentity, TableFacts};
use crate::values::pgoutput::RelationMessage;

/// Returns `message` without its generated columns, except for those that `rule` includes by name,
/// and those by which updates and deletes identify their rows. `table` is `None` if the table has
/// been dropped.
pub(in crate::decode) fn without_generated<'a>(
    message: &RelationMessage<'a>,
    tables: &TaskTables,
    rule: &TableRule,
    table: Option<&TableFacts>,
    catalog: &Catalog,
) -> RelationMessage<'a> {
    if !tables.omits_generated() {
        return message.clone();
    }

    let mut generated = table.map_or_else(Vec::new, |table| still_generated(message, table));
    // Only the task's catalog knows a column that has been dropped.
    let definition = catalog.get(&message.oid).and_then(|entry| entry.definition.as_ref());
    for column in definition.iter().flat_map(|definition| &definition.columns) {
        let exists =
            table.is_some_and(|table| table.columns.iter().any(|now| now.name == column.name));
        if !column.is_delivered && !exists && rule.includes_column(&column.name) == Ok(true) {
            generated.push(&column.name);
        }
    }

    if hides_any_column(message, rule) {
        generated.extend(unknown_columns(message, table, definition));
    }

    let identifies_by_index = message.identity != ReplicaIdentity::Full && !inserts_only(rule);
    let mut message = message.clone();
    message.columns.retain(|column| {
        !generated.contains(&column.name)
            || (identifies_by_index && column.in_identity)
            || rule.columns.include.iter().any(|name| name == column.name)
    });
    message
}

/// Whether later DDL keeps [`without_generated`] from telling which columns of `message` were
/// generated. `xid` is the transaction in which the server has sent the message.
pub(in crate::decode) fn has_ambiguous_column(
    message: &RelationMessage<'_>,
    xid: Xid,
    tables: &TaskTables,
    rule: &TableRule,
    table: Option<&TableFacts>,
    catalog: &Catalog,
) -> bool {
    if !may_reveal_hidden_column(message, tables, rule) {
        return false;
    }
    let definition = catalog.get(&message.oid).and_then(|entry| entry.definition.as_ref());
    let Some(table) = table else { return definition.is_none() };
    may_have_renamed_column(message, table, definition)
        || may_have_replaced_column(message, rule, table, definition, |drop| !drop.precedes(xid))
}

/// Like [`has_ambiguous_column`], for a column that an older transaction than `xid` has replaced.
/// `message` usually follows that DDL. It precedes the DDL if that has waited for `xid`.
pub(in crate::decode) fn may_precede_replacement(
    message: &RelationMessage<'_>,
    xid: Xid,
    tables: &TaskTables,
    rule: &TableRule,
    table: &TableFacts,
    catalog: &Catalog,
) -> bool {
    let definition = catalog.get(&message.oid).and_then(|entry| entry.definition.as_ref());
    may_reveal_hidden_column(message, tables, rule)
        && may_have_replaced_column(message, rule, table, definition, |drop| drop.precedes(xid))
}

/// Whether a generated column of `message` could reveal a hidden one, if it is taken for ordinary.
fn may_reveal_hidden_column(
    message: &RelationMessage<'_>,
    tables: &TaskTables,
    rule: &TableRule,
) -> bool {
    // An `include` list delivers the columns that it names, whether or not they are generated.
    let is_listed = !rule.columns.include.is_empty();
    tables.omits_generated() && !is_listed && hides_any_column(message, rule)
}

/// Whether a column that counts as dropped may have been renamed instead.
fn may_have_renamed_column(
    message: &RelationMessage<'_>,
    table: &TableFacts,
    definition: Option<&TableDefinition>,
) -> bool {
    let unknown = unknown_columns(message, Some(table), definition);
    let alignment = ColumnAlignment::new(message, table);
    let mut ordinary = table.columns.iter().filter(|column| !column.generated);
    !unknown.is_empty()
        && ordinary.any(|column| match alignment.position(&column.name) {
            ColumnPosition::At(position) => unknown.contains(&message.columns[position].name),
            ColumnPosition::Ambiguous => true,
            ColumnPosition::Absent => false,
        })
}

/// Whether a column of `message` may be a generated one that has been dropped since, and whose name
/// a new ordinary column has taken. `counts` selects the transactions whose drops are considered.
fn may_have_replaced_column(
    message: &RelationMessage<'_>,
    rule: &TableRule,
    table: &TableFacts,
    definition: Option<&TableDefinition>,
    counts: impl Fn(Xid) -> bool,
) -> bool {
    let defined = definition.map_or(&[][..], |definition| &definition.columns);
    let first_suspect = table
        .recent_drops
        .iter()
        .filter(|(_, dropped_by)| counts(*dropped_by))
        .map(|(number, _)| *number)
        .find(|number| {
            // Of the known columns, only a generated one is selected by the rule and not delivered.
            defined.iter().find(|column| column.number == *number).is_none_or(|column| {
                !column.is_delivered && rule.includes_column(&column.name) != Ok(false)
            })
        });
    let Some(dropped) = first_suspect else { return false };

    table.numbered_columns().any(|(number, column)| {
        let is_new = defined.iter().all(|defined| defined.number != number);
        number > dropped && is_new && !column.generated && message.position(&column.name).is_some()
    })
}

/// Whether `message` has a column that `rule` masks or leaves out.
fn hides_any_column(message: &RelationMessage<'_>, rule: &TableRule) -> bool {
    message.columns.iter().any(|column| rule.hides(column.name))
}

/// Returns the columns of `message` that may have been added and dropped again since the task
/// stored its `definition`. PostgreSQL does not record whether a dropped column was generated.
fn unknown_columns<'a>(
    message: &RelationMessage<'a>,
    table: Option<&TableFacts>,
    definition: Option<&TableDefinition>,
) -> Vec<&'a str> {
    let dropped = match table {
        Some(table) => ColumnAlignment::new(message, table).dropped_positions(),
        None => (0..message.columns.len()).collect(),
    };
    let defined = definition.map_or(&[][..], |definition| &definition.columns);
    let names = dropped.into_iter().map(|position| message.columns[position].name);
    names.filter(|name| defined.iter().all(|column| column.name != *name)).collect()
}

/// Returns the names that `message` has for the present generated columns of `table`.
fn still_generated<'a>(message: &RelationMessage<'a>, table: &'a TableFacts) -> Vec<&'a str> {
    let alignment = ColumnAlignment::new(message, table);
    let stored = table.columns.iter().filter(|column| column.generated && !column.is_virtual);
    stored
        .filter_map(|column| match alignment.position(&column.name) {
            ColumnPosition::At(at) => message.columns.get(at).map(|sent| sent.name),
            ColumnPosition::Ambiguous => Some(column.name.as_str()),
            ColumnPosition::Absent => None,
        })
        .collect()
}
