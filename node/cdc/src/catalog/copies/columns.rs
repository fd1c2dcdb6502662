//! Finds the new columns of a table that look like copies of hidden ones.
//!
//! Such a column is left out of the records as if the document excluded it, and the rest of the
//! table is delivered.

use serde_json::json;
use tidewire_shared::documents::spec::{TableName, quote_identifier};
use tidewire_shared::positions::table_catalog::{FormerColumns, HeldColumn, TableDefinition};
use tidewire_shared::{CatalogEntry, Fault, FaultKind, Remedy, TableOid, TablePositions};

use super::tables::MIN_COMMON_COLUMNS;
use crate::catalog::hidden::logical_type;
use crate::tables::name_words::{NameMatch, NameWords};
use crate::tables::table_rules::TableRule;
use crate::tables::table_state::former_columns;
use crate::values::data_type::LogicalType;
use crate::values::hash::name_hash;

/// A column that the server sends.
#[derive(Clone, Copy)]
pub(crate) struct TypedColumn<'a> {
    pub(crate) name: &'a str,
    /// The attribute number, if it is known.
    pub(crate) number: Option<u32>,
    pub(crate) logical_type: LogicalType,
}

/// A table as the stream, a snapshot or an observation describes it.
pub(crate) struct ColumnReview<'a> {
    pub(crate) stored: &'a TablePositions,
    pub(crate) oid: TableOid,
    /// The rule of the document, which holds no column back.
    pub(crate) rule: &'a TableRule,
    pub(crate) columns: &'a [TypedColumn<'a>],
}

/// A hidden column that may have been copied.
struct OriginalColumn<'a> {
    table: String,
    name: &'a str,
    /// `None` if the column no longer exists.
    logical_type: Option<LogicalType>,
}

impl ColumnReview<'_> {
    /// Returns the columns to hold back. They include the stored ones that the table lacks, because
    /// the stream may still have them.
    pub(crate) fn held_columns(&self) -> Vec<HeldColumn> {
        let mut held = self.still_held();
        if !self.rule.task_hides_any() {
            return held;
        }

        let mut new = self.columns.to_vec();
        new.retain(|column| {
            !self.is_known(column)
                && self.rule.may_hold(column.name)
                && held.iter().all(|held| held.name != column.name)
        });
        if new.is_empty() {
            return held;
        }

        let related = self.related_tables();
        let replaced = self.replaced_columns();
        for column in &new {
            let original = self
                .own_original(column)
                .or_else(|| self.foreign_original(column, &related))
                .or_else(|| self.lost_original(column, replaced.as_ref()?));
            if let Some(original) = original
                && !self.is_known_from_predecessor(column.name)
            {
                held.push(HeldColumn {
                    name: column.name.to_owned(),
                    original: original.name.to_owned(),
                    original_table: original.table,
                });
            }
        }
        held
    }

    fn entry(&self) -> Option<&CatalogEntry> {
        self.stored.catalog.get(&self.oid).map(|entry| &**entry)
    }

    /// Returns the stored columns that no edit has released. A renamed one has both names.
    fn still_held(&self) -> Vec<HeldColumn> {
        let Some(entry) = self.entry() else { return Vec::new() };
        let mut held = Vec::new();
        for stored in entry.held_columns.iter().filter(|stored| self.rule.may_hold(&stored.name)) {
            let hidden = entry.hidden.iter().find(|hidden| hidden.name == stored.name);
            let present = hidden.and_then(|hidden| {
                self.columns.iter().find(|column| column.number == Some(hidden.number))
            });
            let name = present.map_or(stored.name.as_str(), |column| column.name);
            if self.rule.names_column(name) {
                continue;
            }

            held.push(stored.clone());
            if self.rule.may_hold(name) && entry.held_columns.iter().all(|other| other.name != name)
            {
                held.push(HeldColumn { name: name.to_owned(), ..stored.clone() });
            }
        }
        held
    }

    /// Whether the task has already seen the column in this table.
    fn is_known(&self, column: &TypedColumn<'_>) -> bool {
        let Some(CatalogEntry { definition, layout, has_records, .. }) = self.entry() else {
            return false;
        };
        // The position of an `at_least_once` task has had no room for this table's columns.
        if *has_records && definition.is_none() && layout.is_none() {
            return true;
        }

        let mut defined = definition.iter().flat_map(|definition| &definition.columns);
        let mut fields = layout.iter().flat_map(|layout| &layout.columns);
        defined.any(|known| {
            let is_renamed = known.is_delivered && Some(known.number) == column.number;
            known.name == column.name || (is_renamed && !self.rule.hides(&known.name))
        }) || fields.any(|field| field.name == self.rule.out_column(column.name))
    }

    /// Whether the task has seen any columns under the table's name, so that others are new.
    fn has_known_columns(&self) -> bool {
        let name = self.rule.table.to_string();
        self.entry().is_some_and(|entry| entry.definition.is_some() || entry.layout.is_some())
            || self.predecessors().next().is_some()
            || self.stored.former_tables.iter().any(|former| former.table == name)
    }

    /// The tables that were last published under this table's name. The stream can show a rebuilt
    /// table while the earlier one still belongs to the task.
    fn predecessors(&self) -> impl Iterator<Item = &TableDefinition> {
        let name = self.rule.table.to_string();
        let entries = self.stored.catalog.values().filter(move |entry| {
            entry.published_as.as_ref().is_some_and(|published| published.table == name)
        });
        entries.flat_map(|entry| &entry.definition)
    }

    /// Whether the table has no definition yet, and an earlier one of its name has delivered
    /// `column`.
    fn is_known_from_predecessor(&self, column: &str) -> bool {
        if self.entry().is_some_and(|entry| entry.definition.is_some()) {
            return false;
        }
        let name = self.rule.table.to_string();
        let former = self.stored.former_tables.iter().filter(|former| former.table == name);
        former.flat_map(|former| &former.similar_columns).any(|similar| similar == column)
            || self.predecessors().any(|table| delivers(table, column))
    }

    /// Returns the hidden column of this table that `column` looks like a copy of.
    fn own_original(&self, column: &TypedColumn<'_>) -> Option<OriginalColumn<'_>> {
        let present = self.columns.iter().filter(|other| self.rule.hides(other.name));
        let present = present.map(|other| (other.name, Some(other.logical_type)));
        // A column with the number of a hidden one is no copy. It has been renamed.
        let stored = self.entry().into_iter().flat_map(|entry| &entry.hidden).filter(|hidden| {
            column.number.is_some_and(|number| number != hidden.number)
                && self.columns.iter().all(|other| other.name != hidden.name)
                && self.rule.hides(&hidden.name)
        });
        let absent = stored.map(|hidden| (hidden.name.as_str(), None));

        let mut originals = present.chain(absent).map(|(name, logical_type)| OriginalColumn {
            table: self.rule.table.to_string(),
            name,
            logical_type,
        });
        // A column such as `email_domain` is delivered on purpose if the table has always had it.
        originals.find(|original| match resemblance(column, original) {
            Some(NameMatch::Contains) => self.has_known_columns(),
            other => other.is_some(),
        })
    }

    /// Returns the columns of the table that this one replaces, if that had hidden ones and this
    /// one has no definition yet.
    fn replaced_columns(&self) -> Option<FormerColumns> {
        if self.entry().is_some_and(|entry| entry.definition.is_some()) {
            return None;
        }
        let name = self.rule.table.to_string();
        let stored = self.stored.former_columns.iter().find(|former| former.table == name);
        // A table that is still in the catalog is more recent than the stored one.
        let mut published = self.stored.catalog.values().filter(|entry| {
            (stored.is_some() || !entry.hidden.is_empty())
                && entry.published_as.as_ref().is_some_and(|published| published.table == name)
        });
        published.find_map(|entry| former_columns(entry)).or_else(|| stored.cloned())
    }

    /// Returns a hidden column of the `replaced` table that this one lacks, if `column` is new. A
    /// rebuild that renames a column leaves no other trace, so any new column may have its values.
    fn lost_original<'r>(
        &self,
        column: &TypedColumn<'_>,
        replaced: &'r FormerColumns,
    ) -> Option<OriginalColumn<'r>> {
        let name = replaced.hidden.iter().find(|hidden| {
            self.rule.hides(hidden) && self.columns.iter().all(|own| own.name != *hidden)
        })?;
        let is_new = !replaced.delivered.contains(&name_hash(column.name));
        is_new.then(|| OriginalColumn { table: replaced.table.clone(), name, logical_type: None })
    }

    /// Returns the tables with hidden columns whose names are part of this table's, or all of whose
    /// columns this table has.
    fn related_tables(&self) -> Vec<&CatalogEntry> {
        let words = NameWords::of(&self.rule.table.table);
        let is_related = |other: &TableDefinition| {
            (other.columns.len() >= MIN_COMMON_COLUMNS && self.has_all_columns_of(other))
                || TableName::displayed_as(&other.name)
                    .any(|name| words.containing(&NameWords::of(&name.table)).is_some())
        };
        let others = self.stored.catalog.iter().filter(|(oid, _)| **oid != self.oid);
        let hiding = others.map(|(_, entry)| &**entry).filter(|entry| !entry.hidden.is_empty());
        let related: Vec<_> =
            hiding.filter(|entry| entry.definition.as_ref().is_some_and(is_related)).collect();

        // To list a new table by name is the decision to deliver it as it is.
        if !related.is_empty() && self.rule.is_listed() && !self.has_known_columns() {
            return Vec::new();
        }
        related
    }

    /// Returns the hidden column of one of the `related` tables that `column` looks like a copy of.
    fn foreign_original<'e>(
        &self,
        column: &TypedColumn<'_>,
        related: &[&'e CatalogEntry],
    ) -> Option<OriginalColumn<'e>> {
        let original = related.iter().find_map(|entry| {
            let table = entry.definition.as_ref()?;
            let mut originals = entry.hidden.iter().map(|hidden| {
                let defined = table.columns.iter().find(|known| known.number == hidden.number);
                let logical_type = defined.map(logical_type);
                OriginalColumn { table: table.name.clone(), name: &hidden.name, logical_type }
            });
            // A column that the other table has too, such as `email_domain`, is only its own copy.
            let is_in_table = table.columns.iter().any(|known| known.name == column.name);
            originals.find(|original| {
                original.name == column.name
                    || (!is_in_table && resemblance(column, original).is_some())
            })
        })?;

        // The table of a new tenant is like those of the other tenants.
        let mut tables = self.stored.catalog.values().flat_map(|entry| &entry.definition);
        let has_twin = tables.any(|twin| {
            twin.columns.len() == self.columns.len()
                && self.has_all_columns_of(twin)
                && twin.columns.iter().any(|known| {
                    known.name == column.name && known.is_delivered && known.treatment == Some(0)
                })
        });
        (!has_twin).then_some(original)
    }

    fn has_all_columns_of(&self, other: &TableDefinition) -> bool {
        other.columns.iter().all(|known| self.columns.iter().any(|own| own.name == known.name))
    }
}

fn delivers(table: &TableDefinition, column: &str) -> bool {
    table.columns.iter().any(|known| known.is_delivered && known.name == column)
}

/// Returns how the name of `column` contains that of `original`, if the column can be its copy.
///
/// A migration that changes the type names its copy as one. Any other column, such as
/// `password_changed_at`, needs a type that can hold the values.
fn resemblance(column: &TypedColumn<'_>, original: &OriginalColumn<'_>) -> Option<NameMatch> {
    let name_match = NameWords::of(column.name).containing(&NameWords::of(original.name))?;
    let is_copy = name_match == NameMatch::MarksCopy
        || original.logical_type.is_none_or(|source| can_hold(column.logical_type, source));
    is_copy.then_some(name_match)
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

/// Returns the error of a `table` whose records leave out the `held` columns, if there are any.
pub(crate) fn held_column_fault(table: &TableName, held: &[HeldColumn]) -> Option<Fault> {
    let first = held.first()?;
    let reasons = held.iter().map(|HeldColumn { name, original, original_table }| {
        format!(
            "column {name} is held back, because it looks like a copy of the hidden column \
             {original} of {original_table}"
        )
    });
    let message = reasons.collect::<Vec<_>>().join("; ");
    let names: Vec<_> = held.iter().map(|column| quote_identifier(&column.name)).collect();
    let names = names.join(", ");
    let remedy = Remedy::from("wait, if a migration is going to swap the column or to drop it")
        .or(Remedy::apply(format!("to keep the values hidden, mask or exclude {names}")))
        .or(Remedy::apply(format!(
            "to deliver them, name each column in `include`, or in `rename.columns`, as in {}",
            json!({ &first.name: first.name })
        )));
    Some(Fault::new(FaultKind::SourceState, format!("table {table}"), message).remedy(remedy))
}

#[cfg(test)]
mod tests;
