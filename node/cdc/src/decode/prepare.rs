//! Builds a [`Relation`] from a Relation message, the table's rule and what is known of its
//! catalog.

mod alignment;
mod columns;
mod exposure;
mod generated;
mod held;
mod keys;
mod types;

use std::collections::BTreeSet;

pub(super) use columns::ColumnPolicy;
pub use columns::encoding_state;
pub(super) use exposure::{ExposureCheck, check_types};
pub(super) use generated::{has_ambiguous_column, may_precede_replacement, without_generated};
pub(super) use held::{check_held_keys, held_columns};
pub(super) use keys::{KeyEvidence, RelationKeys};
use tidewire_shared::documents::spec::{MatchError, TableName, try_filter};
pub(super) use types::KnownTypes;
pub use types::StreamType;
pub(crate) use types::delivered_column;

use super::selection::ColumnSelection;
use crate::stream::transform;
use crate::tables::relation::{Relation, RelationColumn, RelationPurpose};
use crate::tables::table_rules::TableRule;
use crate::values::facts::{POLARDB_ROWID, ReplicaIdentity, TableFacts, UniqueKey};
use crate::values::pgoutput::RelationMessage;

/// Builds a relation from a Relation message, which describes the table at the time of the
/// change.
///
/// # Errors
/// Fails if a `partitionBy` column is unpublished or excluded, a key column is excluded, or the
/// condition is invalid for the columns. Also fails if an expression cannot be evaluated for a
/// column.
pub(super) fn relation(
    message: &RelationMessage<'_>,
    rule: &TableRule,
    facts: Option<&TableFacts>,
    types: &KnownTypes,
    keys: RelationKeys,
    policy: ColumnPolicy<'_>,
) -> Result<(Relation, Option<ColumnSelection>), String> {
    let oracle_types = policy.format.oracle_types;
    let sent = message.columns.iter();
    let sent: Vec<_> = sent
        .map(|column| types.column(column, rule.out_column(column.name), facts, oracle_types))
        .collect();
    let mut columns =
        try_filter(sent.clone(), |column| rule.includes_column(&column.name)).map_err(explain)?;
    columns.retain(|column| policy.deliverable.position(&column.name).is_some());
    check_unique_names(&columns)?;

    let key_names = keys.record.unwrap_or_default();
    if policy.omits_rowid(message, rule, &key_names) {
        columns.retain(|column| column.name != POLARDB_ROWID);
    }

    let key = positions(&columns, &key_names)
        .ok_or_else(|| format!("one of the key columns is excluded: {}", key_names.join(", ")))?;
    let partition_columns = partition_columns(rule, &columns, &key)?;
    let has_primary_key = keys.unique.iter().any(|key| key.primary)
        || (message.identity == ReplicaIdentity::Default && !key.is_empty());
    let debezium_key = match facts {
        Some(table) if !has_primary_key => other_debezium_key(table, &columns, &key),
        _ => None,
    };
    let unique_keys = delivered_keys(keys.unique, rule, &columns);
    check_outbox_columns(rule, &columns)?;

    for (index, column) in columns.iter_mut().enumerate() {
        let Some(mask) = rule.mask(&column.name).map_err(explain)? else { continue };
        let locates_rows = key.contains(&index)
            || partition_columns.contains(&index)
            || (column.in_identity && message.identity != ReplicaIdentity::Full);
        column.detail.mask = transform::bind_mask(mask, column, locates_rows)?;
    }

    let relation = Relation {
        purpose: rule.purpose.clone(),
        oid: message.oid,
        out_name: TableName {
            schema: rule.rename.schema.as_deref().unwrap_or(message.schema).to_owned(),
            table: rule.rename.table.as_deref().unwrap_or(message.name).to_owned(),
        },
        out_database: rule.rename.database.clone(),
        name: TableName { schema: message.schema.to_owned(), table: message.name.to_owned() },
        topic: rule.topic,
        identity: message.identity,
        columns,
        key,
        key_known: !keys.is_guess,
        partition_columns,
        unique_keys,
        debezium_key,
    };
    let selection = ColumnSelection::new(sent, &relation.columns, rule.filter.as_ref())?;
    Ok((relation, selection))
}

/// Returns the index of each named column, or `None` if one of them is not among `columns`.
fn positions(columns: &[RelationColumn], names: &[String]) -> Option<Vec<usize>> {
    names.iter().map(|name| columns.iter().position(|column| column.name == *name)).collect()
}

/// Returns the columns that choose a record's partition: those of `partitionBy`, or else the key.
fn partition_columns(
    rule: &TableRule,
    columns: &[RelationColumn],
    key: &[usize],
) -> Result<Vec<usize>, String> {
    if rule.partition_by.is_empty() {
        return Ok(key.to_vec());
    }
    positions(columns, &rule.partition_by).ok_or_else(|| {
        let names = rule.partition_by.join(", ");
        format!("one of the partitionBy columns is excluded or not published: {names}")
    })
}

/// Returns the key that Debezium would choose, if there is one and it differs from `key`.
fn other_debezium_key(
    table: &TableFacts,
    columns: &[RelationColumn],
    key: &[usize],
) -> Option<Vec<usize>> {
    positions(columns, table.debezium_key()).filter(|other| !other.is_empty() && other != key)
}

/// Keeps the keys whose columns are all delivered, and gives those columns their output names.
fn delivered_keys(
    mut keys: Vec<UniqueKey>,
    rule: &TableRule,
    columns: &[RelationColumn],
) -> Vec<UniqueKey> {
    keys.retain(|key| positions(columns, &key.columns).is_some());
    for column in keys.iter_mut().flat_map(|key| &mut key.columns) {
        *column = rule.out_column(column);
    }
    keys
}

/// Requires the columns from which the records of an outbox table are built.
fn check_outbox_columns(rule: &TableRule, columns: &[RelationColumn]) -> Result<(), String> {
    let RelationPurpose::Outbox(route) = &rule.purpose else { return Ok(()) };
    for name in route.columns.columns() {
        // The route column is needed only if it chooses the topic.
        let is_needed = route.template.is_some() || *name != route.columns.route;
        if is_needed && !columns.iter().any(|column| column.name == *name) {
            return Err(format!("the outbox column {name} is missing or excluded"));
        }
    }
    Ok(())
}

fn explain(error: MatchError) -> String {
    format!("{error}; {}", error.remedy())
}

/// Rejects duplicate output column names caused by `rename`.
fn check_unique_names(columns: &[RelationColumn]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    match columns.iter().find(|column| !names.insert(&column.out_name)) {
        Some(duplicate) => Err(format!("two columns would be named {}", duplicate.out_name)),
        None => Ok(()),
    }
}
