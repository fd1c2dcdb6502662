//! Refuses a table in which a masked or excluded column would be delivered under another name, or
//! with a type that its mask leaves unchanged.

use tidewire_shared::documents::spec::quote_identifier;
use tidewire_shared::positions::table_catalog::{HiddenColumn, TableDefinition};
use tidewire_shared::{Catalog, Lsn, Remedy};

use super::alignment::ColumnAlignment;
use crate::catalog::hidden::{HiddenColumns, NumberedColumn, still_hidden};
use crate::decode::DecodeError;
use crate::decode::error::{APPLY_WITH_OLD_COLUMNS, InapplicableRule};
use crate::tables::relation::Relation;
use crate::tables::table_rules::TableRule;
use crate::values::facts::TableFacts;
use crate::values::pgoutput::RelationMessage;

/// A table as a Relation message or a snapshot describes it.
pub(in crate::decode) struct ExposureCheck<'a> {
    pub(in crate::decode) message: &'a RelationMessage<'a>,
    pub(in crate::decode) rule: &'a TableRule,
    /// The table's current definition in the source, or `None` if the table has been dropped.
    pub(in crate::decode) facts: Option<&'a TableFacts>,
    pub(in crate::decode) catalog: &'a Catalog,
}

impl<'a> ExposureCheck<'a> {
    /// Returns the hidden columns for the catalog, or fails if one would be delivered. The list is
    /// empty unless the message aligns with the table's current definition, because the attribute
    /// numbers are uncertain otherwise.
    pub(in crate::decode) fn check(&self, lsn: Lsn) -> Result<Vec<HiddenColumn>, DecodeError> {
        let Self { message, rule, facts, catalog } = *self;
        let sent = catalog.get(&message.oid).map_or(&[][..], |entry| &entry.sent_columns);
        if let Some((before, now)) = renamed_by_position(sent, message, rule) {
            return Err(self.refusal(lsn, &rule.table.to_string(), &before, now));
        }
        let columns = facts.and_then(|table| {
            // These columns may be absent from the message.
            ColumnAlignment::new(message, table).numbered(|column| {
                column.generated || (table.has_column_list && rule.hides(&column.name))
            })
        });
        let is_certain = columns.is_some();
        let definition = catalog.get(&message.oid).and_then(|entry| entry.definition.as_ref());
        let columns = columns.or_else(|| Some(self.numbered_by(definition?)));
        let Some(columns) = columns else { return Ok(Vec::new()) };
        self.check_earlier_names(&columns, lsn)?;
        let parent = facts.and_then(|table| table.parent);
        let hidden = HiddenColumns::new(catalog, message.oid, parent, rule, &columns);
        match hidden.exposed() {
            Some((column, now)) => Err(self.refusal(lsn, &column.table, &column.name, now)),
            None if is_certain => Ok(hidden.all()),
            None => Ok(Vec::new()),
        }
    }

    /// Fails if the document hides a renamed column only under its new name, while the Relation
    /// message still has the old name.
    fn check_earlier_names(
        &self,
        columns: &[NumberedColumn<'_>],
        lsn: Lsn,
    ) -> Result<(), DecodeError> {
        let Self { message, rule, facts, catalog } = *self;
        let (Some(table), Some(entry)) = (facts, catalog.get(&message.oid)) else { return Ok(()) };
        for (number, now) in table.numbered_columns().filter(|(_, column)| rule.hides(&column.name))
        {
            let before = entry
                .hidden
                .iter()
                .find(|hidden| hidden.number == number)
                .map(|hidden| &hidden.name);
            let Some(before) = before.filter(|name| !rule.hides(name)) else { continue };
            if columns
                .iter()
                .any(|column| column.name == before && column.numbers.contains(&number))
            {
                let name = message.table_name();
                let reason = format!(
                    "masked or excluded column {} is still called {before} in pending changes",
                    now.name
                );
                let step = format!("mask or exclude {name}.{before} too, and apply the document");
                let error = DecodeError::configuration(lsn, &name, reason);
                return Err(error.remedy(Remedy::run(step, APPLY_WITH_OLD_COLUMNS)));
            }
        }
        Ok(())
    }

    /// Numbers the columns of a dropped table by its stored definition. Without a rename, the known
    /// names keep their order and precede the new ones. A column that breaks this order may have
    /// been renamed, so it may have the number of any stored column.
    fn numbered_by(&self, definition: &TableDefinition) -> Vec<NumberedColumn<'a>> {
        let number =
            |name: &str| Some(definition.columns.iter().find(|column| column.name == name)?.number);
        let sent: Vec<_> =
            self.message.columns.iter().map(|column| (column.name, number(column.name))).collect();
        let mut columns = Vec::with_capacity(sent.len());
        for (at, &(name, number)) in sent.iter().enumerate() {
            let is_in_order = sent[..at].iter().all(|(_, earlier)| may_precede(*earlier, number))
                && sent[at + 1..].iter().all(|(_, later)| may_precede(number, *later));
            let numbers = if is_in_order {
                Vec::from_iter(number)
            } else if self.rule.hides(name) {
                Vec::new()
            } else {
                definition.columns.iter().map(|known| known.number).collect()
            };
            columns.push(NumberedColumn { name, numbers });
        }
        columns
    }

    /// Returns the error for the hidden column `before` of `table`, which would now be delivered as
    /// this table's column `now`.
    fn refusal(&self, lsn: Lsn, table: &str, before: &str, now: &str) -> DecodeError {
        let name = self.message.table_name();
        let reason = if table == name.to_string() {
            format!("masked or excluded column {before} appears to have been renamed to {now}")
        } else {
            format!("column {now} was masked or excluded as column {before} of table {table}")
        };
        let keep_hidden = format!("mask or exclude {name}.{now} too, and apply the document");
        let reveal = format!("stop hiding {table}.{before} to replicate its values");
        let remedy = Remedy::run(keep_hidden, APPLY_WITH_OLD_COLUMNS).or(Remedy::apply(reveal));
        DecodeError::configuration(lsn, &name, reason).remedy(remedy)
    }
}

/// Whether two attribute numbers are in order. A new column has none, and follows the others.
fn may_precede(earlier: Option<u32>, later: Option<u32>) -> bool {
    later.is_none_or(|later| earlier.is_some_and(|earlier| earlier < later))
}

/// Fails if a `truncate` mask would leave the values of a column whole, because DDL has changed the
/// column's type. Otherwise returns `hidden`, the hidden columns of `relation`, with what their
/// present types show.
///
/// A column that has never had a truncatable type is delivered, because an expression such as `.*`
/// selects the columns of every type.
pub(in crate::decode) fn check_types(
    relation: &Relation,
    rule: &TableRule,
    hidden: &[HiddenColumn],
    catalog: &Catalog,
) -> Result<Vec<HiddenColumn>, InapplicableRule> {
    // `hidden` lacks the columns whose numbers are uncertain, such as those of a dropped table.
    let stored = catalog.get(&relation.oid).map(|entry| still_hidden(entry, rule));
    let mut hidden = hidden.to_vec();
    for column in &relation.columns {
        if column.logical_type().is_truncatable() {
            for namesake in hidden.iter_mut().filter(|hidden| hidden.name == column.name) {
                namesake.was_truncatable = true;
            }
            continue;
        }

        let mut known = hidden.iter().chain(stored.iter().flatten());
        let is_masked = rule.mask(&column.name) != Ok(None);
        if is_masked && known.any(|known| known.name == column.name && known.was_truncatable) {
            let reason = format!(
                "column {} now has a type that its mask cannot truncate, so the table waits until the column is \
                 excluded or its mask is removed",
                column.name
            );
            let name = quote_identifier(&column.name);
            let remedy = Remedy::apply(format!("add {name} to `columns.exclude`"))
                .or(Remedy::apply(format!("to deliver whole values, remove the mask of {name}")));
            return Err(InapplicableRule { reason, remedy: Some(remedy) });
        }
    }
    Ok(hidden)
}

/// Finds an exposed column without attribute numbers, which later DDL can make unknown or
/// misleading. Columns keep their order, so a rename appears as a new name in the position of a
/// missing one. `sent` has the earlier names. Returns the old and new name.
fn renamed_by_position<'a>(
    sent: &[String],
    message: &RelationMessage<'a>,
    rule: &TableRule,
) -> Option<(String, &'a str)> {
    // A column is not exposed if a regular expression of the rule cannot be evaluated for its name,
    // because the table then delivers no rows.
    let is_exposed =
        |name: &str| rule.includes_column(name) == Ok(true) && rule.mask(name) == Ok(None);
    let mut missing = sent
        .iter()
        .filter(|sent_name| !is_exposed(sent_name) && message.position(sent_name).is_none());
    missing.find_map(|missing| {
        let at = sent.iter().position(|column| column == missing)?;
        let (before, after) = sent.split_at(at);
        let from = before.iter().rev().find_map(|column| message.position(column));
        let to = after.iter().find_map(|column| message.position(column));
        // The candidates lie between the nearest neighbours that the message still has.
        let candidates = message
            .columns
            .get(from.map_or(0, |at| at + 1)..to.unwrap_or(message.columns.len()))?;
        let now = candidates.iter().find(|column| {
            let is_new = !sent.iter().any(|sent_name| sent_name == column.name);
            is_new && is_exposed(column.name)
        })?;
        Some((missing.clone(), now.name))
    })
}
