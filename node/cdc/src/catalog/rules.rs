//! Notices that the document asks for other rows or values than a topic has.
//!
//! The hashes are stored, so their input must not change.

use serde_json::json;
use sha2::{Digest as _, Sha256};
use tidewire_shared::documents::spec::{ColumnChoice, Mask, Operations, Rename};
use tidewire_shared::positions::table_catalog::{ColumnDefinition, RuleDigest};
use tidewire_shared::{CatalogEntry, DriftCause, TableOid};

use crate::tables::relation::RelationPurpose;
use crate::tables::table_rules::TableRule;
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::facts::TableFacts;

/// Stores the digest of a table's present `rule`. Gives the table a warning if its records were
/// written under a rule that produces other rows or values.
pub fn compare_rule(table: TableOid, rule: &TableRule, tables: &mut TableStates) {
    let Some(entry) = tables.catalog.get(&table).cloned() else { return };
    let rule = &*rule.holding(&entry.held_columns);
    let now = digest(rule);
    let holds_rows = entry.has_records && follows_table(rule);
    let values = if holds_rows { value_change(&entry, rule, now) } else { None };
    tables.describe(table, |entry| {
        entry.rule = Some(now);
        entry.has_unmasked_records |= values.is_some();
        for column in entry.definition.iter_mut().flat_map(|definition| &mut definition.columns) {
            column.treatment = Some(treatment(rule, &column.name));
        }
    });

    // Even a table without records can have rows that an earlier filter has left out.
    let is_read = !tables.is_unread(table) || tables.scans.contains_key(&table);
    let rows = if is_read && follows_table(rule) {
        entry.rule.and_then(|before| row_change(before, now))
    } else {
        None
    };
    if let Some(message) = values.as_deref().or(rows) {
        tables.apply(table, TableEvent::Drifted(DriftCause::RuleChanged, message));
    }
    if holds_rows && let Some(name) = unobserved_release(&entry, rule) {
        let message = format!("column {name} is newly selected");
        tables.apply(table, TableEvent::Drifted(DriftCause::ColumnChanged, &message));
    }
}

/// Returns a column that `rule` releases, and that was held back before any observation of the
/// catalog had it. The next observation would take it for a new column whose values were delivered.
fn unobserved_release<'e>(entry: &'e CatalogEntry, rule: &TableRule) -> Option<&'e str> {
    let observed = || entry.definition.iter().flat_map(|definition| &definition.columns);
    entry.held_columns.iter().map(|held| held.name.as_str()).find(|name| {
        rule.includes_column(name) == Ok(true) && observed().all(|column| column.name != *name)
    })
}

/// Whether replacing the rule of a table changes the rows or values that its topic should hold.
pub(crate) fn has_other_effect(old: &TableRule, new: &TableRule, table: &TableFacts) -> bool {
    let has_other_values = table
        .columns
        .iter()
        .any(|column| treatment(old, &column.name) != treatment(new, &column.name));
    follows_table(new) && (has_other_values || row_change(digest(old), digest(new)).is_some())
}

/// Whether a topic is meant to have the rows of its table.
fn follows_table(rule: &TableRule) -> bool {
    rule.purpose == RelationPurpose::Table && rule.operations.insert
}

/// Describes why the rows in a topic that was written under `before` may differ from those that
/// `now` asks for.
fn row_change(before: RuleDigest, now: RuleDigest) -> Option<&'static str> {
    if before.rows != now.rows {
        return Some("its `where` or its name in records has changed");
    }
    (now.has_all_changes && !before.has_all_changes)
        .then_some("`operations` has left out some of its changes")
}

/// Describes the first delivered column that the rule treats in another way now.
fn value_change(entry: &CatalogEntry, rule: &TableRule, now: RuleDigest) -> Option<String> {
    if entry.rule?.columns == now.columns {
        return None;
    }

    let columns = entry.definition.as_ref().map_or(&[][..], |definition| &definition.columns);
    // Ignore newly selected columns, which the next observation of the catalog reports.
    let delivered = || columns.iter().filter(|column| column.is_delivered);
    let changed =
        delivered().find(|column| column.treatment != Some(treatment(rule, &column.name)));
    if let Some(ColumnDefinition { name, .. }) = changed {
        return Some(format!(
            "earlier records have column {name} as it was before the document changed"
        ));
    }

    let mut in_records = entry.layout.iter().flat_map(|layout| &layout.columns);
    let has_unobserved_column = in_records.any(|field| {
        let is_observed = delivered().any(|column| rule.out_column(&column.name) == field.name);
        !is_observed && !entry.dropped_columns.contains(&field.name)
    });
    has_unobserved_column.then(|| {
        "earlier records may have columns as they were before the document changed".to_owned()
    })
}

fn digest(rule: &TableRule) -> RuleDigest {
    let Rename { database, schema, table, columns: names } = &rule.rename;
    let ColumnChoice { include, exclude, include_matching, exclude_matching } = &rule.columns;
    let masks: Vec<_> = rule
        .masks
        .iter()
        .map(|mask| json!([mask.columns, mask.matching, mask_effect(mask)]))
        .collect();
    let Operations { insert, update, delete, .. } = rule.operations;
    RuleDigest {
        rows: hash(&json!([rule.filter_text, database, schema, table])),
        columns: hash(&json!([include, exclude, include_matching, exclude_matching, masks, names])),
        has_all_changes: insert && update && delete,
    }
}

/// Returns [`ColumnDefinition::treatment`].
pub(super) fn treatment(rule: &TableRule, column: &str) -> u32 {
    match (rule.includes_column(column), rule.mask(column), rule.rename.columns.get(column)) {
        (Ok(true), Ok(None), None) => 0,
        (Ok(true), Ok(mask), name) => hash(&json!([mask.map(mask_effect), name])),
        // A column also counts as excluded if a regular expression of the rule cannot be evaluated
        // for its name, because the table then delivers no rows.
        _ => hash(&json!("excluded")),
    }
}

/// Returns the settings that determine what a mask does to a value, as input for a hash.
fn mask_effect(mask: &Mask) -> serde_json::Value {
    let digest =
        mask.hash.as_ref().map(|hash| json!([hash.algorithm, hash.salt, hash.java_serialization]));
    json!([mask.replace, mask.keep_null, mask.truncate, digest])
}

/// Hashes a value for the catalog. SHA-256 keeps the stored hash from revealing anything about a
/// mask's salt.
fn hash(value: &serde_json::Value) -> u32 {
    let digest = Sha256::digest(value.to_string());
    u32::from_be_bytes(std::array::from_fn(|at| digest[at]))
}

#[cfg(test)]
mod tests {
    use tidewire_shared::documents::spec::{ObjectRule, TableName};
    use tidewire_shared::positions::table_catalog::{HeldColumn, TableDefinition};

    use super::*;
    use crate::tables::table_rules::TaskTables;

    const TABLE: TableOid = TableOid(1);

    fn is_drift(edit: fn(&mut ObjectRule)) -> bool {
        after_edit(edit).has_drift(TABLE, DriftCause::RuleChanged)
    }

    /// The table has the observed column `email`. Only the stream has shown the held column `copy`.
    fn after_edit(edit: fn(&mut ObjectRule)) -> TableStates {
        let column =
            ColumnDefinition { name: "email".into(), is_delivered: true, ..Default::default() };
        let mut states = TableStates::default();
        states.describe(TABLE, |entry| {
            entry.has_records = true;
            entry.held_columns = vec![HeldColumn {
                name: "copy".into(),
                original: "secret".into(),
                original_table: "s.t".into(),
            }];
            entry.definition =
                Some(TableDefinition { columns: vec![column], ..Default::default() });
        });

        let name = TableName { schema: "s".into(), table: "t".into() };
        let before =
            ObjectRule { tables: vec![name.clone()], topic: "t".into(), ..Default::default() };
        let mut after = before.clone();
        edit(&mut after);
        for rule in [before, after] {
            compare_rule(
                TABLE,
                TaskTables::new(&[rule]).unwrap().rule(&name).unwrap(),
                &mut states,
            );
        }
        states
    }

    fn mask(column: &str) -> Mask {
        Mask { columns: vec![column.into()], truncate: Some(1), ..Mask::default() }
    }

    #[test]
    fn edit_that_changes_rows_or_values_is_drift() {
        assert!(is_drift(|rule| rule.masks.push(mask("email"))));
        assert!(is_drift(|rule| rule.columns.exclude.push("email".into())));
        assert!(is_drift(|rule| rule.rename.columns = [("email".into(), "mail".into())].into()));
        assert!(is_drift(|rule| rule.filter = "id > 1".into()));
    }

    #[test]
    fn release_of_a_held_column_is_drift_before_the_column_is_observed() {
        let is_reported = |edit| after_edit(edit).has_drift(TABLE, DriftCause::ColumnChanged);

        assert!(is_reported(|rule| rule.rename.columns = [("copy".into(), "copy".into())].into()));
        assert!(is_reported(|rule| rule.masks.push(mask("copy"))));
        assert!(!is_reported(|rule| rule.columns.exclude.push("copy".into())));
        assert!(!is_reported(|_| {}));
    }

    #[test]
    fn edit_for_the_columns_of_another_table_is_no_drift() {
        assert!(!is_drift(|_| {}));
        assert!(!is_drift(|rule| rule.masks.push(mask("phone"))));
        assert!(!is_drift(|rule| rule.columns.exclude.push("phone".into())));
    }
}
