//! Builds a [`Relation`] from a Relation message, the table's rule and what is known of its catalog.

mod alignment;
mod exposure;
mod keys;
mod types;

pub(super) use exposure::Exposure;
pub(super) use keys::{KeyEvidence, Keys};
pub use types::StreamType;
pub(super) use types::Types;

use std::collections::BTreeSet;

use tidewire_shared::spec::{MatchError, TableName, try_filter};

use super::selection::Selection;
use crate::cdc::facts::TableFacts;
use crate::cdc::pgoutput::RelationMessage;
use crate::cdc::relation::{Purpose, Relation, RelationColumn};
use crate::cdc::table_rules::TableRule;
use crate::cdc::transform;

/// Builds a relation from a Relation message, which describes the table at the time of the
/// change.
///
/// # Errors
/// Fails if a `partitionBy` column is unpublished or excluded, a key column is excluded, or the
/// condition is invalid for the columns. Also fails if an expression cannot be evaluated for a column.
pub(super) fn relation(
    message: &RelationMessage<'_>,
    rule: &TableRule,
    facts: Option<&TableFacts>,
    types: &Types,
    keys: Keys,
) -> Result<(Relation, Option<Selection>), String> {
    let sent = message.columns.iter();
    let sent: Vec<_> = sent.map(|it| types.column(it, rule.out_column(it.name), facts)).collect();
    let mut columns =
        try_filter(sent.clone(), |it| rule.includes_column(&it.name)).map_err(explain)?;
    check_unique_names(&columns)?;
    let index_of = |name: &String| columns.iter().position(|c| c.name == *name);
    let indexes = |names: &[String]| names.iter().map(index_of).collect::<Option<Vec<_>>>();

    let Keys { record, unique: mut unique_keys, is_guess } = keys;
    let key_known = !is_guess;
    let key = record.unwrap_or_default();
    let key = indexes(&key)
        .ok_or_else(|| format!("one of the key columns is excluded: {}", key.join(", ")))?;
    let partition_columns = match rule.partition_by.as_slice() {
        [] => key.clone(),
        names => indexes(names).ok_or_else(|| {
            format!(
                "one of the partitionBy columns is excluded or not published: {}",
                names.join(", ")
            )
        })?,
    };
    let has_primary_key =
        unique_keys.iter().any(|key| key.primary) || (message.identity == 'd' && !key.is_empty());
    let debezium_key = match facts {
        Some(table) if !has_primary_key => {
            indexes(table.debezium_key()).filter(|columns| !columns.is_empty() && *columns != key)
        }
        _ => None,
    };
    unique_keys.retain(|key| indexes(&key.columns).is_some());
    for column in unique_keys.iter_mut().flat_map(|key| &mut key.columns) {
        *column = rule.out_column(column);
    }
    if let Purpose::Outbox(route) = &rule.purpose {
        let is_needed = |name: &&String| route.template.is_some() || **name != route.columns.route;
        if let Some(name) =
            route.columns.columns().filter(is_needed).find(|name| index_of(name).is_none())
        {
            return Err(format!("the outbox column {name} is missing or excluded"));
        }
    }
    for (index, column) in columns.iter_mut().enumerate() {
        let Some(mask) = rule.mask(&column.name).map_err(explain)? else { continue };
        let locates_rows = key.contains(&index)
            || partition_columns.contains(&index)
            || (column.in_identity && message.identity != 'f');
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
        key_known,
        partition_columns,
        unique_keys,
        debezium_key,
    };
    let selection = Selection::new(sent, &relation.columns, rule.filter.as_ref())?;
    Ok((relation, selection))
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
