//! Detects whether any of a task's tables was unpublished, however briefly, since the last check.
//!
//! PostgreSQL evaluates a publication as of the WAL position being decoded. A publication change
//! that is later reverted therefore drops changes silently, whether or not the task was running.
//! The catalog row versions ([`PublicationMark`]) reveal it. They are stored in the position, so
//! that the next start, on any node, can compare against the last run.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::spec::TableName;
use tidewire_shared::{CatalogRow, Fault, FaultKind, Lsn, PublicationMark};

use super::encode::partition::murmur2;
use super::rewind::then_snapshot;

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
    pub own_xids: BTreeSet<u32>,
}

/// A table whose publication membership affects the task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelevantTable {
    /// Qualified table name.
    pub name: String,
    /// Whether the task names the table explicitly rather than by pattern.
    pub named: bool,
}

/// Hashes a name for storage in a mark.
#[must_use]
pub fn name_hash(name: &str) -> u32 {
    murmur2(name.as_bytes())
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
pub struct Comparison<'a> {
    /// Name of the publication.
    pub publication: &'a str,
    /// State at the previous check.
    pub before: &'a PublicationMark,
    /// Current state.
    pub now: &'a PublicationSnapshot,
}

impl Comparison<'_> {
    /// Describes what may have been unpublished since the previous check, if anything. Added tables
    /// and schemas, and the task's own changes, are ignored.
    ///
    /// The text includes transaction IDs, so it identifies the event. It is stored and later
    /// compared by [`Self::is_acknowledged`], so its wording must not change.
    #[must_use]
    pub fn gap(&self) -> Option<String> {
        let (before, now) = (self.before, &self.now.mark);
        // A dropped or recreated publication is reported by a separate check.
        if before.oid != now.oid {
            return None;
        }
        let altered = (before.xmin != now.xmin && !self.is_own_xid(now.xmin))
            .then(|| format!("was altered, if only for a moment, by transaction {}", now.xmin));
        let rows = self.row_changes().into_iter().filter_map(clause);
        let clauses: Vec<_> = altered.into_iter().chain(rows).collect();
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }

    /// Whether the gap includes a change to the entry of `table`.
    #[must_use]
    pub fn affects(&self, table: &TableName) -> bool {
        let table = table.to_string();
        self.row_changes().iter().flat_map(|(.., rows)| rows).any(|(name, _)| *name == table)
    }

    fn is_own_xid(&self, xmin: u32) -> bool {
        self.now.own_xids.contains(&xmin)
    }

    fn row_changes(&self) -> Vec<RowChange<'_>> {
        let (before, now) = (self.before, &self.now.mark);
        let table = |oid: &u32| self.now.tables.get(oid).map(|table| table.name.as_str());
        let schema = |oid: &u32| self.now.schemas.get(oid).map(String::as_str);
        let tables = Rows { before: &before.tables, now: &now.tables };
        let schemas = Rows { before: &before.schemas, now: &now.schemas };
        let foreign = |row: &CatalogRow| !self.is_own_xid(row.xmin);
        let readded = "taken out and put back";
        let memberships = Rows { before: &before.places, now: &now.places };
        let is_named = |oid: &u32| self.now.tables.get(oid).filter(|table| table.named);
        let named = |oid: &u32| is_named(oid).map(|table| table.name.as_str());
        let exists = |oid: &u32| self.now.tables.contains_key(oid);
        let mut changes = vec![
            ("table", readded, tables.replaced(&foreign, &table)),
            ("schema", readded, schemas.replaced(&foreign, &schema)),
            ("table", "out of its schema", memberships.replaced(&foreign, &table)),
            ("table", "dropped and made again", tables.recreated(&foreign, &named, &exists)),
        ];
        // The entry that now covers a table may have been added after the old entry was removed.
        if let Some(newest) =
            newest(tables.added_xids(&foreign).chain(schemas.added_xids(&foreign)))
        {
            let by = |removed: Vec<_>| removed.into_iter().map(|name| (name, newest)).collect();
            let swapped = "taken out while another entry came in";
            changes.push(("table", swapped, by(tables.removed(&table))));
            changes.push(("schema", swapped, by(schemas.removed(&schema))));
        }
        changes
    }

    /// Builds the error for a gap between two LSNs.
    #[must_use]
    pub fn fault(&self, gap: &str, (from, to): (Lsn, Lsn)) -> Fault {
        Fault::new(FaultKind::SourceState, object(self.publication), gap).remedy(then_snapshot(
            &format!(
                "changes that were not published between {from} and {to} are missing from the \
             target; resuming accepts the gap"
            ),
        ))
    }

    /// Whether the user has acknowledged exactly this gap by resuming the task. `resumed_over`
    /// contains the text of each acknowledged error.
    #[must_use]
    pub fn is_acknowledged(&self, gap: &str, resumed_over: &[String]) -> bool {
        let text = format!("{}: {gap}", object(self.publication));
        resumed_over.contains(&text)
    }
}

fn object(publication: &str) -> String {
    format!("publication {publication}")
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
type RowChange<'a> = (&'static str, &'static str, Vec<(&'a str, u32)>);

impl<'a> Rows<'a> {
    /// Returns objects whose catalog row was replaced.
    fn replaced(self, foreign: IsForeign<'_>, name: NameOf<'_, 'a>) -> Vec<(&'a str, u32)> {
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
    ) -> Vec<(&'a str, u32)> {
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
    fn added_xids(self, foreign: IsForeign<'_>) -> impl Iterator<Item = u32> {
        let new = self.now.iter().filter(|(oid, _)| !self.before.contains_key(oid));
        new.map(|(_, row)| row).filter(|row| foreign(row)).map(|row| row.xmin)
    }
}

/// Returns the newest transaction ID, allowing for wraparound.
fn newest(transactions: impl Iterator<Item = u32>) -> Option<u32> {
    transactions.reduce(|a, b| if b.wrapping_sub(a) < 1 << 31 { b } else { a })
}

/// Formats a clause such as `tables a, b and 3 more were taken out and put back, last by
/// transaction 751`.
fn clause((noun, event, rows): RowChange<'_>) -> Option<String> {
    let newest = newest(rows.iter().map(|(_, xmin)| *xmin))?;
    if let [(name, _)] = rows.as_slice() {
        return Some(format!("{noun} {name} was {event} by transaction {newest}"));
    }
    let names: Vec<_> = rows.iter().take(MAX_NAMED_TABLES).map(|(name, _)| *name).collect();
    let more = match rows.len() - names.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let names = names.join(", ");
    Some(format!("{noun}s {names}{more} were {event}, last by transaction {newest}"))
}

#[cfg(test)]
mod tests;
