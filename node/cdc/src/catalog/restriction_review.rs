//! Compares a listing of the source's tables with the names under which the document has restricted
//! them.
//!
//! A table is *restricted* under a name if the document excludes, filters or masks that name, and
//! *narrowed* if it selects the name but filters or masks it. A table *waits* if it is not
//! delivered because its present name is less restricted than a former one. A new table also has
//! *inherited* names: those under the former names of its schema, and those of the tables that it
//! looks like a copy of.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use tidewire_shared::documents::spec::{MatchError, ObjectRule, TableName, try_filter};
use tidewire_shared::{Fault, RestrictedTable, TableOid, TablePositions};

use super::copies::{ColumnNames, RestrictedTableIndex, column_hashes, stored_definition};
use super::restrictions::{PossibleNames, SelectedTable, is_excluded, is_narrowed, is_restricted};
use super::{UnseenName, schemas};
use crate::tables::objects::ListedTable;
use crate::tables::table_state::{NameChange, RestrictionChange};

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
    /// The OID of each schema, by its name.
    schemas: &'a HashMap<String, u32>,
    /// The names that tables have from their schemas.
    schema_names: HashMap<TableOid, Vec<TableName>>,
    /// The tables that an entry would deliver, and that the task has never delivered. A partition
    /// is represented by its root.
    new_tables: BTreeSet<TableOid>,
    /// The names that some of those have from the tables that they look like copies of.
    copied_names: HashMap<TableOid, Vec<TableName>>,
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
    /// The same for schemas.
    pub dropped_schemas: Vec<u32>,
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
    /// `candidates`. The `schemas` must have been listed after the tables, so that a table's schema
    /// is never among them under an older name.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn new(
        rules: &'a [ObjectRule],
        stored: &'a TablePositions,
        all: &'a [ListedTable],
        candidates: &'a [ListedTable],
        schemas: &'a HashMap<String, u32>,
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
        let tables: BTreeMap<_, _> =
            all.iter().chain(candidates).map(|table| (table.oid, table)).collect();

        let mut schema_names = HashMap::new();
        for table in tables.values().filter(|table| !stored.known.contains_key(&table.oid)) {
            let oid = schemas.get(&table.name.schema);
            if let Some(schema) = oid.and_then(|oid| stored.restricted_schemas.get(oid)) {
                schema_names
                    .insert(table.oid, schemas::names_in_schema(rules, schema, &table.name));
            }
        }
        Ok(Self {
            rules,
            stored,
            new_tables: new_tables(rules, stored, &tables)?,
            tables,
            selected,
            unseen_names: HashMap::new(),
            schemas,
            schema_names,
            copied_names: HashMap::new(),
        })
    }

    /// Adds the names that tables had before any listing saw them. They count as former names until
    /// a table has joined the task.
    #[must_use]
    pub fn with_unseen_names(mut self, mut names: HashMap<TableOid, UnseenName>) -> Self {
        names.retain(|oid, name| match name {
            _ if self.stored.known.contains_key(oid) => false,
            UnseenName::Known(name) => is_restricted(self.rules, name),
            // The task has seen a copy before its migration renamed it.
            UnseenName::Unknown => {
                !self.stored.restricted.get(oid).is_some_and(|table| table.is_copy)
            }
        });
        self.unseen_names = names;
        self
    }

    /// Returns the tables whose columns [`Self::finish`] needs.
    #[must_use]
    pub fn tables_to_describe(&self) -> Vec<TableOid> {
        let is_new =
            |table: &ListedTable| hierarchy(table).any(|oid| self.new_tables.contains(&oid));
        // A new table is no copy if it has the columns of a delivered one.
        let may_be_twin = |oid: TableOid| {
            !self.new_tables.is_empty()
                && self.stored.known.contains_key(&oid)
                && stored_definition(self.stored, oid).is_none()
        };
        let tables = self.tables.values().filter(|table| {
            if may_be_twin(table.oid) {
                true
            } else if table.ancestors.is_empty() {
                is_new(table) || !self.restricting_names(table).is_empty()
            } else {
                is_new(table) && self.selected.contains(&table.oid)
            }
        });
        let oids: BTreeSet<_> = tables.map(|table| table.oid).chain(self.moved_tables()).collect();
        oids.into_iter().collect()
    }

    /// Returns the selected tables that another name restricts.
    fn moved_tables(&self) -> Vec<TableOid> {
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

    /// Ends the review. `columns` has the column names of the [`Self::tables_to_describe`].
    #[must_use]
    pub fn finish(mut self, columns: &ColumnNames) -> ReviewedRestrictions {
        self.copied_names = self.find_copies(columns);

        let mut reviewed = ReviewedRestrictions::default();
        let possible_names = PossibleNames::new(self.rules, &self.taken_names());
        for oid in self.moved_tables() {
            let table = self.tables[&oid];
            let selected = SelectedTable {
                is_copy: self.is_copy(table),
                oid,
                name: &table.name,
                columns: &names_of(columns, oid),
            };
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
            reviewed.changes.extend(self.change_to_store(table, &names, is_waiting, columns));
        }
        let stored = self.stored.restricted.keys().copied();
        reviewed.dropped = stored.filter(|oid| !self.tables.contains_key(oid)).collect();

        let stored = &self.stored.restricted_schemas;
        let replacements = self.replacing_schemas(&reviewed);
        let changes = schemas::changes_to_store(self.rules, stored, self.schemas, &replacements);
        reviewed.changes.extend(changes);
        let listed: BTreeSet<_> = self.schemas.values().collect();
        reviewed.dropped_schemas =
            stored.keys().filter(|oid| !listed.contains(oid)).copied().collect();
        reviewed
    }

    /// Returns the names that the new tables get from the tables that they look like copies of.
    fn find_copies(&self, columns: &ColumnNames) -> HashMap<TableOid, Vec<TableName>> {
        if self.new_tables.is_empty() {
            return HashMap::new();
        }

        // An original may have been dropped since the last listing, or be new itself.
        let mut restricted = self.stored.restricted.as_ref().clone();
        for table in self.tables.values().filter(|table| table.ancestors.is_empty()) {
            let original = RestrictedTable {
                name: table.name.clone(),
                restricted_as: self.restricting_names(table).into_iter().cloned().collect(),
                is_waiting: false,
                is_copy: false,
                columns: column_hashes(names_of(columns, table.oid)),
            };
            if !original.restricted_as.is_empty() && !original.columns.is_empty() {
                restricted.insert(table.oid, original);
            }
        }
        let originals =
            RestrictedTableIndex::new(restricted.iter().map(|(oid, table)| (*oid, table)));

        let mut copies = HashMap::new();
        for &oid in &self.new_tables {
            let table = self.tables[&oid];
            let own_columns = &names_of(columns, oid);
            let new = SelectedTable { oid, name: &table.name, columns: own_columns, is_copy: true };
            let mut names = originals.names_for(&new, self.rules, self.stored, columns);
            let former_names = self.former_names(table);
            names.retain(|name| !former_names.contains(&name));
            if !names.is_empty() {
                copies.insert(oid, names);
            }
        }
        copies
    }

    /// Whether `table` or a table above it has a name because it looks like a copy.
    fn is_copy(&self, table: &ListedTable) -> bool {
        hierarchy(table).any(|oid| {
            self.copied_names.contains_key(&oid)
                || self.stored.restricted.get(&oid).is_some_and(|stored| stored.is_copy)
        })
    }

    /// Returns the schemas with a table that is excluded under a former name of its schema, but is
    /// delivered because it replaces another.
    fn replacing_schemas(&self, reviewed: &ReviewedRestrictions) -> Vec<&str> {
        let mut schemas = Vec::new();
        for (&oid, names) in &self.schema_names {
            let name = &self.tables[&oid].name;
            let table = SelectedTable { oid, name, columns: &[], is_copy: false };
            if names.iter().any(|former| is_excluded(self.rules, former))
                && self.selected.contains(&oid)
                && !reviewed.waiting.contains_key(&oid)
                && !ObjectRule::is_listed(self.rules, name)
                && table.has_delivered_name(self.stored)
            {
                schemas.push(name.schema.as_str());
            }
        }
        schemas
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
        let Some(oid) = delivered_as else { return self.restricting_names(table) };
        let name = &self.tables[&oid].name;
        Vec::from_iter(is_restricted(self.rules, name).then_some(name))
    }

    /// Returns the former and present names under which the document restricts `table`.
    fn restricting_names(&self, table: &ListedTable) -> Vec<&TableName> {
        let mut names = [self.former_names(table), self.present_names(table)].concat();
        names.retain(|name| is_restricted(self.rules, name));
        names
    }

    /// Returns the change that makes the stored state of `table` have `names`, `is_waiting` and its
    /// `columns`, or `None` if it already has them.
    fn change_to_store(
        &self,
        table: &ListedTable,
        names: &[&TableName],
        is_waiting: bool,
        columns: &ColumnNames,
    ) -> Option<RestrictionChange> {
        let stored = self.stored.restricted.get(&table.oid);
        let before = stored.map_or(&[][..], |stored| &stored.restricted_as);
        let names: Vec<_> = names.iter().copied().cloned().collect();
        let names = NameChange::between(&table.name, before, &names);
        let is_root = table.ancestors.is_empty();
        let columns =
            if is_root { column_hashes(names_of(columns, table.oid)) } else { Vec::new() };

        let is_outdated = stored.map_or(is_waiting, |stored| {
            stored.name != table.name
                || stored.is_waiting != is_waiting
                || stored.columns != columns
        });
        (is_outdated || !names.is_empty()).then(|| RestrictionChange::Table {
            oid: table.oid,
            names,
            is_waiting,
            is_copy: self.is_copy(table),
            // A table that was dropped after the listing has no columns.
            columns: (!is_root || !columns.is_empty()).then_some(columns),
        })
    }

    /// Returns the names of `table` and of the tables above it.
    fn present_names(&self, table: &ListedTable) -> Vec<&TableName> {
        hierarchy(table).filter_map(|oid| Some(&self.tables.get(&oid)?.name)).collect()
    }

    /// Returns the stored, unseen and inherited names of `table` and of the tables above it, except
    /// for those that still apply.
    fn former_names(&self, table: &ListedTable) -> Vec<&TableName> {
        let stored = hierarchy(table).filter_map(|oid| self.stored.restricted.get(&oid));
        let unseen = hierarchy(table).filter_map(|oid| match self.unseen_names.get(&oid)? {
            UnseenName::Known(name) => Some(name),
            UnseenName::Unknown => None,
        });
        let inherited = hierarchy(table).flat_map(|oid| {
            [&self.schema_names, &self.copied_names]
                .into_iter()
                .filter_map(move |names| names.get(&oid))
        });
        let present = self.present_names(table);
        stored
            .flat_map(|stored| &stored.restricted_as)
            .chain(unseen)
            .chain(inherited.flatten())
            .filter(|name| !present.contains(name))
            .collect()
    }
}

/// Returns [`RestrictionReview::new_tables`]. They need not be publishable yet, because their
/// originals may be gone by the time that they are.
fn new_tables(
    rules: &[ObjectRule],
    stored: &TablePositions,
    tables: &BTreeMap<TableOid, &ListedTable>,
) -> Result<BTreeSet<TableOid>, MatchError> {
    let mut matched = BTreeSet::new();
    let mut delivered = BTreeSet::new();
    for table in tables.values() {
        if stored.known.contains_key(&table.oid) || stored.has_records(table.oid) {
            delivered.extend(hierarchy(table));
        } else if ObjectRule::index_of(rules, &table.name)?.is_some() {
            matched.extend(hierarchy(table));
        }
    }
    let is_root = |oid: &TableOid| tables.get(oid).is_some_and(|table| table.ancestors.is_empty());
    Ok(matched.difference(&delivered).copied().filter(is_root).collect())
}

fn names_of(columns: &ColumnNames, table: TableOid) -> Vec<&str> {
    columns.get(&table).into_iter().flatten().map(String::as_str).collect()
}

/// Returns the OIDs of `table` and of the partitioned tables above it.
fn hierarchy(table: &ListedTable) -> impl Iterator<Item = TableOid> {
    std::iter::once(table.oid).chain(table.ancestors.iter().copied())
}

#[cfg(test)]
mod tests;
