//! Recognizes by their names and types the copies that migration tools make of masked and excluded
//! columns.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::table_catalog::{ColumnDefinition, HiddenColumn, TableDefinition};
use tidewire_shared::{TableOid, TablePositions};

use super::ObservedTable;
use super::hidden::logical_type;
use crate::values::data_type::LogicalType;

/// The number of columns that a table needs for its copies to be recognized by their column names.
/// A table with fewer columns can have all of them in common with another table by chance.
const MIN_COMMON_COLUMNS: usize = 3;
/// The words with which migrations name the copy of a column.
const COPY_WORDS: [&str; 7] = ["new", "old", "tmp", "temp", "copy", "backup", "bak"];

/// Describes a new, unmasked column of `observed` that looks like a copy of one that is `stored` as
/// hidden.
pub(super) fn find(
    stored: &TablePositions,
    table: TableOid,
    observed: &ObservedTable,
) -> Option<String> {
    let catalog = &stored.catalog;
    let now = &observed.definition;
    let before = catalog.get(&table)?.definition.as_ref();
    let old_columns = before.map_or(&[][..], |definition| &definition.columns);
    let new = now
        .columns
        .iter()
        .filter(|column| column.is_delivered)
        .filter(|column| old_columns.iter().all(|old| old.number != column.number));

    for (oid, entry) in catalog.iter().filter(|(_, entry)| !entry.hidden.is_empty()) {
        let Some(original) = &entry.definition else { continue };
        if *oid != table && !looks_like_copy(now, original) {
            continue;
        }

        for hidden in &entry.hidden {
            if let Some(copy) = new.clone().find(|column| {
                is_copy(column, hidden, original)
                    && !observed.rule.hides(&column.name)
                    && (before.is_some() || !was_delivered(stored, &now.name, &column.name))
            }) {
                return Some(format!(
                    "column {} is delivered, and looks like a copy of the hidden column {} of {}",
                    copy.name, hidden.name, original.name
                ));
            }
        }
    }
    None
}

/// Whether an earlier table of this name had this column, as when dbt builds a table again.
fn was_delivered(stored: &TablePositions, table: &str, column: &String) -> bool {
    // The stream can show the new table while the earlier one still belongs to the task.
    let present = stored.catalog.values().filter(|entry| {
        entry.published_as.as_ref().is_some_and(|published| published.table == table)
    });
    let mut columns = present.flat_map(|entry| &entry.definition).flat_map(|table| &table.columns);
    let mut former = stored.former_tables.iter().filter(|former| former.table == table);

    columns.any(|earlier| earlier.is_delivered && earlier.name == *column)
        || former.any(|former| former.similar_columns.contains(column))
}

/// Whether `column` looks like a copy of the column `hidden` of the table `original`.
fn is_copy(column: &ColumnDefinition, hidden: &HiddenColumn, original: &TableDefinition) -> bool {
    if column.name == hidden.name {
        return true;
    }
    // A column that the original has too, such as `email_verified`, is delivered on purpose.
    if !has_word(&column.name, &hidden.name)
        || original.columns.iter().any(|known| known.name == column.name)
    {
        return false;
    }

    // A migration that changes the type names its copy as one. Any other column, such as
    // `password_changed_at`, needs a type that can hold the values.
    let affixes = column.name.replacen(&hidden.name, "_", 1).to_lowercase();
    let source = original.columns.iter().find(|known| known.number == hidden.number);
    COPY_WORDS.iter().any(|word| has_word(&affixes, word))
        || !affixes.contains(char::is_alphabetic)
        || source.is_none_or(|source| can_hold(logical_type(column), logical_type(source)))
}

/// Whether a column of the type `target` can have the values of one of the type `source`.
fn can_hold(target: LogicalType, source: LogicalType) -> bool {
    use LogicalType::{
        Date, Float4, Float8, Int2, Int4, Int8, Money, Numeric, Other, Timestamp, TimestampTz,
    };

    match target {
        Int2 | Int4 | Int8 | Float4 | Float8 | Numeric | Money => {
            matches!(source, Int2 | Int4 | Int8 | Float4 | Float8 | Numeric | Money)
        }
        Date | Timestamp | TimestampTz => matches!(source, Date | Timestamp | TimestampTz),
        _ => target == source || target == Other || target.is_truncatable(),
    }
}

/// Whether `table` has the name of `original` as a word of its own name, or has all its columns.
fn looks_like_copy(table: &TableDefinition, original: &TableDefinition) -> bool {
    TableName::displayed_as(&original.name).any(|name| has_word(&table.name, &name.table))
        || (original.columns.len() >= MIN_COMMON_COLUMNS
            && original.columns.iter().all(|column| has_column(table, &column.name)))
}

fn has_column(table: &TableDefinition, name: &str) -> bool {
    table.columns.iter().any(|column| column.name == name)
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
    fn column_that_cannot_hold_the_values_is_a_copy_only_by_its_name() {
        const BOOL: u32 = 16;
        const BYTEA: u32 = 17;
        const INT4: u32 = 23;
        const TEXT: u32 = 25;
        const TIMESTAMPTZ: u32 = 1184;
        let column = |name: &str, type_oid| ColumnDefinition {
            number: 1,
            name: name.into(),
            type_oid,
            ..Default::default()
        };
        let original =
            TableDefinition { columns: vec![column("password", TEXT)], ..Default::default() };
        let hidden = HiddenColumn { number: 1, name: "password".into(), ..Default::default() };

        for (name, type_oid, expected) in [
            ("password_changed_at", TIMESTAMPTZ, false),
            ("password_attempts", INT4, false),
            ("has_password", BOOL, false),
            ("password_plain", TEXT, true),
            ("password_bytes", BYTEA, true),
            ("_pgroll_new_password", INT4, true),
            ("passwordOld", INT4, true),
            ("password2", INT4, true),
        ] {
            assert_eq!(is_copy(&column(name, type_oid), &hidden, &original), expected, "{name}");
        }
    }

    #[test]
    fn word_is_found_between_affixes_only() {
        for name in ["pin_new", "_pgroll_new_pin", "pin2", "pinOld"] {
            assert!(has_word(name, "pin"), "{name}");
        }
        assert!(!has_word("shipping", "pin"));
    }
}
