//! Detects whether any of a task's tables was unpublished, however briefly, since the last check.
//!
//! PostgreSQL evaluates a publication as of the WAL position being decoded. A publication change
//! that is later reverted therefore drops changes silently, whether or not the task was running.
//! The catalog row versions ([`PublicationMark`]) reveal it. They are stored in the position, so
//! that the next start, on any node, can compare against the last run.
//!
//! Such a set of row versions is a *mark*. A row is *foreign* if a transaction other than the
//! task's own wrote it.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::errors::acknowledgement::{
    ChangedEntries, EntryChange, EntryKind, PublicationGap,
};
use tidewire_shared::{Acknowledgement, CatalogRow, Fault, FaultKind, Lsn, PublicationMark, Xid};

use crate::values::hash::name_hash;
use crate::values::remedy::then_repair;

/// Maximum number of tables named in an error. The rest are counted.
const MAX_NAMED_TABLES: usize = 8;

/// A snapshot of a publication's catalog state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublicationSnapshot {
    /// The catalog rows that are relevant to the task.
    pub mark: PublicationMark,
    /// The task's published tables and their partitioned ancestors, by OID, whether or not the
    /// publication has a catalog row for them.
    pub tables: BTreeMap<u32, RelevantTable>,
    /// The schemas of these tables.
    pub schemas: BTreeMap<u32, String>,
    /// IDs of the transactions in which the task itself changed the publication.
    pub own_xids: BTreeSet<Xid>,
}

/// A table whose publication membership affects the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelevantTable {
    /// Qualified table name.
    pub name: String,
    /// Whether the task stops if another table replaces this one.
    pub is_essential: bool,
}

/// Carries the rows of `absent` tables over from `before`, so that a table later recreated under
/// the same name is detected.
pub fn retain_absent_tables<'a>(
    mark: &mut PublicationMark,
    before: &PublicationMark,
    absent: impl Iterator<Item = &'a TableName>,
) {
    let absent: BTreeSet<u32> = absent.map(|name| name_hash(&name.to_string())).collect();
    let rows = before.tables.iter().filter(|(_, row)| absent.contains(&row.name));
    for (oid, row) in rows {
        mark.tables.entry(*oid).or_insert(*row);
    }
}

/// A publication's current state and its previous mark.
#[derive(Clone, Copy, Debug)]
pub struct MarkComparison<'a> {
    /// Name of the publication.
    pub publication: &'a str,
    /// State at the previous check.
    pub before: &'a PublicationMark,
    /// Current state.
    pub now: &'a PublicationSnapshot,
}

impl MarkComparison<'_> {
    /// Describes what may have been unpublished since the previous check, if anything. Added tables
    /// and schemas, and the task's own changes, are ignored.
    #[must_use]
    pub fn gap(&self) -> Option<PublicationGap> {
        let before = self.before;
        let now = &self.now.mark;
        // A dropped or recreated publication is reported by a separate check.
        if before.oid != now.oid {
            return None;
        }
        let altered_by = Some(now.xmin).filter(|xid| *xid != before.xmin && !self.is_own_xid(*xid));
        let entries: Vec<_> = self
            .row_changes()
            .into_iter()
            .filter_map(|(kind, change, rows)| summarize(kind, change, &rows))
            .collect();
        let publication = self.publication.to_owned();
        (altered_by.is_some() || !entries.is_empty()).then_some(PublicationGap {
            publication,
            altered_by,
            entries,
        })
    }

    /// Whether the gap includes a change to the entry of `table`.
    #[must_use]
    pub fn affects(&self, table: &TableName) -> bool {
        let table = table.to_string();
        self.row_changes().iter().flat_map(|(.., rows)| rows).any(|(name, _)| *name == table)
    }

    fn is_own_xid(&self, xmin: Xid) -> bool {
        self.now.own_xids.contains(&xmin)
    }

    /// Returns the name of a table if it is essential.
    fn essential_table(&self, oid: u32) -> Option<&str> {
        self.now
            .tables
            .get(&oid)
            .filter(|table| table.is_essential)
            .map(|table| table.name.as_str())
    }

    /// Returns the changes of catalog rows that may have left a table unpublished for a while,
    /// grouped by kind. `places` has the rows that tie a table to its published schema.
    fn row_changes(&self) -> Vec<RowChange<'_>> {
        let before = self.before;
        let now = &self.now.mark;
        let table = |oid: &u32| self.now.tables.get(oid).map(|table| table.name.as_str());
        let schema = |oid: &u32| self.now.schemas.get(oid).map(String::as_str);
        let tables = Rows { before: &before.tables, now: &now.tables };
        let schemas = Rows { before: &before.schemas, now: &now.schemas };
        let foreign = |row: &CatalogRow| !self.is_own_xid(row.xmin);
        let memberships = Rows { before: &before.places, now: &now.places };
        let recreated = tables.recreated(&foreign, &|oid| self.essential_table(*oid), &|oid| {
            self.now.tables.contains_key(oid)
        });
        let mut changes = vec![
            (EntryKind::Table, EntryChange::Readded, tables.replaced(&foreign, &table)),
            (EntryKind::Schema, EntryChange::Readded, schemas.replaced(&foreign, &schema)),
            (EntryKind::Table, EntryChange::Moved, memberships.replaced(&foreign, &table)),
            (EntryKind::Table, EntryChange::Recreated, recreated),
        ];
        // The entry that now covers a table may have been added after the old entry was removed.
        if let Some(newest) =
            newest(tables.added_xids(&foreign).chain(schemas.added_xids(&foreign)))
        {
            let by = |removed: Vec<_>| removed.into_iter().map(|name| (name, newest)).collect();
            changes.push((EntryKind::Table, EntryChange::Replaced, by(tables.removed(&table))));
            changes.push((EntryKind::Schema, EntryChange::Replaced, by(schemas.removed(&schema))));
        }
        changes
    }

    /// Builds the error for a gap between two LSNs.
    #[must_use]
    pub fn fault(&self, gap: &PublicationGap, from: Lsn, to: Lsn) -> Fault {
        let remedy = format!(
            "changes that were not published between {from} and {to} are missing from the target; \
             resuming accepts the gap"
        );
        Fault::new(FaultKind::SourceState, format!("publication {}", self.publication), gap)
            .remedy(then_repair(remedy))
            .acknowledged_by(Acknowledgement::PublicationGap(gap.clone()))
    }
}

/// Previous and current catalog rows of one kind, keyed by table or schema OID.
#[derive(Clone, Copy)]
struct Rows<'a> {
    before: &'a BTreeMap<u32, CatalogRow>,
    now: &'a BTreeMap<u32, CatalogRow>,
}

/// Returns the name for an OID if the object is relevant to the task.
type NameOf<'n, 'a> = &'n dyn Fn(&u32) -> Option<&'a str>;
type IsForeign<'n> = &'n dyn Fn(&CatalogRow) -> bool;

/// The kind of object, what happened, and the name and transaction of each affected object.
type RowChange<'a> = (EntryKind, EntryChange, Vec<(&'a str, Xid)>);

impl<'a> Rows<'a> {
    /// Returns objects whose catalog row was replaced.
    fn replaced(self, foreign: IsForeign<'_>, name: NameOf<'_, 'a>) -> Vec<(&'a str, Xid)> {
        let pairs =
            self.before.iter().filter_map(|(oid, was)| Some((oid, was, self.now.get(oid)?)));
        pairs
            .filter(|(_, was, now)| (was.oid, was.xmin) != (now.oid, now.xmin) && foreign(now))
            .filter_map(|(oid, _, now)| Some((name(oid)?, now.xmin)))
            .collect()
    }

    /// Returns new objects that have the name of a previously published object that no longer
    /// exists.
    fn recreated(
        self,
        foreign: IsForeign<'_>,
        name: NameOf<'_, 'a>,
        exists: &dyn Fn(&u32) -> bool,
    ) -> Vec<(&'a str, Xid)> {
        let dropped_names: BTreeSet<u32> =
            self.before.iter().filter(|(oid, _)| !exists(oid)).map(|(_, was)| was.name).collect();
        let new = self.now.iter().filter(|(oid, _)| !self.before.contains_key(oid));
        new.filter(|(_, row)| dropped_names.contains(&row.name) && foreign(row))
            .filter_map(|(oid, row)| Some((name(oid)?, row.xmin)))
            .collect()
    }

    /// Returns objects that lost their catalog row but still belong to the task.
    fn removed(self, name: NameOf<'_, 'a>) -> Vec<&'a str> {
        let removed = self.before.keys().filter(|oid| !self.now.contains_key(oid));
        removed.filter_map(name).collect()
    }

    /// Returns the transaction IDs of rows that other clients added.
    fn added_xids(self, foreign: IsForeign<'_>) -> impl Iterator<Item = Xid> {
        let new = self.now.iter().filter(|(oid, _)| !self.before.contains_key(oid));
        new.map(|(_, row)| row).filter(|row| foreign(row)).map(|row| row.xmin)
    }
}

/// Returns the newest transaction ID, allowing for wraparound.
fn newest(transactions: impl Iterator<Item = Xid>) -> Option<Xid> {
    transactions.reduce(|a, b| if b.precedes(a) { a } else { b })
}

/// Keeps the first names and the newest transaction. Returns `None` if no object is affected.
fn summarize(kind: EntryKind, change: EntryChange, rows: &[(&str, Xid)]) -> Option<ChangedEntries> {
    let xid = newest(rows.iter().map(|(_, xmin)| *xmin))?;
    let names: Vec<_> =
        rows.iter().take(MAX_NAMED_TABLES).map(|(name, _)| (*name).to_owned()).collect();
    Some(ChangedEntries { kind, change, unnamed: rows.len() - names.len(), names, xid })
}

#[cfg(test)]
mod tests;
