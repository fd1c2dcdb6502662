//! Follows the rows of one table that have a partial change in the lookahead.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use tidewire_shared::{RowKey, TableOid, Xid};

use super::partial::{Outcome, PartialChange};
use crate::cdc::change::Operation;
use crate::cdc::facts::ReplicaIdentity;
use crate::cdc::pgoutput::{RelationMessage, Rows, TupleColumn};
use crate::cdc::relation::Purpose;
use crate::cdc::snapshot::{RowImages, layout_hash};
use crate::cdc::table_rules::TableRule;

/// The assumed size of a row until one has been looked up.
const FIRST_ROW_BYTES: usize = 64 << 10;

/// A table as a Relation message describes it.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) table: TableOid,
    pub(super) rule: Arc<TableRule>,
    pub(super) hash: u64,
    pub(super) columns: Vec<String>,
    /// The indexes of the replica identity's columns, and of those that the task needs.
    pub(super) key: Vec<usize>,
    needed: Vec<usize>,
}

impl Layout {
    /// Returns `None` if the table's values are not fetched. Without its inserts, the stream would not
    /// show that a key has passed to another row.
    pub(super) fn new(message: &RelationMessage<'_>, rule: Arc<TableRule>) -> Option<Self> {
        let indexes = 0..message.columns.len();
        let key = Vec::from_iter(indexes.clone().filter(|at| message.columns[*at].in_identity));
        let is_fetched = rule.purpose == Purpose::Table
            && rule.operations.insert
            && rule.operations.update
            && message.identity != ReplicaIdentity::Full
            && !key.is_empty();
        is_fetched.then(|| Self {
            table: message.oid,
            hash: layout_hash(message),
            columns: message.columns.iter().map(|column| column.name.to_owned()).collect(),
            needed: indexes.filter(|at| rule.needs_column(message.columns[*at].name)).collect(),
            key,
            rule,
        })
    }
}

/// A table under one layout.
#[derive(Debug)]
pub(super) struct Table {
    layout: Arc<Layout>,
    rows: HashMap<RowKey, Row>,
    /// The average size of the rows in the last lookup.
    pub(super) row_bytes: usize,
}

/// A row that has partial changes, none of which has been followed by a delete or a key change.
#[derive(Debug)]
struct Row {
    /// The serials of the first and the last of those changes.
    first: u64,
    last: u64,
    /// The transaction of the latest change.
    last_writer: Xid,
    /// The columns that the changes omit, each with the serial of the latest change that has set it.
    set_by: Vec<(usize, u64)>,
}

impl Table {
    pub(super) fn new(layout: Layout) -> Self {
        Self { layout: Arc::new(layout), rows: HashMap::new(), row_bytes: FIRST_ROW_BYTES }
    }

    pub(super) fn has(&self, layout: &Layout) -> bool {
        (self.layout.hash, &self.layout.key) == (layout.hash, &layout.key)
    }

    /// Takes note of a row message. Returns it, without its frame, if it is partial.
    pub(super) fn observe(
        &mut self,
        operation: Operation,
        rows: Rows<'_>,
        xid: Xid,
        serial: u64,
    ) -> Option<PartialChange> {
        if self.rows.is_empty() && !has_unchanged_value(rows) {
            return None;
        }
        let images = RowImages::parse(rows.remaining()).unwrap_or_default();
        let old = images.old_key(&self.layout.key);
        let new = images.new_key(&self.layout.key);
        if old.is_none() || (new.is_none() && operation != Operation::Delete) {
            self.forget_rows();
            return None;
        }
        if operation != Operation::Update || old != new {
            old.iter().chain(&new).for_each(|key| drop(self.rows.remove(key)));
        }
        let key = new?;
        if let Some(row) = self.rows.get_mut(&key) {
            row.last_writer = xid;
            let set = row.set_by.iter_mut().filter(|(column, _)| !images.leaves_unchanged(*column));
            set.for_each(|(_, by)| *by = serial);
        }
        let needed = self.layout.needed.iter().copied();
        let omitted = Vec::from_iter(needed.filter(|column| images.new_value(*column).is_none()));
        if omitted.is_empty() {
            return None;
        }
        let first = Row { first: serial, last: serial, last_writer: xid, set_by: Vec::new() };
        let row = self.rows.entry(key.clone()).or_insert(first);
        row.last = serial;
        for column in &omitted {
            if row.set_by.iter().all(|(known, _)| known != column) {
                row.set_by.push((*column, 0));
            }
        }
        let layout = Arc::clone(&self.layout);
        let outcome = Outcome::Pending;
        Some(PartialChange { frame: Bytes::new(), layout, xid, serial, key, omitted, outcome })
    }

    /// Returns the transaction that last changed the row of `change`, if the row still has the omitted
    /// values after all changes received so far.
    pub(super) fn last_writer(&self, change: &PartialChange) -> Option<Xid> {
        if !Arc::ptr_eq(&self.layout, &change.layout) {
            return None;
        }
        let row = self.rows.get(&change.key)?;
        let mut omitted = row.set_by.iter().filter(|(column, _)| change.omitted.contains(column));
        let is_kept = row.first <= change.serial && omitted.all(|(_, by)| *by < change.serial);
        is_kept.then_some(row.last_writer)
    }

    /// Stops following the row of a change that has left the lookahead, unless a later one needs it.
    pub(super) fn release(&mut self, change: &PartialChange) {
        if self.rows.get(&change.key).is_some_and(|row| row.last == change.serial) {
            self.rows.remove(&change.key);
        }
    }

    /// Assumes that every row has changed.
    pub(super) fn forget_rows(&mut self) {
        self.rows.clear();
    }
}

fn has_unchanged_value(mut rows: Rows<'_>) -> bool {
    while let Ok((_, width)) = rows.header() {
        if (0..width).any(|_| rows.column() == Ok(TupleColumn::Unchanged)) {
            return true;
        }
    }
    false
}
