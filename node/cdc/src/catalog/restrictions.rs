//! Decides whether DDL has put a table under a name for which the document is less restrictive.
//!
//! The document restricts tables by name: with `exclude`, `where`, `columns` and `masks`. The task
//! stores, by OID, the names under which each table was restricted. It stores no rule, so that an
//! edit of the document applies to the former names too.

use std::collections::BTreeSet;

use tidewire_shared::documents::spec::{
    ColumnChoice, Mask, MatchError, NamePattern, NameRegex, ObjectRule, TableName, TablePattern,
    quote_identifier, try_any, try_find,
};
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid, TablePositions};

use crate::tables::objects::has_patterns;

/// Whether DDL could take a table out of a restriction. It cannot without patterns, because the
/// task then delivers only the names that the document lists.
#[must_use]
pub fn has_restrictions(rules: &[ObjectRule]) -> bool {
    has_patterns(rules) && rules.iter().any(|rule| !rule.exclude.is_empty() || narrows(rule))
}

/// Whether the document excludes, filters or masks the table of this name. A name for which an
/// expression fails counts as restricted.
pub(crate) fn is_restricted(rules: &[ObjectRule], name: &TableName) -> bool {
    has_restrictions(rules) && !matches!(Restriction::of(rules, name), Ok(None))
}

/// Whether the document excludes the table of this name.
pub(super) fn is_excluded(rules: &[ObjectRule], name: &TableName) -> bool {
    matches!(Restriction::of(rules, name), Ok(Some(Restriction::Excluded)))
}

/// Whether the document can restrict a table in the schema of this name.
pub(super) fn may_restrict_schema(rules: &[ObjectRule], schema: &str) -> bool {
    let may_match = |patterns: &[TablePattern]| {
        patterns.iter().any(|pattern| pattern.schema.matches(schema) != Ok(false))
    };
    has_patterns(rules)
        && rules.iter().any(|rule| {
            let is_listed = rule.tables.iter().any(|table| table.schema == schema);
            may_match(&rule.exclude) || (narrows(rule) && (is_listed || may_match(&rule.patterns)))
        })
}

/// Whether the entry that selects this name filters or masks.
pub(crate) fn is_narrowed(rules: &[ObjectRule], name: &TableName) -> bool {
    matches!(Restriction::of(rules, name), Ok(Some(Restriction::Narrowed(_))) | Err(_))
}

/// The restricted names that a table may have had before any listing saw it.
pub(super) struct PossibleNames<'a> {
    /// The names that the document spells out.
    exact: Vec<TableName>,
    /// The restrictions of patterns. No listing can rule out every name that a pattern matches.
    of_patterns: Vec<Restriction<'a>>,
}

impl<'a> PossibleNames<'a> {
    /// Collects the names that `rules` restrict, except for those that are `taken` by other tables.
    pub(super) fn new(rules: &'a [ObjectRule], taken: &BTreeSet<&TableName>) -> Self {
        let mut names = Self { exact: Vec::new(), of_patterns: Vec::new() };
        for rule in rules {
            names.add(&rule.exclude, Restriction::Excluded);
            if narrows(rule) {
                names.exact.extend(rule.tables.iter().cloned());
                names.add(&rule.patterns, Restriction::Narrowed(rule));
            }
        }
        names.exact.retain(|name| !taken.contains(name));
        names
    }

    fn add(&mut self, patterns: &[TablePattern], restriction: Restriction<'a>) {
        for pattern in patterns {
            match (&pattern.schema, &pattern.table) {
                (NamePattern::Exact(schema), NamePattern::Exact(table)) => {
                    self.exact.push(TableName { schema: schema.clone(), table: table.clone() });
                }
                _ => self.of_patterns.push(restriction),
            }
        }
    }
}

fn narrows(rule: &ObjectRule) -> bool {
    !rule.filter.is_empty() || !rule.masks.is_empty() || rule.columns != ColumnChoice::default()
}

/// How the document restricts one name.
#[derive(Clone, Copy)]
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

    /// Returns what `rule` delivers of the table `name` beyond this restriction. `disclosed_before`
    /// returns how much of a column the restriction's entry delivers.
    fn revealed_by<'c>(
        self,
        rule: &ObjectRule,
        name: &TableName,
        columns: &[&'c str],
        disclosed_before: impl Fn(&ObjectRule, &str) -> Result<Disclosure, MatchError>,
    ) -> Result<Vec<RevealedData<'c>>, MatchError> {
        let Self::Narrowed(before) = self else { return Ok(vec![RevealedData::ExcludedRows]) };
        let mut revealed = Vec::new();
        if !before.filter.is_empty() && before.filter != rule.filter {
            revealed.push(RevealedData::FilteredRows);
        }
        for column in columns {
            if Disclosure::of(rule, name, column)? > disclosed_before(before, column)? {
                revealed.push(RevealedData::HiddenColumn(column));
            }
        }
        Ok(revealed)
    }
}

/// Returns what `rule` delivers of the table `name`, although `old_rules` restrict it under
/// `old_name`.
pub(crate) fn revealed_by_edit<'c>(
    old_rules: &[ObjectRule],
    old_name: &TableName,
    rule: &ObjectRule,
    name: &TableName,
    columns: &[&'c str],
) -> Result<Vec<RevealedData<'c>>, MatchError> {
    let Some(before) = Restriction::of(old_rules, old_name)? else { return Ok(Vec::new()) };
    before.revealed_by(rule, name, columns, |old, column| Disclosure::of(old, old_name, column))
}

/// A table under the name with which it would be delivered.
pub(crate) struct SelectedTable<'a> {
    pub(crate) oid: TableOid,
    pub(crate) name: &'a TableName,
    pub(crate) columns: &'a [&'a str],
    /// Whether it has its other names because it looks like a copy.
    pub(crate) is_copy: bool,
}

/// What a table would deliver although the document restricts it under another name, or did
/// before an edit.
#[derive(PartialEq, Eq)]
pub(crate) enum RevealedData<'a> {
    ExcludedRows,
    FilteredRows,
    HiddenColumn(&'a str),
}

impl SelectedTable<'_> {
    /// Returns an error if the table would deliver a row or a value that the document restricts
    /// under one of the table's `former_names`. An excluded former name is no obstacle if the table
    /// takes a name that the task has delivered; see [`Self::has_delivered_name`].
    pub(crate) fn check<'n>(
        &self,
        rules: &[ObjectRule],
        stored: &TablePositions,
        former_names: impl IntoIterator<Item = &'n TableName>,
    ) -> Result<(), Fault> {
        for former in former_names.into_iter().filter(|name| *name != self.name) {
            match self.revealed_from(rules, former)? {
                Some(RevealedData::ExcludedRows) if self.has_delivered_name(stored) => {}
                Some(data) => return Err(self.moved(former, &data)),
                None => {}
            }
        }
        Ok(())
    }

    /// Like [`Self::check`], for a table that may have had any of the `possible` names. A table
    /// that takes a delivered name passes, because every rebuilt table has had another name.
    pub(super) fn check_unknown_name(
        &self,
        rules: &[ObjectRule],
        stored: &TablePositions,
        possible: &PossibleNames<'_>,
    ) -> Result<(), Fault> {
        if self.has_delivered_name(stored)
            || (self.check(rules, stored, &possible.exact).is_ok()
                && !try_any(&possible.of_patterns, |before| self.may_widen(rules, *before))?)
        {
            return Ok(());
        }
        let name = self.name.quoted();
        let message = "is not delivered, because it seems to have been renamed or moved before the \
                       task saw it, and the document may restrict its former name";
        let remedy =
            Remedy::apply(format!("to deliver the table, list {name} by name in `tables`"))
                .or(keep_out(&name));
        let object = format!("table {}", self.name);
        Err(Fault::new(FaultKind::SourceState, object, message).remedy(remedy))
    }

    /// Like [`Self::check`] for one name, but without an exception for a table that replaces
    /// another.
    pub(crate) fn check_name(&self, rules: &[ObjectRule], other: &TableName) -> Result<(), Fault> {
        self.revealed_from(rules, other)?.map_or(Ok(()), |data| Err(self.moved(other, &data)))
    }

    /// Like [`Self::check_name`], for the tables of which this one is a partition.
    pub(crate) fn check_ancestors(
        &self,
        rules: &[ObjectRule],
        stored: &TablePositions,
        ancestors: &[&TableName],
    ) -> Result<(), Fault> {
        let verdict = if self.is_being_delivered(stored) {
            "is delivered although"
        } else {
            "is not delivered, because"
        };
        for ancestor in ancestors {
            if let Some(data) = self.revealed_from(rules, ancestor)? {
                let origin = format!("{verdict} it is a partition of {ancestor}");
                return Err(self.fault(&origin, ancestor, &data));
            }
        }
        Ok(())
    }

    /// Whether the task delivers the table under its present name.
    pub(crate) fn is_being_delivered(&self, stored: &TablePositions) -> bool {
        stored.known.contains_key(&self.oid)
            && stored.published_name(self.oid) == Some(&self.name.to_string())
    }

    /// Compares the table's present entry with the restriction of the name `other`.
    fn revealed_from(
        &self,
        rules: &[ObjectRule],
        other: &TableName,
    ) -> Result<Option<RevealedData<'_>>, MatchError> {
        let Some(before) = Restriction::of(rules, other)? else { return Ok(None) };
        self.compare(rules, before, |rule, column| Disclosure::of(rule, other, column))
    }

    /// Whether the table would deliver more than `before` allows for some name.
    fn may_widen(&self, rules: &[ObjectRule], before: Restriction<'_>) -> Result<bool, MatchError> {
        let least = |rule: &ObjectRule, column: &str| Ok(Disclosure::least(rule, column));
        Ok(self.compare(rules, before, least)?.is_some())
    }

    /// Compares the table's present entry with `before`. `disclosed_before` returns how much of a
    /// column the former entry delivered.
    fn compare(
        &self,
        rules: &[ObjectRule],
        before: Restriction<'_>,
        disclosed_before: impl Fn(&ObjectRule, &str) -> Result<Disclosure, MatchError>,
    ) -> Result<Option<RevealedData<'_>>, MatchError> {
        // An entry that lists the table by name is the user's decision about this very name.
        let rule = ObjectRule::find(rules, self.name)?;
        let Some(rule) = rule.filter(|rule| !rule.tables.contains(self.name)) else {
            return Ok(None);
        };

        Ok(before.revealed_by(rule, self.name, self.columns, disclosed_before)?.into_iter().next())
    }

    /// Whether the task has delivered a table under this name: another one, or this one before it
    /// was renamed. Tools such as dbt build a table under a temporary name, which the document
    /// excludes, and then swap the names.
    pub(super) fn has_delivered_name(&self, stored: &TablePositions) -> bool {
        let name = self.name.to_string();
        let mut delivered =
            stored.catalog.keys().filter(|oid| **oid != self.oid || stored.has_records(**oid));
        delivered.any(|oid| stored.published_name(*oid) == Some(&name))
            || stored.former_tables.iter().any(|former| former.table == name)
    }

    fn moved(&self, former: &TableName, data: &RevealedData<'_>) -> Fault {
        if !self.is_copy {
            let origin = format!("is not delivered, because it was {former} or a partition of it");
            return self.fault(&origin, former, data);
        }

        let origin = format!("is not delivered, because it looks like a copy of {former}");
        let fault = self.fault(&origin, former, data);
        let wait =
            format!("wait, if a migration is going to rename the table to {former} or to drop it");
        let remedy = Remedy::from(wait).or(&fault.remedy);
        fault.remedy(remedy)
    }

    /// Describes `data`. `origin` begins the message, and says how the table is related to the
    /// name `other`.
    fn fault(&self, origin: &str, other: &TableName, data: &RevealedData<'_>) -> Fault {
        let name = self.name.quoted();
        let keep_out = keep_out(&name);
        let deliver_rows = format!("to deliver all its rows, list {name} by name in `tables`");
        let (reason, remedy) = match data {
            RevealedData::ExcludedRows => (
                format!("the document excludes {other}"),
                Remedy::apply(keep_out).or(deliver_rows),
            ),
            RevealedData::FilteredRows => (
                format!("the `where` of {other} does not apply to it"),
                Remedy::apply(format!(
                    "to deliver the table with that `where`, add {name} to the entry of objects that selects {}",
                    other.quoted()
                ))
                .or(keep_out)
                .or(deliver_rows),
            ),
            RevealedData::HiddenColumn(column) => {
                let quoted = quote_identifier(column);
                let deliver_values = if self.is_copy {
                    format!("to deliver the values, list {name} by name in `tables`")
                } else {
                    format!("to deliver the values, stop hiding {}.{quoted}", other.quoted())
                };
                (
                    format!("it would reveal the hidden column {column} of table {other}"),
                    Remedy::apply(format!("mask or exclude {name}.{quoted} in the same way"))
                        .or(keep_out)
                        .or(deliver_values),
                )
            }
        };
        let message = format!("{origin}, and {reason}");
        Fault::new(FaultKind::SourceState, format!("table {}", self.name), message).remedy(remedy)
    }
}

fn keep_out(table: &str) -> String {
    format!(
        "to keep the table out, add {table} to the `exclude` of the entry whose pattern matches it"
    )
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
        let mask = try_find(&rule.masks, |mask| mask.selects(table, column))?;
        Ok(mask.map_or(Self::Whole, Self::of_mask))
    }

    /// Returns the least that `rule` can deliver of a column, whatever the name of its table.
    fn least(rule: &ObjectRule, column: &str) -> Self {
        let choice = &rule.columns;
        let is_listed = |names: &[String]| names.iter().any(|name| name == column);
        let may_match = |expressions: &[NameRegex]| {
            expressions.iter().any(|regex| regex.may_end_with(&format!(".{column}")))
        };
        let includes_all = choice.include.is_empty() && choice.include_matching.is_empty();
        let is_included = includes_all || is_listed(&choice.include);
        if !is_included || is_listed(&choice.exclude) || may_match(&choice.exclude_matching) {
            return Self::Nothing;
        }
        let mut least = Self::Whole;
        for mask in &rule.masks {
            if is_listed(&mask.columns) {
                return least.min(Self::of_mask(mask));
            }
            if may_match(&mask.matching) {
                least = least.min(Self::of_mask(mask));
            }
        }
        least
    }

    fn of_mask(mask: &Mask) -> Self {
        match mask {
            Mask { truncate: Some(length), .. } => Self::Prefix(*length),
            Mask { hash: Some(_), .. } => Self::Digest,
            _ => Self::Nothing,
        }
    }
}
