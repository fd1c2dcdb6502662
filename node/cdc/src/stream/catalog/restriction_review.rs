//! Compares a listing of the source's tables with the names under which the document has restricted
//! them.
//!
//! A table is *restricted* under a name if the document excludes, filters or masks that name, and
//! *narrowed* if it selects the name but filters or masks it. A table *waits* if it is not
//! delivered because its present name is less restricted than a former one.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidewire_shared::documents::spec::{MatchError, ObjectRule, TableName, try_filter};
use tidewire_shared::{Fault, TableOid, TablePositions};

use super::UnseenName;
use super::restrictions::{PossibleNames, SelectedTable, is_narrowed, is_restricted};
use crate::tables::objects::ListedTable;
use crate::tables::table_state::RestrictionChange;

/// One listing of the source's tables, and what the task has stored about them.
#[derive(Debug)]
pub struct RestrictionReview<'a> {
    rules: &'a [ObjectRule],
    stored: &'a TablePositions,
    tables: BTreeMap<TableOid, &'a ListedTable>,
    /// The tables that would be delivered under their own names.
    selected: BTreeSet<TableOid>,
    /// The names that some tables had before any listing saw them.
    unseen_names: HashMap<TableOid, UnseenName>,
}

/// The result of a [`RestrictionReview`].
#[derive(Clone, Debug, Default)]
pub struct ReviewedRestrictions {
    /// The selected tables that must not be delivered, each with the reason.
    pub waiting: BTreeMap<TableOid, (TableName, Fault)>,
    /// The partitions that are being delivered without a restriction of a table above them. They
    /// continue, because earlier releases delivered them so.
    pub exposed_partitions: Vec<(TableName, Fault)>,
    /// What to store.
    pub changes: Vec<RestrictionChange>,
    /// The stored tables that no longer exist. The stream may still have their changes.
    pub dropped: Vec<TableOid>,
}

impl ReviewedRestrictions {
    /// Whether `table` waits, or is a partition of a table that does.
    #[must_use]
    pub fn holds_back(&self, table: &ListedTable) -> bool {
        hierarchy(table).any(|oid| self.waiting.contains_key(&oid))
    }
}

impl<'a> RestrictionReview<'a> {
    /// Begins a review of `all` tables of the database, of which patterns may match the
    /// `candidates`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn new(
        rules: &'a [ObjectRule],
        stored: &'a TablePositions,
        all: &'a [ListedTable],
        candidates: &'a [ListedTable],
    ) -> Result<Self, MatchError> {
        let matched =
            try_filter(
                candidates,
                |table| Ok(ObjectRule::index_of(rules, &table.name)?.is_some()),
            )?;
        let matched_oids: BTreeSet<_> = matched.iter().map(|table| table.oid).collect();
        let selected = matched
            .iter()
            .filter(|table| !table.ancestors.iter().any(|ancestor| matched_oids.contains(ancestor)))
            .map(|table| table.oid)
            .collect();

        // DDL can come between the two listings. The task works with the names of the candidates.
        let tables = all.iter().chain(candidates).map(|table| (table.oid, table)).collect();
        Ok(Self { rules, stored, tables, selected, unseen_names: HashMap::new() })
    }

    /// Adds the names that tables had before any listing saw them. They count as former names until
    /// a table has joined the task.
    #[must_use]
    pub fn with_unseen_names(mut self, mut names: HashMap<TableOid, UnseenName>) -> Self {
        names.retain(|oid, name| match name {
            _ if self.stored.known.contains_key(oid) => false,
            UnseenName::Known(name) => is_restricted(self.rules, name),
            UnseenName::Unknown => true,
        });
        self.unseen_names = names;
        self
    }

    /// Returns the selected tables that another name restricts. [`Self::finish`] needs their
    /// columns.
    #[must_use]
    pub fn moved_tables(&self) -> Vec<TableOid> {
        let tables = self.selected.iter().map(|oid| self.tables[oid]);
        tables
            .filter(|table| {
                !self.former_names(table).is_empty()
                    || !self.narrowed_ancestors(table).is_empty()
                    || self.has_unknown_name(table)
            })
            .map(|table| table.oid)
            .collect()
    }

    /// Ends the review. `columns` has the column names of the [`Self::moved_tables`].
    #[must_use]
    pub fn finish(&self, columns: &HashMap<TableOid, Vec<String>>) -> ReviewedRestrictions {
        let mut reviewed = ReviewedRestrictions::default();
        let possible_names = PossibleNames::new(self.rules, &self.taken_names());
        for oid in self.moved_tables() {
            let table = self.tables[&oid];
            let columns: Vec<_> =
                columns.get(&oid).into_iter().flatten().map(String::as_str).collect();
            let selected = SelectedTable { oid, name: &table.name, columns: &columns };
            let ancestors = self.narrowed_ancestors(table);
            let by_ancestors = selected.check_ancestors(self.rules, self.stored, &ancestors);
            match (by_ancestors, self.check_former_names(table, &selected, &possible_names)) {
                (Ok(()), Ok(())) => {}
                (Err(fault), Ok(())) if selected.is_being_delivered(self.stored) => {
                    reviewed.exposed_partitions.push((table.name.clone(), fault));
                }
                (_, Err(fault)) | (Err(fault), Ok(())) => {
                    reviewed.waiting.insert(oid, (table.name.clone(), fault));
                }
            }
        }

        for table in self.tables.values() {
            let names = self.names_to_store(table, &reviewed);
            let is_waiting = reviewed.waiting.contains_key(&table.oid);
            reviewed.changes.extend(self.change_to_store(table, &names, is_waiting));
        }
        let stored = self.stored.restricted.keys().copied();
        reviewed.dropped = stored.filter(|oid| !self.tables.contains_key(oid)).collect();
        reviewed
    }

    /// Returns an error if `table` would deliver what the document restricts under a former name.
    fn check_former_names(
        &self,
        table: &ListedTable,
        selected: &SelectedTable<'_>,
        possible_names: &PossibleNames<'_>,
    ) -> Result<(), Fault> {
        let former_names = self.former_names(table);
        selected.check(self.rules, self.stored, former_names.iter().copied())?;

        // A detached partition replaces no table, even if the task has delivered it before it was
        // attached.
        if !table.is_partitioned {
            let former_roots = self
                .tables
                .values()
                .filter(|root| root.is_partitioned && former_names.contains(&&root.name));
            for root in former_roots {
                selected.check_name(self.rules, &root.name)?;
            }
        }
        if self.has_unknown_name(table) {
            selected.check_unknown_name(self.rules, self.stored, possible_names)?;
        }
        Ok(())
    }

    /// Whether `table` or a table above it has had an unknown name. Later DDL can erase the traces
    /// of that, so a table that waits without another stored name counts too.
    fn has_unknown_name(&self, table: &ListedTable) -> bool {
        let has_traces =
            hierarchy(table).any(|oid| self.unseen_names.get(&oid) == Some(&UnseenName::Unknown));
        let is_remembered = self.stored.restricted.get(&table.oid).is_some_and(|stored| {
            stored.is_waiting && stored.restricted_as.iter().all(|name| *name == stored.name)
        });
        is_remembered || (has_traces && !self.stored.known.contains_key(&table.oid))
    }

    /// Returns the restricted names that still belong to the tables that the task has stored under
    /// them. No unseen table can have had one of these.
    fn taken_names(&self) -> BTreeSet<&TableName> {
        let kept = self.stored.restricted.iter().filter(|(oid, stored)| {
            !self.unseen_names.contains_key(oid)
                && self.tables.get(oid).is_some_and(|table| table.name == stored.name)
        });
        kept.map(|(_, stored)| &stored.name).collect()
    }

    /// Returns the names of the tables above `table` whose entries filter or mask.
    fn narrowed_ancestors(&self, table: &ListedTable) -> Vec<&TableName> {
        let ancestors = table.ancestors.iter().filter_map(|oid| self.tables.get(oid));
        ancestors
            .map(|ancestor| &ancestor.name)
            .filter(|name| is_narrowed(self.rules, name))
            .collect()
    }

    /// Returns the names that restrict `table` from now on. A table that is delivered needs only
    /// the name that it is delivered under, because the review has found that name to be
    /// restrictive enough.
    fn names_to_store(
        &self,
        table: &ListedTable,
        reviewed: &ReviewedRestrictions,
    ) -> Vec<&TableName> {
        let delivered_as = hierarchy(table)
            .find(|oid| self.selected.contains(oid) && !reviewed.waiting.contains_key(oid));
        let mut names = match delivered_as {
            Some(oid) => vec![&self.tables[&oid].name],
            None => [self.former_names(table), self.present_names(table)].concat(),
        };
        names.retain(|name| is_restricted(self.rules, name));
        names
    }

    /// Returns the change that makes the stored state of `table` have `names` and `is_waiting`, or
    /// `None` if it already has them.
    fn change_to_store(
        &self,
        table: &ListedTable,
        names: &[&TableName],
        is_waiting: bool,
    ) -> Option<RestrictionChange> {
        let stored = self.stored.restricted.get(&table.oid);
        let before = stored.map_or(&[][..], |stored| &stored.restricted_as);
        let added: Vec<_> =
            names.iter().copied().filter(|name| !before.contains(name)).cloned().collect();
        let lifted: Vec<_> = before.iter().filter(|name| !names.contains(name)).cloned().collect();

        let is_outdated = stored.map_or(is_waiting, |stored| {
            stored.name != table.name || stored.is_waiting != is_waiting
        });
        (is_outdated || !added.is_empty() || !lifted.is_empty()).then(|| RestrictionChange {
            table: table.oid,
            name: table.name.clone(),
            added,
            lifted,
            is_waiting,
        })
    }

    /// Returns the names of `table` and of the tables above it.
    fn present_names(&self, table: &ListedTable) -> Vec<&TableName> {
        hierarchy(table).filter_map(|oid| Some(&self.tables.get(&oid)?.name)).collect()
    }

    /// Returns the stored and unseen names of `table` and of the tables above it, except for
    /// those that still apply.
    fn former_names(&self, table: &ListedTable) -> Vec<&TableName> {
        let stored = hierarchy(table).filter_map(|oid| self.stored.restricted.get(&oid));
        let unseen = hierarchy(table).filter_map(|oid| match self.unseen_names.get(&oid)? {
            UnseenName::Known(name) => Some(name),
            UnseenName::Unknown => None,
        });
        let present = self.present_names(table);
        stored
            .flat_map(|stored| &stored.restricted_as)
            .chain(unseen)
            .filter(|name| !present.contains(name))
            .collect()
    }
}

/// Returns the OIDs of `table` and of the partitioned tables above it.
fn hierarchy(table: &ListedTable) -> impl Iterator<Item = TableOid> {
    std::iter::once(table.oid).chain(table.ancestors.iter().copied())
}

#[cfg(test)]
mod tests;
