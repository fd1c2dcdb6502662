//! Stores the table catalog and the restrictions in the position of an at_least_once task, which
//! the coordinators keep.

use std::collections::BTreeSet;

use prost::Message;
use tidewire_proto::position::v1 as pb;
use tidewire_shared::status::problem::ProblemKind;
use tidewire_shared::{Fault, FaultKind, Problem, Remedy, TablePositions};

/// The most bytes of catalog entries in an at_least_once position, and also of restricted tables
/// and of restricted schemas. The whole position enters the Raft log with every checkpoint.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// Adds as much of `tables` to a position record as fits. Returns the number of tables and
/// schemas whose restricting names or hidden columns did not fit.
pub(crate) fn store_inline(tables: &TablePositions, stored: &mut pb::TablePositions) -> usize {
    let mut entries = Vec::from_iter(tables.catalog.iter());
    // `false` sorts first, so the entries with a warning come first, and then those with hidden
    // columns.
    entries.sort_by_key(|(_, entry)| (entry.drift.is_empty(), entry.hidden.is_empty()));
    stored.catalog =
        within_limit(entries.iter().map(|(oid, entry)| pb::CatalogRecord::new(**oid, entry)));

    let mut restricted = Vec::from_iter(tables.restricted.iter());
    // Prefer the tables that a listing of the source cannot restore: first those that wait, and
    // then the others that are restricted under another name than their own.
    restricted.sort_by_key(|(_, table)| {
        (!table.is_waiting, table.restricted_as.iter().all(|name| *name == table.name))
    });
    let records = restricted.iter().map(|(oid, table)| pb::RestrictedTable::new(**oid, table));
    stored.restricted = within_limit(records.clone());
    if stored.restricted.len() < restricted.len() {
        // Each listing restores the columns of the tables that still exist.
        let names = records.map(|record| pb::RestrictedTable { columns: Vec::new(), ..record });
        stored.restricted = within_limit(names);
    }

    let mut schemas = Vec::from_iter(tables.restricted_schemas.iter());
    schemas.sort_by_key(|(_, schema)| schema.restricted_as.iter().all(|name| *name == schema.name));
    stored.restricted_schemas =
        within_limit(schemas.iter().map(|(oid, schema)| pb::RestrictedSchema::new(**oid, schema)));

    let omitted_entries = entries[stored.catalog.len()..].iter();
    let mut unprotected: BTreeSet<_> =
        omitted_entries.filter(|(_, entry)| !entry.hidden.is_empty()).map(|(oid, _)| oid).collect();
    unprotected.extend(restricted[stored.restricted.len()..].iter().map(|(oid, _)| oid));
    unprotected.len() + schemas.len() - stored.restricted_schemas.len()
}

/// Returns the problem of a position that lacks the restrictions of this many `tables`.
pub(crate) fn unstored_restrictions_problem(tables: usize) -> Option<Problem> {
    let object = match tables {
        0 => return None,
        1 => "1 table".to_owned(),
        _ => format!("each of {tables} tables"),
    };
    let message = "has restrictions that do not fit into the position of an at_least_once task. If \
                   the table or a hidden column is renamed while the task is not running, the task \
                   delivers what the document hides";
    let remedy = Remedy::from(
        "divide the tables among several tasks, or use narrower patterns in place of `exclude`",
    )
    .or("replace the task with one that has `delivery: exactly_once`");
    let fault = Fault::new(FaultKind::SourceState, object, message).remedy(remedy);
    Some(Problem::new(ProblemKind::Warning, fault))
}

/// Returns the first `records` that together fit into [`MAX_INLINE_BYTES`].
fn within_limit<T: Message>(records: impl Iterator<Item = T>) -> Vec<T> {
    let mut fitting = Vec::new();
    let mut bytes = 0;
    for record in records {
        bytes += record.encoded_len();
        if bytes > MAX_INLINE_BYTES {
            break;
        }
        fitting.push(record);
    }
    fitting
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tidewire_shared::documents::spec::TableName;
    use tidewire_shared::positions::table_catalog::HiddenColumn;
    use tidewire_shared::{
        CatalogEntry, Drift, DriftCause, RestrictedTable, RestrictedTables, TableOid,
    };

    use super::*;

    fn many_tables() -> TablePositions {
        let entry =
            CatalogEntry { sent_columns: vec!["column".repeat(50)], ..CatalogEntry::default() };
        let catalog = (1..=10_000).map(|table| (TableOid(table), Arc::new(entry.clone())));
        TablePositions { catalog: Arc::new(catalog.collect()), ..TablePositions::default() }
    }

    fn restricted(table: &str, restricted_as: &str) -> RestrictedTable {
        let name = |table: &str| TableName { schema: "public".into(), table: table.into() };
        RestrictedTable {
            name: name(table),
            restricted_as: vec![name(restricted_as)],
            is_waiting: false,
            is_copy: false,
            columns: vec![1, 2, 3],
        }
    }

    #[test]
    fn inline_catalog_is_bounded_and_keeps_warnings() {
        let drift =
            vec![Drift { cause: DriftCause::Rewritten, message: "was truncated".to_owned() }];
        let mut tables = many_tables();
        Arc::make_mut(&mut tables.catalog)
            .insert(TableOid(9_999), Arc::new(CatalogEntry { drift, ..CatalogEntry::default() }));
        let mut stored = pb::TablePositions::default();
        assert_eq!(store_inline(&tables, &mut stored), 0);
        assert_eq!(stored.catalog[0].table, 9_999);
        assert!(stored.catalog.iter().map(Message::encoded_len).sum::<usize>() <= MAX_INLINE_BYTES);
    }

    #[test]
    fn hidden_columns_come_first_and_are_counted_if_they_do_not_fit() {
        let mut tables = many_tables();
        for (_, entry) in Arc::make_mut(&mut tables.catalog).range_mut(TableOid(9_001)..) {
            Arc::make_mut(entry).hidden.push(HiddenColumn::default());
        }
        let mut stored = pb::TablePositions::default();
        let unstored = store_inline(&tables, &mut stored);
        assert_eq!((stored.catalog[0].table, unstored + stored.catalog.len()), (9_001, 1_000));
    }

    #[test]
    fn inline_restrictions_are_bounded_and_keep_renamed_tables() {
        let mut all: RestrictedTables =
            (1..=10_000).map(|oid| (TableOid(oid), restricted("t", "t"))).collect();
        all.insert(TableOid(9_998), restricted("renamed", "t"));
        all.insert(
            TableOid(9_999),
            RestrictedTable { is_waiting: true, ..restricted("waits", "t") },
        );
        let tables = TablePositions { restricted: Arc::new(all), ..TablePositions::default() };
        let mut stored = pb::TablePositions::default();
        let unstored = store_inline(&tables, &mut stored);
        assert_eq!(unstored + stored.restricted.len(), 10_000);
        assert_eq!([stored.restricted[0].table, stored.restricted[1].table], [9_999, 9_998]);
        assert!(
            stored.restricted.iter().map(Message::encoded_len).sum::<usize>() <= MAX_INLINE_BYTES
        );
    }
}
