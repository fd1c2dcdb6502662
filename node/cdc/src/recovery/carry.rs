//! Translates what a task remembers about its tables to another database. OIDs and attribute
//! numbers mean nothing there, so tables and columns are matched by name.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use tidewire_shared::positions::table_catalog::HiddenColumn;
use tidewire_shared::{
    CatalogEntry, DriftCause, RestrictedSchemas, RestrictedTables, TableOid, TablePositions,
};

use super::SourceTable;
use crate::catalog::hidden::{merge, still_hidden};
use crate::tables::objects::{ListedTable, destination};
use crate::tables::relation::RelationPurpose;
use crate::tables::table_state::{TableEvent, TableStates};

/// Returns the state `before` in terms of the new database. `tables` are the selected tables, and
/// `listed` all tables, including those that the document excludes. `schemas` has the OID of each
/// schema.
#[must_use]
pub fn carry_over(
    before: &TablePositions,
    tables: &[SourceTable],
    listed: &[ListedTable],
    schemas: &HashMap<String, u32>,
) -> TablePositions {
    let by_name: BTreeMap<_, _> = before
        .catalog
        .iter()
        .filter_map(|(oid, entry)| Some((entry.definition.as_ref()?.name.clone(), *oid)))
        .collect();
    let by_destination: BTreeMap<_, _> =
        before.known.iter().map(|(oid, destination)| (*destination, *oid)).collect();
    let predecessor = |table: &SourceTable| {
        let name = &table.facts.name;
        let named = by_name.get(&name.to_string());
        by_destination.get(&destination(&table.topic, name)).or(named).copied()
    };
    let new_oids: BTreeMap<TableOid, TableOid> =
        tables.iter().filter_map(|table| Some((predecessor(table)?, table.facts.oid))).collect();
    let orphans = before.catalog.iter().filter(|(oid, _)| !new_oids.contains_key(oid));
    let orphans: Vec<_> = orphans.map(|(_, entry)| &**entry).collect();
    let entries = tables.iter().filter_map(|table| {
        let entry = match predecessor(table) {
            Some(oid) => carried_entry(before.catalog.get(&oid)?, table),
            None => entry_of_new_table(&orphans, table)?,
        };
        Some((table.facts.oid, Arc::new(entry)))
    });
    // An OID of the former database can belong to any table here, so a present table's entry takes
    // precedence.
    let remainders = before.catalog.iter().filter(|(oid, _)| !new_oids.contains_key(oid));
    let remainders =
        remainders.filter_map(|(oid, entry)| Some((*oid, Arc::new(entry.remainder()?))));
    let missing = before.known.iter().filter(|(oid, _)| !new_oids.contains_key(oid));
    let mut departed = before.departed.clone();
    departed.extend(missing.map(|(_, destination)| *destination));
    let translate = |oids: &BTreeSet<TableOid>| {
        oids.iter().flat_map(|oid| new_oids.get(oid)).copied().collect()
    };
    let mut state = TableStates::new(TablePositions {
        known: Arc::new(with_new_oids(&before.known, &new_oids)),
        joining: with_new_oids(&before.joining, &new_oids),
        incomplete: translate(&before.incomplete),
        pending: translate(&before.pending),
        catalog: Arc::new(remainders.chain(entries).collect()),
        restricted: Arc::new(carried_restrictions(before, listed)),
        restricted_schemas: Arc::new(carried_schemas(before, schemas)),
        departed,
        departed_offsets: before.departed_offsets.clone(),
        streamed_events: with_new_oids(&before.streamed_events, &new_oids),
        scans: BTreeMap::new(),
        partial_rows: with_new_oids(&before.partial_rows, &new_oids),
        last_request: before.last_request,
        money_scale: before.money_scale,
        gap: before.gap,
        truncate_deletes: before.truncate_deletes,
        former_tables: before.former_tables.clone(),
        former_columns: before.former_columns.clone(),
        topic_origins: Arc::clone(&before.topic_origins),
    });

    for outbox in tables.iter().filter(|table| table.rule.purpose != RelationPurpose::Table) {
        let scan = predecessor(outbox).and_then(|oid| before.scans.get(&oid));
        if scan.is_some_and(|scan| scan.rows > 0) {
            let message = "its snapshot started over on another database";
            state.apply(outbox.facts.oid, TableEvent::Drifted(DriftCause::EventsRepeated, message));
        }
    }
    state.into()
}

/// Returns the restrictions of those of `tables` that have the name of a restricted table.
fn carried_restrictions(before: &TablePositions, tables: &[ListedTable]) -> RestrictedTables {
    let by_name: BTreeMap<_, _> =
        before.restricted.values().map(|table| (&table.name, table)).collect();
    tables
        .iter()
        .filter_map(|table| Some((table.oid, (*by_name.get(&table.name)?).clone())))
        .collect()
}

fn carried_schemas(before: &TablePositions, schemas: &HashMap<String, u32>) -> RestrictedSchemas {
    let stored = before.restricted_schemas.values();
    stored.filter_map(|schema| Some((*schemas.get(&schema.name)?, schema.clone()))).collect()
}

fn with_new_oids<T: Clone>(
    map: &BTreeMap<TableOid, T>,
    new_oids: &BTreeMap<TableOid, TableOid>,
) -> BTreeMap<TableOid, T> {
    map.iter().filter_map(|(oid, value)| Some((*new_oids.get(oid)?, value.clone()))).collect()
}

/// Translates a table's catalog entry to the new database. The entry has no definition until the
/// next observation.
fn carried_entry(before: &CatalogEntry, table: &SourceTable) -> CatalogEntry {
    CatalogEntry {
        hidden: renumber_hidden(before, table),
        definition: None,
        first_xid: None,
        truncated_by: None,
        occupied: BTreeSet::new(),
        former_partitions: Vec::new(),
        // The table in the new database may have its columns in another order.
        sent_columns: Vec::new(),
        ..before.clone()
    }
}

/// Returns the catalog entry of a table without a predecessor, or `None` if it would hide no
/// column. The entry hides every column that one of the `orphans` hid, because the table may be
/// that orphan under a new name.
fn entry_of_new_table(orphans: &[&CatalogEntry], table: &SourceTable) -> Option<CatalogEntry> {
    let columns = numbered_columns(table);
    let mut hidden = Vec::new();
    for (column, name) in orphans.iter().flat_map(|entry| hidden_names(entry, table)) {
        let namesakes = columns.iter().filter(|(_, column)| *column == name);
        merge(&mut hidden, namesakes.map(|(number, _)| renumbered(&column, *number)));
    }
    let keys = table.facts.unique_keys.clone();
    (!hidden.is_empty()).then(|| CatalogEntry { hidden, keys, ..CatalogEntry::default() })
}

/// Returns the hidden columns of `before` with the numbers that they have, or may have, in `table`.
/// A column with an unknown name may be a renamed hidden column if a hidden name is gone, or if the
/// column was not added at the end. If a hidden name is gone and all names are known, the column
/// that has the missing column's number is hidden.
fn renumber_hidden(before: &CatalogEntry, table: &SourceTable) -> Vec<HiddenColumn> {
    let columns = numbered_columns(table);
    let earlier = hidden_names(before, table);
    let defined = before
        .definition
        .iter()
        .flat_map(|definition| &definition.columns)
        .map(|column| column.name.as_str());
    let known: BTreeSet<_> =
        defined.chain(before.sent_columns.iter().map(String::as_str)).collect();

    let number =
        |name: &str| columns.iter().find(|(_, column)| *column == name).map(|(number, _)| *number);
    let last_known = known.iter().filter_map(|name| number(name)).max();
    let gone = earlier.iter().find(|(_, name)| number(name).is_none());
    let are_all_known = columns.iter().all(|(_, name)| known.contains(name));

    let mut hidden = Vec::new();
    if !known.is_empty()
        && let Some((column, _)) = gone.or_else(|| earlier.first())
    {
        let suspects = columns.iter().filter(|(number, name)| {
            if known.contains(name) {
                gone.is_some() && are_all_known && *number == column.number
            } else {
                gone.is_some() || Some(*number) < last_known
            }
        });
        merge(&mut hidden, suspects.map(|(number, _)| renumbered(column, *number)));
    }

    let found = earlier.iter().filter_map(|(column, name)| Some(renumbered(column, number(name)?)));
    merge(&mut hidden, found);
    hidden
}

/// Returns the columns of `entry` that the document hides, each with its last known name.
fn hidden_names(entry: &CatalogEntry, table: &SourceTable) -> Vec<(HiddenColumn, String)> {
    let mut names = Vec::new();
    for hidden in still_hidden(entry, &table.rule) {
        let mut defined = entry.definition.iter().flat_map(|definition| &definition.columns);
        let name = defined
            .find(|column| column.number == hidden.number)
            .map_or(&hidden.name, |column| &column.name)
            .clone();
        names.push((hidden, name));
    }
    names
}

fn numbered_columns(table: &SourceTable) -> Vec<(u32, &str)> {
    table.facts.numbered_columns().map(|(number, column)| (number, column.name.as_str())).collect()
}

fn renumbered(column: &HiddenColumn, number: u32) -> HiddenColumn {
    HiddenColumn { number, ..column.clone() }
}
