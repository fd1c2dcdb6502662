//! Follows masked and excluded columns through DDL, so that only a change of the document reveals
//! one.
//!
//! The document names columns, but a rename keeps a column's attribute number. A detached partition
//! has its own numbers, and the column names of its former table.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::positions::table_catalog::{ColumnDefinition, HiddenColumn};
use tidewire_shared::{Catalog, CatalogEntry, TableOid};

use crate::tables::table_rules::TableRule;
use crate::values::data_type::LogicalType;

/// A column of a table at some moment.
#[derive(Clone, Debug)]
pub(crate) struct NumberedColumn<'a> {
    pub(crate) name: &'a str,
    /// The candidates for the column's attribute number. If DDL has changed the table since that
    /// moment, there can be several.
    pub(crate) numbers: Vec<u32>,
}

/// What the catalog knows about the hidden columns of one table, which now has `columns`.
pub(crate) struct HiddenColumns<'a> {
    rule: &'a TableRule,
    columns: &'a [NumberedColumn<'a>],
    /// The columns that were hidden before, and that the document still hides under their stored
    /// names.
    earlier: Vec<HiddenColumn>,
}

impl<'a> HiddenColumns<'a> {
    /// Collects the columns that were hidden in the table `oid`, from three sources: the tables of
    /// which it has been a partition, another partition of `parent` if the table has no stored
    /// definition, and its own entry. For the same attribute number, a later source takes
    /// precedence.
    pub(crate) fn new(
        catalog: &Catalog,
        oid: TableOid,
        parent: Option<TableOid>,
        rule: &'a TableRule,
        columns: &'a [NumberedColumn<'a>],
    ) -> Self {
        let mut earlier = Vec::new();
        if rule.task_hides_any() {
            let parents =
                catalog.iter().filter(|(other, entry)| **other != oid && had_partition(entry, oid));
            merge(&mut earlier, parents.flat_map(|(_, entry)| inherited(entry, rule, columns)));
            if parent.is_some() && catalog.get(&oid).is_none_or(|entry| entry.definition.is_none())
            {
                let sibling = catalog.values().find(|entry| {
                    entry.definition.as_ref().is_some_and(|definition| definition.parent == parent)
                });
                merge(
                    &mut earlier,
                    sibling.iter().flat_map(|entry| renamed_in(entry, rule, columns)),
                );
            }
            merge(
                &mut earlier,
                catalog.get(&oid).iter().flat_map(|entry| still_hidden(entry, rule)),
            );
        }
        Self { rule, columns, earlier }
    }

    /// Returns a hidden column that the rule would now deliver, and its present name.
    pub(crate) fn exposed(&self) -> Option<(&HiddenColumn, &'a str)> {
        self.earlier.iter().find_map(|hidden| {
            let mut candidates =
                self.columns.iter().filter(|column| column.numbers.contains(&hidden.number));
            let namesake = candidates.clone().find(|column| column.name == hidden.name);
            let is_delivered = |column: &&NumberedColumn<'_>| {
                !self.rule.hides(column.name) && self.rule.includes_column(column.name) == Ok(true)
            };
            let exposed = match namesake {
                Some(column) => Some(column).filter(is_delivered),
                None => candidates.find(is_delivered),
            };
            Some((hidden, exposed?.name))
        })
    }

    /// Returns the earlier hidden columns, and those that the rule hides now and whose number is
    /// certain.
    pub(crate) fn all(&self) -> Vec<HiddenColumn> {
        let hidden = self.columns.iter().filter(|column| self.rule.hides(column.name));
        let certain = hidden.filter_map(|column| match column.numbers[..] {
            [number] => Some(HiddenColumn {
                number,
                table: self.rule.table.to_string(),
                name: column.name.to_owned(),
                // A migration can replace a column with a new one of the same name.
                was_truncatable: self
                    .earlier
                    .iter()
                    .any(|earlier| earlier.name == column.name && earlier.was_truncatable),
            }),
            _ => None,
        });
        let mut all = self.earlier.clone();
        merge(&mut all, certain);
        all
    }
}

/// Whether the document still hides a column under the table name and column name that the catalog
/// has stored for it.
pub(super) fn is_hidden(column: &HiddenColumn, rule: &TableRule) -> bool {
    if column.table == rule.table.to_string() {
        return rule.hides_in(&rule.table, &column.name);
    }
    TableName::displayed_as(&column.table).any(|table| rule.hides_in(&table, &column.name))
}

/// Whether `list` has the number of `column` under the same names.
pub(super) fn contains(list: &[HiddenColumn], column: &HiddenColumn) -> bool {
    list.iter().any(|other| {
        (other.number, &other.table, &other.name) == (column.number, &column.table, &column.name)
    })
}

/// Classifies the base type of a column in the catalog.
pub(super) fn logical_type(column: &ColumnDefinition) -> LogicalType {
    match &column.base {
        Some(base) => LogicalType::of(base.oid, base.kind, &base.name),
        None => LogicalType::of(column.type_oid, 'b', ""),
    }
}

/// Adds columns to a sorted list, in place of those with the same number. A column that was
/// truncatable remains so.
pub(crate) fn merge(list: &mut Vec<HiddenColumn>, columns: impl IntoIterator<Item = HiddenColumn>) {
    for column in columns {
        match list.binary_search_by_key(&column.number, |listed| listed.number) {
            Ok(index) => {
                let was_truncatable = column.was_truncatable || list[index].was_truncatable;
                list[index] = HiddenColumn { was_truncatable, ..column };
            }
            Err(index) => list.insert(index, column),
        }
    }
}

fn had_partition(entry: &CatalogEntry, partition: TableOid) -> bool {
    entry.definition.as_ref().is_some_and(|definition| definition.files.contains_key(&partition))
        || entry.occupied.contains(&partition)
        || entry.former_partitions.contains(&partition)
}

/// Returns the columns of an entry that the document hides under their stored names. Searches
/// `entry.definition` as well as `entry.hidden`, because the document may have changed since the
/// entry was written, and release 0.3.0 stored only the definition.
pub(crate) fn still_hidden(entry: &CatalogEntry, rule: &TableRule) -> Vec<HiddenColumn> {
    let defined = entry.definition.iter().flat_map(|table| {
        table.columns.iter().map(|column| HiddenColumn {
            number: column.number,
            table: table.name.clone(),
            name: column.name.clone(),
            was_truncatable: logical_type(column).is_truncatable(),
        })
    });
    let mut hidden = Vec::new();
    merge(
        &mut hidden,
        defined.chain(entry.hidden.iter().cloned()).filter(|column| is_hidden(column, rule)),
    );
    hidden
}

/// Returns the hidden columns of `parent`, with the numbers that they have among a partition's
/// `columns`.
fn inherited(
    parent: &CatalogEntry,
    rule: &TableRule,
    columns: &[NumberedColumn<'_>],
) -> Vec<HiddenColumn> {
    let mut inherited = Vec::new();
    for hidden in still_hidden(parent, rule) {
        let mut defined = parent.definition.iter().flat_map(|definition| &definition.columns);
        let name = defined
            .find(|column| column.number == hidden.number)
            .map_or(&hidden.name, |column| &column.name);
        // The parent's column may have been renamed before or after the partition left.
        let namesakes =
            columns.iter().filter(|column| column.name == name || column.name == hidden.name);
        let numbers = namesakes.flat_map(|column| &column.numbers);
        inherited.extend(numbers.map(|number| HiddenColumn { number: *number, ..hidden.clone() }));
    }
    inherited
}

/// Returns the hidden columns of `sibling`, another partition of the same table, that have been
/// renamed. Each column is returned with the attribute numbers that it may have among `columns`,
/// the columns of the new partition.
fn renamed_in(
    sibling: &CatalogEntry,
    rule: &TableRule,
    columns: &[NumberedColumn<'_>],
) -> Vec<HiddenColumn> {
    let defined = sibling.definition.as_ref().map_or(&[][..], |definition| &definition.columns);
    let mut renamed = Vec::new();
    for hidden in still_hidden(sibling, rule) {
        let Some(known) = defined.iter().find(|column| column.number == hidden.number) else {
            continue;
        };
        // The sibling's stored definition may be older than the rename. If the partition lacks the
        // stored name, every column that the definition lacks is a candidate.
        let is_gone = columns.iter().all(|column| column.name != known.name);
        let candidates = columns.iter().filter(|column| {
            if is_gone {
                defined.iter().all(|old| old.name != column.name)
            } else {
                column.name == known.name && known.name != hidden.name
            }
        });
        let numbers = candidates.flat_map(|column| &column.numbers);
        renamed.extend(numbers.map(|number| HiddenColumn { number: *number, ..hidden.clone() }));
    }
    renamed
}

#[cfg(test)]
mod tests {
    use tidewire_shared::documents::spec::ObjectRule;

    use super::*;
    use crate::tables::table_rules::TaskTables;

    /// Whether `email` of the table `former` counts as hidden once the table is called `present`,
    /// if only the rule of `hiding` excludes that column.
    fn stays_hidden(hiding: &TableName, former: &TableName, present: &TableName) -> bool {
        let mut rules = [hiding, present].map(|table| ObjectRule {
            tables: vec![table.clone()],
            topic: "t".into(),
            ..ObjectRule::default()
        });
        rules[0].columns.exclude = vec!["email".into()];

        let column = HiddenColumn {
            number: 1,
            table: former.to_string(),
            name: "email".into(),
            ..HiddenColumn::default()
        };
        is_hidden(&column, TaskTables::new(&rules).unwrap().rule(present).unwrap())
    }

    fn name(schema: &str, table: &str) -> TableName {
        TableName { schema: schema.into(), table: table.into() }
    }

    #[test]
    fn column_stays_hidden_after_a_table_with_dots_in_its_name_is_renamed() {
        for former in [name("eu", "shop.users"), name("eu.shop", "users"), name("a.b", "c.d")] {
            assert!(stays_hidden(&former, &former, &name("public", "members")), "{former:?}");
        }
    }

    #[test]
    fn table_that_keeps_its_name_ignores_the_rule_of_a_similar_name() {
        let table = name("eu.shop", "users");
        assert!(!stays_hidden(&name("eu", "shop.users"), &table, &table));
    }
}
