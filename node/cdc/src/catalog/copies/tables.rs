//! Finds the restricted tables of which a new table looks like a copy.
//!
//! The copy gets the names that restrict its original, as if it had had them itself. It therefore
//! waits like a renamed table, until it takes the original's name or the document names it.

use std::collections::{BTreeMap, HashMap};

use tidewire_shared::documents::spec::{ObjectRule, TableName};
use tidewire_shared::positions::table_catalog::TableDefinition;
use tidewire_shared::{RestrictedTable, TableOid, TablePositions};

use crate::catalog::restrictions::SelectedTable;
use crate::tables::name_words::{NameMatch, NameWords};
use crate::values::hash::name_hash;

/// The number of columns that a table needs for its copies to be recognized by their columns alone.
/// A table with fewer columns can have all of them in common with another table by chance.
pub(super) const MIN_COMMON_COLUMNS: usize = 3;

/// Returns [`RestrictedTable::columns`] for the columns of these names.
pub(crate) fn column_hashes<'a>(names: impl IntoIterator<Item = &'a str>) -> Vec<u32> {
    let mut hashes: Vec<_> = names.into_iter().map(name_hash).collect();
    hashes.sort_unstable();
    hashes
}

/// The column names of some tables.
pub(crate) type ColumnNames = HashMap<TableOid, Vec<String>>;

/// The restricted tables, by the words of their names.
pub(crate) struct RestrictedTableIndex<'a> {
    /// The inner key is the schema.
    by_name: BTreeMap<NameWords, BTreeMap<&'a str, Vec<Original<'a>>>>,
}

type Original<'a> = (TableOid, &'a RestrictedTable);

impl<'a> RestrictedTableIndex<'a> {
    /// Indexes `tables` by each name that they have, or that restricts them.
    pub(crate) fn new(tables: impl IntoIterator<Item = Original<'a>>) -> Self {
        let mut by_name = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (oid, table) in tables.into_iter().filter(|(_, table)| !table.columns.is_empty()) {
            let former = table.restricted_as.iter().filter(|name| **name != table.name);
            for name in former.chain([&table.name]) {
                let schemas = by_name.entry(NameWords::of(&name.table)).or_default();
                schemas.entry(name.schema.as_str()).or_default().push((oid, table));
            }
        }
        Self { by_name }
    }

    /// Returns the names that restrict the originals of `table`, as far as the table's own entry
    /// would deliver more than theirs. `described` may have the columns of delivered tables whose
    /// definitions are not stored.
    pub(crate) fn names_for(
        &self,
        table: &SelectedTable<'_>,
        rules: &[ObjectRule],
        stored: &TablePositions,
        described: &ColumnNames,
    ) -> Vec<TableName> {
        let words = NameWords::of(&table.name.table);
        let columns = column_hashes(table.columns.iter().copied());

        let restricting = |originals: Vec<Original<'a>>| {
            let others = originals.into_iter().filter(|(oid, _)| *oid != table.oid);
            let mut names: Vec<_> =
                others.flat_map(|(_, original)| &original.restricted_as).collect();
            names.sort_unstable();
            names.dedup();
            names.retain(|name| table.check(rules, stored, [*name]).is_err());
            names
        };

        // Tables often have equal columns by design, such as those of several tenants. Equal
        // columns therefore say nothing about a table whose name shows its original, that the first
        // listing finds, or that is like a delivered one.
        let mut names = restricting(self.named_in(&words, &table.name.schema, &columns));
        let is_first_listing = stored.known.is_empty() && stored.restricted.is_empty();
        if names.is_empty() && !is_first_listing {
            let similar = self.shaped_like(&words, &columns);
            if !similar.is_empty() && !has_delivered_twin(table, &columns, rules, stored, described)
            {
                names = restricting(similar);
            }
        }

        // The document selects the name of a delivered table on purpose.
        if names.is_empty() || table.has_delivered_name(stored) {
            return Vec::new();
        }
        names.into_iter().cloned().collect()
    }

    /// Returns the tables of `schema` whose names are among `words`, and whose columns are similar.
    fn named_in(&self, words: &NameWords, schema: &str, columns: &[u32]) -> Vec<Original<'a>> {
        let mut found = Vec::new();
        for part in words.parts() {
            let tables = self.by_name.get(&part).and_then(|schemas| schemas.get(schema));
            found.extend(tables.into_iter().flatten().filter(|(_, original)| {
                ColumnOverlap::of(columns, &original.columns).confirms(words.containing(&part))
            }));
        }
        found
    }

    /// Returns the tables of any schema whose columns are similar enough for their names.
    fn shaped_like(&self, words: &NameWords, columns: &[u32]) -> Vec<Original<'a>> {
        let mut found = Vec::new();
        for (name, schemas) in &self.by_name {
            let name_match = words.containing(name);
            // `orders_archive` is a copy of `orders`, and not the other way round.
            if name_match.is_none() && name.containing(words).is_some() {
                continue;
            }
            found.extend(schemas.values().flatten().filter(|(_, original)| {
                ColumnOverlap::of(columns, &original.columns).confirms(name_match)
            }));
        }
        found
    }
}

/// Whether the task delivers a table that `table` is like, and at least as much of it as it would
/// of `table`. That table has the same `columns`, or `table` is named as its copy in the same
/// schema.
fn has_delivered_twin(
    table: &SelectedTable<'_>,
    columns: &[u32],
    rules: &[ObjectRule],
    stored: &TablePositions,
    described: &ColumnNames,
) -> bool {
    let words = NameWords::of(&table.name.table);
    let is_named_after = |twin: &TableDefinition| {
        TableName::displayed_as(&twin.name).any(|name| {
            name.schema == table.name.schema
                && words.containing(&NameWords::of(&name.table)) == Some(NameMatch::MarksCopy)
        })
    };
    stored.known.keys().any(|oid| {
        let definition = stored_definition(stored, *oid);
        let twin_columns = match definition {
            Some(twin) => column_hashes(twin.columns.iter().map(|column| column.name.as_str())),
            None => column_hashes(described.get(oid).into_iter().flatten().map(String::as_str)),
        };
        let is_alike = twin_columns == columns
            || (ColumnOverlap::of(columns, &twin_columns).confirms(Some(NameMatch::Contains))
                && definition.is_some_and(is_named_after));
        let names = stored.restricted.get(oid).into_iter().flat_map(|twin| &twin.restricted_as);
        is_alike && table.check(rules, stored, names).is_ok()
    })
}

/// Returns the definition of a table, which the task stores only some seconds after it has joined.
pub(crate) fn stored_definition(
    stored: &TablePositions,
    oid: TableOid,
) -> Option<&TableDefinition> {
    stored.catalog.get(&oid)?.definition.as_ref()
}

/// The numbers of columns of a possible copy and its original.
#[derive(Clone, Copy)]
struct ColumnOverlap {
    copy: usize,
    original: usize,
    common: usize,
}

impl ColumnOverlap {
    /// Compares two sorted lists of hashes.
    fn of(copy: &[u32], original: &[u32]) -> Self {
        let common = copy.iter().filter(|hash| original.binary_search(hash).is_ok()).count();
        Self { copy: copy.len(), original: original.len(), common }
    }

    /// Whether the columns are those of a copy. The less its name says, the more they must agree.
    fn confirms(self, name_match: Option<NameMatch>) -> bool {
        let Self { copy, original, common } = self;
        let has_all = common == original && original >= MIN_COMMON_COLUMNS;
        let is_extract = common == copy && copy > 1;
        let distinct = copy + original - common;
        match name_match {
            Some(NameMatch::MarksCopy) => common > 0 && common * 2 >= copy.min(original),
            Some(NameMatch::Contains) => has_all || is_extract || common * 4 >= distinct * 3,
            None => has_all && common * 5 >= distinct * 4,
        }
    }
}
