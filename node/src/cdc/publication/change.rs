//! A planned change to a publication, its transactions, and the task log lines that describe it.

use std::collections::{BTreeSet, HashMap};

use tidewire_cdc::replication::publish::{
    PublicationComment, PublicationDiff, PublicationPlan, PublishTable, TableBatch,
};
use tidewire_postgres::publication::{self, MAX_LOCKED_TABLES, PublicationStep};
use tidewire_postgres::{Sql, catalog};
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, TableOid};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};

use super::set::by_oid;

/// The creation or alteration of one publication.
#[derive(Clone, Debug)]
pub(super) struct PublicationChange {
    pub(super) name: String,
    pub(super) plan: PublicationPlan,
    /// `None` if the publication must be created.
    pub(super) alignment: Option<PublicationDiff>,
}

impl PublicationChange {
    pub(super) fn new(
        name: &str,
        plan: &PublicationPlan,
        alignment: Option<PublicationDiff>,
    ) -> Self {
        Self { name: name.to_owned(), plan: plan.clone(), alignment }
    }

    fn step(&self) -> PublicationStep<'_> {
        PublicationStep { name: &self.name, plan: &self.plan, alignment: self.alignment.as_ref() }
    }

    pub(super) fn added(&self) -> &[PublishTable] {
        let all = self.plan.tables.as_slice();
        self.alignment.as_ref().map_or(all, |alignment| alignment.add.as_slice())
    }

    pub(super) fn dropped(&self) -> &[TableName] {
        self.alignment.as_ref().map_or(&[][..], |alignment| alignment.drop.as_slice())
    }

    /// Returns the part of this change that concerns one `batch` of tables. `comment` is that of
    /// the publication before that part.
    fn part(&self, batch: &TableBatch<'_>, comment: Option<&PublicationComment>) -> Self {
        let alignment = match &self.alignment {
            Some(alignment) => Some(alignment.part(batch, &self.plan, comment)),
            // The first part has created the publication.
            None if comment.is_some() => {
                let all = PublicationDiff { add: self.plan.tables.clone(), ..Default::default() };
                Some(all.part(batch, &self.plan, comment))
            }
            None => None,
        };
        let mut part = Self::new(&self.name, &self.plan, alignment);
        part.plan.tables.retain(|table| !batch.later_tables.contains(&table.oid));
        part
    }

    /// Returns the name and the OID of each table that is added or dropped.
    fn tables<'a>(
        &'a self,
        published: &'a HashMap<TableName, TableOid>,
    ) -> impl Iterator<Item = (&'a TableName, TableOid)> {
        let dropped = self.dropped().iter();
        let dropped =
            dropped.map(|name| (name, published.get(name).copied().unwrap_or(TableOid::INVALID)));
        self.added().iter().map(|table| (&table.name, table.oid)).chain(dropped)
    }

    /// Returns the task log lines for this change, which was applied at LSN `at`.
    pub(super) fn log_lines(&self, at: Lsn) -> Vec<String> {
        let name = &self.name;
        let dropped: BTreeSet<_> = self.dropped().iter().collect();
        let added_lines = self.added().iter().map(|table| {
            let table = &table.name;
            if dropped.contains(table) {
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

/// Makes `changes` to publications that have the `published` tables, in as many transactions as the
/// server's lock table needs.
///
/// All changes of one table share a transaction, so a table that moves or gets another filter is
/// published at every LSN. Each transaction leaves publications that match their comments, so a
/// later startup can continue after any of them.
pub(super) async fn apply(
    sql: &Sql,
    changes: &[PublicationChange],
    published: &HashMap<TableName, TableOid>,
) -> Result<(), Fault> {
    let tables = changes.iter().flat_map(|change| change.tables(published));
    let mut later_tables: BTreeSet<_> = tables.map(|(_, oid)| oid).collect();
    let limit = tables_per_transaction(changes);
    if later_tables.len() <= limit {
        return alter(sql, changes, published).await;
    }

    while !later_tables.is_empty() {
        let tables = std::iter::from_fn(|| later_tables.pop_first()).take(limit).collect();
        let batch = TableBatch { tables: &tables, later_tables: &later_tables, published };
        let mut parts = Vec::new();
        for change in changes {
            let comment = publication::note(sql, &change.name).await?;
            parts.push(change.part(&batch, comment.as_ref()));
        }
        alter(sql, &parts, published).await?;
    }
    Ok(())
}

fn tables_per_transaction(changes: &[PublicationChange]) -> usize {
    if fault_point::is_enabled(SMALL_INPUTS) {
        2
    } else if changes.iter().all(|change| change.dropped().is_empty()) {
        MAX_LOCKED_TABLES
    } else {
        // Dropping a table locks both the table and its entry.
        MAX_LOCKED_TABLES / 2
    }
}

/// Makes `changes` in one transaction, unless a table name in them now stands for another table. An
/// error that concurrent DDL explains is retryable.
async fn alter(
    sql: &Sql,
    changes: &[PublicationChange],
    published: &HashMap<TableName, TableOid>,
) -> Result<(), Fault> {
    let tables = changes.iter().flat_map(|change| change.tables(published));
    let tables: Vec<_> = tables.filter(|(_, oid)| *oid != TableOid::INVALID).collect();
    let steps: Vec<_> = changes.iter().map(PublicationChange::step).collect();
    let Err(fault) = publication::align(sql, &steps, &tables).await else { return Ok(()) };

    let current = by_oid(catalog::list(sql).await?);
    let replaced =
        tables.iter().find(|(name, oid)| current.get(oid).is_none_or(|table| table.name != **name));
    let Some((name, _)) = replaced else { return Err(fault) };
    let message = "was dropped or renamed while the publication was being altered";
    Err(Fault::new(FaultKind::SourceBusy, format!("table {name}"), message))
}
