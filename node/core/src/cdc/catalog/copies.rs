//! Recognizes by their names the copies that migration tools make of masked and excluded columns.

use tidewire_shared::spec::TableName;
use tidewire_shared::table_catalog::TableDefinition;
use tidewire_shared::{Catalog, TableOid};

use super::ObservedTable;

/// The number of columns that a table needs for its copies to be recognized by their column names. A table with
/// fewer columns can have all of them in common with another table by chance.
const MIN_COMMON_COLUMNS: usize = 3;

/// Describes a new, unmasked column of `observed` that looks like a copy of one that `catalog` has as hidden.
pub(super) fn find(catalog: &Catalog, table: TableOid, observed: &ObservedTable) -> Option<String> {
    let now = &observed.definition;
    let before = catalog.get(&table)?.definition.as_ref();
    let is_new = |number| {
        before.is_none_or(|definition| definition.columns.iter().all(|old| old.number != number))
    };
    let new = now.columns.iter().filter(|column| column.is_delivered && is_new(column.number));

    for (oid, entry) in catalog.iter().filter(|(_, entry)| !entry.hidden.is_empty()) {
        let Some(original) = &entry.definition else { continue };
        if *oid != table && !looks_like_copy(now, original) {
            continue;
        }

        // A column that the original has too, such as `email_verified`, is delivered on purpose.
        let is_known = |name: &str| original.columns.iter().any(|column| column.name == name);
        for hidden in &entry.hidden {
            let is_copy = |name: &str| {
                name == hidden.name || (has_word(name, &hidden.name) && !is_known(name))
            };
            if let Some(copy) =
                new.clone().find(|it| is_copy(&it.name) && !observed.rule.hides(&it.name))
            {
                return Some(format!(
                    "column {} is delivered, and looks like a copy of the hidden column {} of {}",
                    copy.name, hidden.name, original.name
                ));
            }
        }
    }
    None
}

fn looks_like_copy(table: &TableDefinition, original: &TableDefinition) -> bool {
    let has_column = |name: &String| table.columns.iter().any(|column| column.name == *name);
    TableName::displayed_as(&original.name).any(|name| has_word(&table.name, &name.table))
        || (original.columns.len() >= MIN_COMMON_COLUMNS
            && original.columns.iter().all(|it| has_column(&it.name)))
}

/// Whether `name` contains `word` between characters that are no lowercase letters.
fn has_word(name: &str, word: &str) -> bool {
    name.match_indices(word).any(|(at, _)| {
        let (before, _) = name.split_at(at);
        let (_, after) = name.split_at(at + word.len());
        !before.ends_with(char::is_lowercase) && !after.starts_with(char::is_lowercase)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_is_found_between_affixes_only() {
        for name in ["pin_new", "_pgroll_new_pin", "pin2", "pinOld"] {
            assert!(has_word(name, "pin"), "{name}");
        }
        assert!(!has_word("shipping", "pin"));
    }
}
