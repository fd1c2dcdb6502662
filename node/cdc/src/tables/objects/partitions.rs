//! Extends the exclusion of a partitioned table to its partitions.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{MatchError, ObjectRule, TableName, TablePattern, try_any};

use super::ListedTable;

/// The partitions whose names a pattern matches, but which belong to an excluded table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExcludedPartitions {
    names: BTreeSet<TableName>,
    /// The name of each partitioned table, and those of the tables above it.
    parents: BTreeMap<TableOid, Vec<TableName>>,
    has_exclusions: bool,
    /// Whether the publication sends partitions under their own names, whatever the task selects.
    is_in_stream: bool,
}

impl ExcludedPartitions {
    /// Finds the excluded partitions among all tables of a database.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn find(rules: &[ObjectRule], listed: &[ListedTable]) -> Result<Self, MatchError> {
        let has_exclusions = rules.iter().any(|rule| !rule.exclude.is_empty());
        let mut found = Self { has_exclusions, ..Self::default() };
        if !has_exclusions {
            return Ok(found);
        }

        let names: BTreeMap<_, _> = listed.iter().map(|table| (table.oid, &table.name)).collect();
        for table in listed {
            let ancestors = table.ancestors.iter().filter_map(|oid| names.get(oid).copied());
            let hierarchy: Vec<_> = ancestors.chain([&table.name]).cloned().collect();
            if !table.ancestors.is_empty()
                && ObjectRule::index_of(rules, &table.name)?.is_some()
                && !selects_any(rules, &hierarchy)?
            {
                found.names.insert(table.name.clone());
            }
            // An unlogged parent is not listed.
            for oid in &table.ancestors {
                found.parents.entry(*oid).or_default();
            }
            if table.is_partitioned {
                found.parents.insert(table.oid, hierarchy);
            }
        }
        Ok(found)
    }

    /// Records that the stream may send a partition's changes under the partition's own name.
    pub fn expect_in_stream(&mut self) {
        self.is_in_stream = true;
    }

    /// Whether a table of the stream that the task has never seen in the catalog may be an excluded
    /// partition.
    pub(crate) fn may_contain_unseen(&self) -> bool {
        self.has_exclusions && self.is_in_stream
    }

    /// Whether a listed table is an excluded partition.
    #[must_use]
    pub fn contains(&self, table: &TableName) -> bool {
        self.names.contains(table)
    }

    /// Whether `table`, a partition of `parent` that was created after the tables were listed, is
    /// excluded. Returns `None` if `parent` is new too.
    pub(crate) fn contains_new(
        &self,
        rules: &[ObjectRule],
        table: &TableName,
        parent: TableOid,
    ) -> Result<Option<bool>, MatchError> {
        if !self.has_exclusions {
            return Ok(Some(false));
        }
        let Some(ancestors) = self.parents.get(&parent) else { return Ok(None) };
        let hierarchy: Vec<_> = ancestors.iter().chain([table]).cloned().collect();
        Ok(Some(!selects_any(rules, &hierarchy)?))
    }
}

/// Whether a rule names a table of `hierarchy`, or has a pattern that matches one of these tables
/// and no exclusion that matches any.
fn selects_any(rules: &[ObjectRule], hierarchy: &[TableName]) -> Result<bool, MatchError> {
    let matches = |patterns: &[TablePattern]| {
        try_any(patterns, |pattern| try_any(hierarchy, |name| pattern.matches(name)))
    };
    try_any(rules, |rule| {
        let is_named = hierarchy.iter().any(|name| rule.tables.contains(name));
        Ok(is_named || (matches(&rule.patterns)? && !matches(&rule.exclude)?))
    })
}
