//! Remembers the names that a table has had, because its earlier records keep them.

use tidewire_shared::positions::table_catalog::{FormerName, RecordLayout};
use tidewire_shared::{CatalogEntry, TableOid, TablePositions};

use crate::values::facts::record_key;

/// How many former names of one table are remembered.
const MAX_FORMER_NAMES: usize = 16;

/// Records that a table's records no longer have the name of `layout`.
pub(super) fn add_former_name(entry: &mut CatalogEntry, layout: &RecordLayout) {
    let name = FormerName { destination: layout.destination, key: layout.key.clone() };
    let names = &mut entry.former_names;
    names.retain(|earlier| *earlier != name);
    names.push(name);
    names.drain(..names.len().saturating_sub(MAX_FORMER_NAMES));
}

/// Whether another table of `in_topic` has had the name of `table`, and has or had a different key.
/// Key columns then do not show whether a record under that name is a live row of the other table.
pub fn has_predecessor(
    tables: &TablePositions,
    table: TableOid,
    in_topic: impl IntoIterator<Item = TableOid>,
) -> bool {
    let (Some(destination), Some(own)) = (tables.known.get(&table), tables.catalog.get(&table))
    else {
        return false;
    };

    let others = in_topic.into_iter().filter(|other| *other != table);
    others.filter_map(|other| tables.catalog.get(&other)).any(|other| {
        let former = other.former_names.iter().map(|name| (name.destination, &name.key));
        let last = other.layout.iter().map(|layout| (layout.destination, &layout.key));
        former.chain(last).any(|(name, key)| {
            name == *destination && (key != key_of(own) || key_of(other) != key_of(own))
        })
    })
}

fn key_of(entry: &CatalogEntry) -> &[String] {
    record_key(&entry.keys).map_or(&[], |key| &key.columns)
}
