//! The comment of a managed publication. It lists the publication's tables, and so distinguishes a
//! table that another client removed, whose changes are lost, from a table that is new to the task.
//!
//! Its format is stored data.

use std::collections::BTreeSet;
use std::fmt;

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{TableOid, Xid};

use super::{PublicationPlan, PublishTable};
use crate::values::hash::murmur2;

const HEADING: &str = "managed by Tidewire; object id, form and name of its tables:";
/// Prefix of the line that lists the transactions of earlier comments.
const HISTORY_PREFIX: &str = "changed before in transactions";
/// The most transactions that the comment's history lists. Between two durable positions, the task
/// can recognize at most this many changes of the publication as its own. Changing all tables of
/// the largest task takes 25.
const MAX_HISTORY: usize = 64;
/// Suffix of the comment on a repaired publication.
pub(super) const REPAIRED_SUFFIX: &str =
    "\nbrought back to this for a user who chose where to go on";

/// The comment of a publication, and the transaction that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicationComment {
    /// The comment text.
    pub text: String,
    /// `xmin` of its row in `pg_description`.
    pub transaction: Xid,
}

impl PublicationComment {
    /// Returns the task's own recent transactions on the publication, each of which rewrote the
    /// comment. Catalog rows that they wrote are not gaps, even if no position was committed
    /// afterwards.
    ///
    /// Empty if Tidewire did not write the comment. Excludes a [`repair()`](super::repair()) of
    /// another client's changes, which counts as a gap until a later position is durable.
    #[must_use]
    pub fn transactions(&self) -> BTreeSet<Xid> {
        self.own_xids().into_iter().collect()
    }

    /// Whether the comment has a line for a table with this name.
    #[must_use]
    pub fn records(&self, table: &TableName) -> bool {
        let name = recorded_name(table);
        recorded_tables(Some(self)).iter().any(|line| line.name == name)
    }

    /// Whether Tidewire wrote the comment.
    pub(super) fn is_own(&self) -> bool {
        self.text.starts_with(HEADING)
    }

    /// Returns [`Self::transactions`], oldest first.
    fn own_xids(&self) -> Vec<Xid> {
        if !self.is_own() {
            return Vec::new();
        }
        let history = self.text.lines().find_map(|line| line.strip_prefix(HISTORY_PREFIX));
        let earlier = history.unwrap_or_default().split_ascii_whitespace();
        let last = (!self.text.ends_with(REPAIRED_SUFFIX)).then_some(self.transaction);
        earlier.filter_map(|xid| xid.parse().ok().map(Xid)).chain(last).collect()
    }
}

/// The line of one table in a comment.
pub(super) struct RecordedTable<'a> {
    pub(super) oid: TableOid,
    pub(super) filter_hash: u32,
    /// The table's [`recorded_name`].
    pub(super) name: &'a str,
}

impl<'a> RecordedTable<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (oid, rest) = line.split_once(' ')?;
        let (hash, name) = rest.split_once(' ')?;
        let filter_hash = u32::from_str_radix(hash, 16).ok()?;
        Some(Self { oid: TableOid(oid.parse().ok()?), filter_hash, name })
    }
}

impl fmt::Display for RecordedTable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:08x} {}", self.oid, self.filter_hash, self.name)
    }
}

/// Returns the tables that a comment lists, or none if Tidewire did not write it.
pub(super) fn recorded_tables(comment: Option<&PublicationComment>) -> Vec<RecordedTable<'_>> {
    let Some(comment) = comment.filter(|comment| comment.is_own()) else { return Vec::new() };
    comment.text.lines().skip(1).filter_map(RecordedTable::parse).collect()
}

/// Returns a table's name as a comment has it.
pub(super) fn recorded_name(table: &TableName) -> String {
    table.to_string().escape_default().to_string()
}

/// Hashes a table's column list and row filter. Returns 0 if it has neither.
#[must_use]
pub fn filter_hash(table: &PublishTable) -> u32 {
    if table.columns.is_none() && table.row_filter.is_none() {
        return 0;
    }
    murmur2(format!("{:?} {:?}", table.columns, table.row_filter).as_bytes())
}

/// Formats the comment of a new publication, with one line per table: OID, [`filter_hash`] and
/// name.
#[must_use]
pub fn format_comment<'a>(tables: impl IntoIterator<Item = &'a PublishTable>) -> String {
    let mut text = HEADING.to_owned();
    for table in tables {
        let name = &recorded_name(&table.name);
        let line = RecordedTable { oid: table.oid, filter_hash: filter_hash(table), name };
        text += &format!("\n{line}");
    }
    text
}

/// Returns the comment that follows `current`, for a publication that has the tables of `plan`. The
/// `unchanged` tables keep their current lines instead, or have none.
pub(super) fn next_comment(
    plan: &PublicationPlan,
    current: Option<&PublicationComment>,
    unchanged: &BTreeSet<TableOid>,
) -> String {
    let mut text =
        format_comment(plan.tables.iter().filter(|table| !unchanged.contains(&table.oid)));
    for line in recorded_tables(current).iter().filter(|line| unchanged.contains(&line.oid)) {
        text += &format!("\n{line}");
    }

    let xids = current.map(PublicationComment::own_xids).unwrap_or_default();
    if !xids.is_empty() {
        text += &format!("\n{HISTORY_PREFIX}");
        for xid in &xids[xids.len().saturating_sub(MAX_HISTORY)..] {
            text += &format!(" {xid}");
        }
    }
    text
}
