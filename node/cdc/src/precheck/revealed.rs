//! Names the rows and columns that a task's document hides, and that an edit would deliver.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_delivery::precheck::PrecheckFinding;
use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{MatchError, ObjectRule, TableName, try_any};
use tidewire_shared::errors::plural::join_truncated;

use super::columns::is_published;
use super::{SourceInput, tables};
use crate::catalog::restrictions::{RevealedData, revealed_by_edit};
use crate::tables::objects::{self, ExcludedPartitions, ListedTable};
use crate::values::facts::{SourcePrecheck, TableFacts};
use crate::values::identifier::{identifier, qualified};

/// The most lines of a finding. The coordinators replicate the report, so its size needs a bound.
const MAX_LINES: usize = 1_000;

/// Compares an edit with the document under which the task has run. Returns `None` if there is no
/// such document.
pub(super) fn check(
    input: &SourceInput<'_>,
    facts: &SourcePrecheck,
    listed: &[ListedTable],
) -> Option<PrecheckFinding> {
    if !input.started_before {
        return None;
    }
    let before = &input.before?.objects;
    let revealed = if *before == input.spec.objects {
        Ok(Vec::new())
    } else {
        RuleEdit { input, facts, before, listed }.revealed()
    };

    Some(match revealed {
        Ok(revealed) if revealed.is_empty() => {
            PrecheckFinding::pass("nothing hidden becomes visible")
        }
        Ok(revealed) => PrecheckFinding::warn(
            join_truncated(&revealed, MAX_LINES, "\n"),
            "this edit makes hidden data visible to the consumers of the topics",
            "if this is not intended, restore the `masks`, `columns`, `where` or `exclude` in objects",
        ),
        // This is no failure, because the edit may be what corrects the expression.
        Err(error) => PrecheckFinding::warn(
            error.to_string(),
            "the edit cannot be compared with the running revision, and may make hidden data visible",
            "compare the `masks`, `columns`, `where` and `exclude` of both revisions yourself",
        ),
    })
}

/// An edit of a task's `objects`.
struct RuleEdit<'a> {
    input: &'a SourceInput<'a>,
    facts: &'a SourcePrecheck,
    /// The entries before the edit.
    before: &'a [ObjectRule],
    listed: &'a [ListedTable],
}

impl RuleEdit<'_> {
    /// Returns one line for each kind of data that a table reveals.
    fn revealed(&self) -> Result<Vec<String>, MatchError> {
        let delivered = self.delivered_before()?;
        let relatives = PartitionRelatives::new(self.listed);
        let absent = self.absent_columns();

        let mut lines = Vec::new();
        let mut absent_revealed = BTreeSet::new();
        for (table, rule) in tables::described(self.input, self.facts)? {
            // The rows of a table that is new to the task may have been restricted under the name
            // of a partitioned table above it, or of a partition below it.
            let mut names = vec![&table.name];
            if !delivered.contains(&table.name) {
                names.extend(relatives.of(table.oid));
            }

            let mut columns = self.published_columns(table, rule);
            columns.extend(&absent);
            let mut revealed = Vec::new();
            for name in names {
                revealed.extend(revealed_by_edit(self.before, name, rule, &table.name, &columns)?);
            }
            revealed.retain(|data| match data {
                RevealedData::HiddenColumn(column) if absent.contains(column) => {
                    absent_revealed.insert(identifier(column));
                    false
                }
                _ => true,
            });
            lines.extend(describe(&table.name, &revealed));
        }

        let renamed = absent_revealed.iter();
        lines.extend(renamed.map(|name| format!("any column that was or will be called {name}")));
        lines.extend(self.removed_exclusions()?);
        Ok(lines)
    }

    /// Returns the tables that the entries selected before the edit.
    fn delivered_before(&self) -> Result<BTreeSet<TableName>, MatchError> {
        let excluded = ExcludedPartitions::find(self.before, self.listed)?;
        let mut listed = self.listed.to_vec();
        listed.retain(|table| !excluded.contains(&table.name));
        let resolved = objects::resolve(self.before, &self.input.spec.source.database, &listed)?;
        Ok(resolved.into_iter().map(|table| table.name).collect())
    }

    fn published_columns<'t>(&self, table: &'t TableFacts, rule: &ObjectRule) -> Vec<&'t str> {
        let published = table.columns.iter().filter(|column| {
            is_published(self.input, self.facts, table, &rule.columns.include, column)
        });
        published.map(|column| column.name.as_str()).collect()
    }

    /// Returns the hidden names that no column has now. Such a name still hides the pending changes
    /// of a dropped column, and a column that has been renamed.
    fn absent_columns(&self) -> BTreeSet<&str> {
        let hidden = self.before.iter().flat_map(|rule| {
            rule.masks.iter().flat_map(|mask| &mask.columns).chain(&rule.columns.exclude)
        });
        let mut absent: BTreeSet<_> = hidden.map(String::as_str).collect();
        for column in self.facts.tables.iter().flat_map(|table| &table.columns) {
            absent.remove(column.name.as_str());
        }
        absent
    }

    /// Describes the exclusions that a remaining pattern has lost, and that match no listed table.
    /// Such an exclusion still hides a renamed table, and one that cannot be published yet.
    fn removed_exclusions(&self) -> Result<Vec<String>, MatchError> {
        let mut lines = Vec::new();
        for old in self.before {
            let successors =
                self.input.spec.objects.iter().filter(|new| {
                    new.patterns.iter().any(|pattern| old.patterns.contains(pattern))
                });
            for exclusion in &old.exclude {
                if successors.clone().any(|new| !new.exclude.contains(exclusion))
                    && !try_any(self.listed, |table| exclusion.matches(&table.name))?
                {
                    lines.push(format!("any table whose name matched or will match `{exclusion}`"));
                }
            }
        }
        Ok(lines)
    }
}

fn describe(table: &TableName, revealed: &[RevealedData<'_>]) -> Vec<String> {
    let table = qualified(table);
    if revealed.contains(&RevealedData::ExcludedRows) {
        return vec![format!("{table}: the rows that `exclude` hides")];
    }

    let mut lines = Vec::new();
    if revealed.contains(&RevealedData::FilteredRows) {
        lines.push(format!("{table}: rows that the previous `where` hides"));
    }
    let columns: BTreeSet<_> = revealed
        .iter()
        .filter_map(|data| match data {
            RevealedData::HiddenColumn(column) => Some(identifier(column)),
            RevealedData::ExcludedRows | RevealedData::FilteredRows => None,
        })
        .collect();
    if !columns.is_empty() {
        lines.push(format!("{table}: the values of {}", Vec::from_iter(columns).join(", ")));
    }
    lines
}

/// For each table, the partitioned tables above it and the partitions below it.
struct PartitionRelatives<'a>(BTreeMap<TableOid, Vec<&'a TableName>>);

impl<'a> PartitionRelatives<'a> {
    fn new(listed: &'a [ListedTable]) -> Self {
        let names: BTreeMap<_, _> = listed.iter().map(|table| (table.oid, &table.name)).collect();
        let mut relatives = BTreeMap::<_, Vec<_>>::new();
        for table in listed {
            for ancestor in &table.ancestors {
                relatives.entry(table.oid).or_default().extend(names.get(ancestor).copied());
                relatives.entry(*ancestor).or_default().push(&table.name);
            }
        }
        Self(relatives)
    }

    fn of(&self, table: TableOid) -> &[&'a TableName] {
        self.0.get(&table).map_or(&[], Vec::as_slice)
    }
}
