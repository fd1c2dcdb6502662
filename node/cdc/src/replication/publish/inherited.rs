//! Repairs managed publications that hold inheritance children which the task never checked.
//!
//! Release 0.1.0 published tables without `ONLY`, which added their children too. The application
//! cannot update or delete from a published child that has no replica identity.

use std::collections::BTreeSet;

use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::TableName;

use super::comment::recorded_tables;
use super::{PublicationComment, PublicationDiff, PublicationPlan};
use crate::values::facts::PublicationFacts;

/// The tables that a managed publication holds only because they were added with their parent.
#[derive(Debug)]
pub struct InheritedTables(BTreeSet<TableName>);

impl InheritedTables {
    /// Selects the `candidates`, by OID, that the publication's comment does not list.
    #[must_use]
    pub fn find(
        publication: &PublicationFacts,
        comment: Option<&PublicationComment>,
        mut candidates: BTreeSet<TableOid>,
    ) -> Self {
        for table in recorded_tables(comment) {
            candidates.remove(&table.oid);
        }
        let tables = publication.tables.iter().filter(|table| candidates.contains(&table.oid));
        Self(tables.map(|table| table.name.clone()).collect())
    }

    /// Whether the publication holds `table` only because it was added with its parent.
    #[must_use]
    pub fn contains(&self, table: &TableName) -> bool {
        self.0.contains(table)
    }

    /// Extends `alignment` to remove the tables. Those in `plan` are added back, without their
    /// parent's row filter and column list.
    #[must_use]
    pub fn repair(
        &self,
        mut alignment: PublicationDiff,
        plan: &PublicationPlan,
    ) -> PublicationDiff {
        alignment.drop.extend(self.0.iter().cloned());
        alignment
            .add
            .extend(plan.tables.iter().filter(|table| self.contains(&table.name)).cloned());
        alignment
    }
}
