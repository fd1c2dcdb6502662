//! A planned change to a publication, and the task log lines that describe it.

use std::collections::{BTreeSet, HashMap};

use tidewire_cdc::replication::publish::{PublicationDiff, PublicationPlan, PublishTable};
use tidewire_postgres::publication::Step;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Lsn, TableOid};

/// The creation or alteration of one publication.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) name: String,
    pub(super) plan: PublicationPlan,
    /// `None` if the publication must be created.
    pub(super) alignment: Option<PublicationDiff>,
}

impl Change {
    pub(super) fn new(
        name: &str,
        plan: &PublicationPlan,
        alignment: Option<PublicationDiff>,
    ) -> Self {
        Self { name: name.to_owned(), plan: plan.clone(), alignment }
    }

    pub(super) fn step(&self) -> Step<'_> {
        Step { name: &self.name, plan: &self.plan, alignment: self.alignment.as_ref() }
    }

    pub(super) fn added(&self) -> &[PublishTable] {
        let all = self.plan.tables.as_slice();
        self.alignment.as_ref().map_or(all, |alignment| alignment.add.as_slice())
    }

    pub(super) fn dropped(&self) -> &[TableName] {
        self.alignment.as_ref().map_or(&[][..], |alignment| alignment.drop.as_slice())
    }

    /// Removes and returns the new tables after the first `limit`. A table that is `published`
    /// stays, because it must leave one entry and get the other in the same transaction.
    pub(super) fn postpone_new_tables(
        &mut self,
        published: &HashMap<TableOid, TableName>,
        limit: usize,
    ) -> Vec<PublishTable> {
        let new = self
            .added()
            .iter()
            .filter(|table| table.oid != TableOid::INVALID && !published.contains_key(&table.oid));
        let postponed: Vec<_> = new.skip(limit).cloned().collect();
        let oids: BTreeSet<_> = postponed.iter().map(|table| table.oid).collect();
        self.plan.tables.retain(|table| !oids.contains(&table.oid));
        if let Some(alignment) = &mut self.alignment {
            alignment.postpone(&oids);
        }
        postponed
    }

    /// Returns the task log lines for this change, which was applied at LSN `at`.
    pub(super) fn log_lines(&self, at: Lsn) -> Vec<String> {
        let name = &self.name;
        let added_lines = self.added().iter().map(|table| {
            let table = &table.name;
            if self.dropped().contains(table) {
                format!(
                    "the row filter or column list of table {table} in publication {name} \
                         changed at {at}"
                )
            } else {
                format!("table {table} was added to publication {name} at {at}")
            }
        });
        let planned = self.plan.by_name();
        let removed = self.dropped().iter().filter(|&table| !planned.contains_key(table));
        let removed_lines =
            removed.map(|table| format!("table {table} is no longer published by {name}"));
        added_lines.chain(removed_lines).collect()
    }
}
