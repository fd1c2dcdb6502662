//! Decides whether DDL has put a table under a name for which the document is less restrictive.
//!
//! The document restricts tables by name: with `exclude`, `where`, `columns` and `masks`. The task stores, by OID,
//! the names under which each table was restricted. It stores no rule, so that an edit of the document applies to
//! the former names too.

use tidewire_shared::spec::{
    ColumnChoice, Mask, MatchError, ObjectRule, TableName, try_any, try_find,
};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid, TablePositions};

use crate::cdc::identifier::{identifier, qualified};
use crate::cdc::objects::has_patterns;

/// Whether DDL could take a table out of a restriction. It cannot without patterns, because the task then
/// delivers only the names that the document lists.
#[must_use]
pub fn has_restrictions(rules: &[ObjectRule]) -> bool {
    has_patterns(rules) && rules.iter().any(|rule| !rule.exclude.is_empty() || narrows(rule))
}

/// Whether the document excludes, filters or masks the table of this name. A name for which an expression fails
/// counts as restricted.
pub(crate) fn is_restricted(rules: &[ObjectRule], name: &TableName) -> bool {
    has_restrictions(rules) && !matches!(Restriction::of(rules, name), Ok(None))
}

fn narrows(rule: &ObjectRule) -> bool {
    !rule.filter.is_empty() || !rule.masks.is_empty() || rule.columns != ColumnChoice::default()
}

/// How the document restricts one name.
enum Restriction<'a> {
    /// An `exclude` matches the name, and no other entry selects it.
    Excluded,
    /// This entry selects the name, and leaves out or masks some rows or columns.
    Narrowed(&'a ObjectRule),
}

impl<'a> Restriction<'a> {
    fn of(rules: &'a [ObjectRule], name: &TableName) -> Result<Option<Self>, MatchError> {
        if let Some(rule) = ObjectRule::find(rules, name)? {
            return Ok(narrows(rule).then_some(Self::Narrowed(rule)));
        }
        let exclusions = rules.iter().flat_map(|rule| &rule.exclude);
        Ok(try_any(exclusions, |pattern| pattern.matches(name))?.then_some(Self::Excluded))
    }
}

/// A table under the name with which it would be delivered.
pub(crate) struct SelectedTable<'a> {
    pub(crate) oid: TableOid,
    pub(crate) name: &'a TableName,
    pub(crate) columns: &'a [&'a str],
}

impl SelectedTable<'_> {
    /// Returns an error if the table would deliver a row or a value that the document restricts under one of the
    /// table's `former_names`.
    pub(crate) fn check<'n>(
        &self,
        rules: &[ObjectRule],
        stored: &TablePositions,
        former_names: impl IntoIterator<Item = &'n TableName>,
    ) -> Result<(), Fault> {
        let mut former_names =
            former_names.into_iter().filter(|name| *name != self.name).peekable();
        if former_names.peek().is_none() || self.is_delivered_already(stored) {
            return Ok(());
        }

        let is_replacement = self.replaces_delivered_table(stored);
        for former in former_names {
            let is_excluded =
                matches!(Restriction::of(rules, former)?, Some(Restriction::Excluded));
            if !(is_excluded && is_replacement) {
                self.check_name(rules, former)?;
            }
        }
        Ok(())
    }

    /// Returns an error if the table would deliver a row or a value that the document restricts under the name `other`.
    pub(crate) fn check_name(&self, rules: &[ObjectRule], other: &TableName) -> Result<(), Fault> {
        // An entry that lists the table by name is the user's decision about this very name.
        let rule = ObjectRule::find(rules, self.name)?;
        let Some(rule) = rule.filter(|rule| !rule.tables.contains(self.name)) else {
            return Ok(());
        };

        match Restriction::of(rules, other)? {
            Some(Restriction::Excluded) => Err(self.was_excluded(other)),
            Some(Restriction::Narrowed(before)) => self.check_entry(rule, other, before),
            None => Ok(()),
        }
    }

    /// Compares `rule`, the table's present entry, with the entry that selects its `former` name.
    fn check_entry(
        &self,
        rule: &ObjectRule,
        former: &TableName,
        before: &ObjectRule,
    ) -> Result<(), Fault> {
        if !before.filter.is_empty() && before.filter != rule.filter {
            return Err(self.was_filtered(former));
        }
        for column in self.columns {
            let earlier = Disclosure::of(before, former, column)?;
            if Disclosure::of(rule, self.name, column)? > earlier {
                return Err(self.had_hidden_column(former, column));
            }
        }
        Ok(())
    }

    /// Whether the table's latest records have its present name, so that nothing new is delivered.
    fn is_delivered_already(&self, stored: &TablePositions) -> bool {
        stored.has_records(self.oid)
            && stored.published_name(self.oid) == Some(&self.name.to_string())
    }

    /// Whether the task has delivered another table under this name. Tools such as dbt build a table under a
    /// temporary name, which the document excludes, and then swap the names.
    fn replaces_delivered_table(&self, stored: &TablePositions) -> bool {
        let name = self.name.to_string();
        let mut others = stored.catalog.keys().filter(|other| **other != self.oid);
        others.any(|other| stored.published_name(*other) == Some(&name))
            || stored.former_tables.iter().any(|former| former.table == name)
    }

    fn was_excluded(&self, former: &TableName) -> Fault {
        let name = qualified(self.name);
        let remedy = Remedy::apply(format!("to keep the table out, add {name} to `exclude`"));
        self.row_fault(&format!("the document excludes {former}"), former, remedy)
    }

    fn was_filtered(&self, former: &TableName) -> Fault {
        let name = qualified(self.name);
        let remedy = Remedy::apply(format!(
            "to deliver the table with that `where`, add {name} to the entry of objects that selects {}",
            qualified(former)
        ))
        .or(format!("to keep the table out, add {name} to `exclude`"));
        self.row_fault(&format!("the `where` of {former} does not apply to it"), former, remedy)
    }

    fn had_hidden_column(&self, former: &TableName, column: &str) -> Fault {
        let name = qualified(self.name);
        let quoted = identifier(column);
        let remedy = Remedy::apply(format!("mask or exclude {name}.{quoted} in the same way"))
            .or(format!("to keep the table out, add {name} to `exclude`"))
            .or(format!("to deliver the values, stop hiding {}.{quoted}", qualified(former)));
        let reason = format!("it would reveal the hidden column {column} of table {former}");
        self.fault(&reason, former, remedy)
    }

    /// Like [`Self::fault`], for a restriction of rows, which ends once the document lists the table by name.
    fn row_fault(&self, reason: &str, former: &TableName, remedy: Remedy) -> Fault {
        let release =
            format!("to deliver all its rows, list {} by name in `tables`", qualified(self.name));
        self.fault(reason, former, remedy.or(release))
    }

    fn fault(&self, reason: &str, former: &TableName, remedy: Remedy) -> Fault {
        let message =
            format!("is not delivered, because it was {former} or a partition of it, and {reason}");
        Fault::new(FaultKind::SourceState, format!("table {}", self.name), message).remedy(remedy)
    }
}

/// How much of a column's values an entry delivers. A greater variant reveals more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disclosure {
    /// The column is left out, or its values are replaced by a constant.
    Nothing,
    Digest,
    /// This many characters.
    Prefix(u32),
    Whole,
}

impl Disclosure {
    fn of(rule: &ObjectRule, table: &TableName, column: &str) -> Result<Self, MatchError> {
        if !rule.columns.selects(table, column)? {
            return Ok(Self::Nothing);
        }
        Ok(match try_find(&rule.masks, |mask| mask.selects(table, column))? {
            None => Self::Whole,
            Some(Mask { truncate: Some(length), .. }) => Self::Prefix(*length),
            Some(Mask { hash: Some(_), .. }) => Self::Digest,
            Some(_) => Self::Nothing,
        })
    }
}
