//! Follows the received stream, and knows which values have been set since a partial change.
//!
//! Only the changes that set such a value take memory, so a long run of partial changes takes none.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use tidewire_shared::{Lsn, RowKey, TableOid, Xid};

use super::cache::ValueCache;
use super::layout::RelationLayout;
use super::partial::PartialChange;
use super::recent::RecentWrites;
use crate::decode::frames::ReplicationFrame;
use crate::decode::hypertables::DescribedChunks;
use crate::decode::{Charset, DecoderOptions};
use crate::snapshot::RowImages;
use crate::stream::table_set::TableSet;
use crate::tables::table_rules::TableMatch;
use crate::values::change::ChangeOperation;
use crate::values::pgoutput::{
    self, PgoutputMessage, RelationMessage, TupleColumn, TupleCursor, TupleHeader,
};

/// The table layouts, writes and commits in the stream received so far. An *offset* is the number
/// of bytes before a frame.
#[derive(Debug)]
pub(super) struct StreamHistory {
    set: Arc<TableSet>,
    /// The last Relation message of each table.
    messages: HashMap<TableOid, Box<[u8]>>,
    chunks: DescribedChunks,
    charset: Option<Charset>,
    /// The described tables whose values can be fetched.
    tables: HashMap<TableOid, Table>,
    /// The values that were set, by a hash of table, key and column. A collision only leaves a
    /// value omitted.
    writes: RecentWrites<u64>,
    hasher: RandomState,
    commits: RecentWrites<Xid>,
    pub(super) cache: ValueCache,
    /// The frames before this offset have left the lookahead.
    released: u64,
    /// The offset of the last partial change.
    pub(super) last_partial: Option<u64>,
    /// The transaction that is being received.
    pub(super) open: Option<Xid>,
    /// All transactions that committed before this LSN have been received.
    pub(super) lsn: Lsn,
}

#[derive(Debug)]
struct Table {
    layout: Arc<RelationLayout>,
    /// The offset of the last event that may have changed every row, or the layout.
    reset_at: u64,
    /// The columns that any change has omitted.
    omitted: BTreeSet<usize>,
    last_partial: Option<u64>,
}

impl StreamHistory {
    pub(super) fn new(options: &DecoderOptions, cache: ValueCache) -> Self {
        Self {
            set: Arc::clone(&options.set),
            messages: HashMap::new(),
            chunks: DescribedChunks::default(),
            charset: options.charset.clone(),
            tables: HashMap::new(),
            writes: RecentWrites::default(),
            hasher: RandomState::new(),
            commits: RecentWrites::default(),
            cache,
            released: 0,
            last_partial: None,
            open: None,
            lsn: options.start,
        }
    }

    /// The number of writes and commits that are remembered.
    pub(super) fn len(&self) -> usize {
        self.writes.len() + self.commits.len()
    }

    /// Forgets the writes and commits before `offset`, whose frames have left the lookahead.
    pub(super) fn release(&mut self, offset: u64) {
        self.released = offset;
        self.writes.expire(offset);
        self.commits.expire(offset);
    }

    /// Returns the layout of a row message at `offset`, unless its values cannot be fetched.
    pub(super) fn layout(&self, relation: TableOid, offset: u64) -> Option<&Arc<RelationLayout>> {
        let table = self.tables.get(&self.chunks.table_of(relation))?;
        (table.reset_at < offset).then_some(&table.layout)
    }

    /// Whether the row of `change` still has the omitted values, after all changes received so far.
    pub(super) fn keeps_values(&self, change: &PartialChange) -> bool {
        let table = change.layout.table;
        self.layout(table, change.offset).is_some()
            && !change.omitted.iter().any(|column| {
                self.writes.occurs_after(self.hash(table, &change.key, *column), change.offset)
            })
    }

    /// Whether the commit of `xid` has been received, and follows `change`.
    pub(super) fn has_commit(&self, xid: Xid, change: &PartialChange) -> bool {
        self.commits.occurs_after(xid, change.offset)
    }

    /// Updates the history with the frame at `offset`. A malformed frame is ignored, because the
    /// decoder reports it.
    pub(super) fn observe(&mut self, frame: ReplicationFrame<'_>, offset: u64) {
        let payload = match frame {
            ReplicationFrame::XLogData { payload, .. } => payload,
            ReplicationFrame::Keepalive { wal_end, .. } => {
                if self.open.is_none() {
                    self.lsn = self.lsn.max(wal_end);
                }
                return;
            }
        };

        let converted = self.charset.as_ref().and_then(|charset| charset.convert_names(payload));
        let payload = converted.as_deref().unwrap_or(payload);
        let Ok(message) = pgoutput::parse(payload) else { return };
        match message {
            PgoutputMessage::Insert { relation, rows } => {
                self.observe_row(ChangeOperation::Insert, relation, rows, offset)
            }
            PgoutputMessage::Update { relation, rows } => {
                self.observe_row(ChangeOperation::Update, relation, rows, offset)
            }
            PgoutputMessage::Delete { relation, rows } => {
                self.observe_row(ChangeOperation::Delete, relation, rows, offset)
            }
            PgoutputMessage::Begin { xid, .. } => self.open = Some(xid),
            PgoutputMessage::Commit { end_lsn, .. } => {
                if let Some(xid) = self.open.take()
                    && self.last_partial >= Some(self.released)
                {
                    self.commits.insert(xid, offset);
                }
                self.lsn = end_lsn;
            }
            PgoutputMessage::Relation(relation) => self.describe(&relation, payload, offset),
            PgoutputMessage::Truncate(truncate) => {
                truncate.relations().for_each(|oid| self.reset(self.chunks.table_of(oid), offset));
            }
            _ => {}
        }
    }

    /// Records which TOAST values a row message sets, and removes them from the cache. A message
    /// whose key cannot be read counts as a change of every row.
    fn observe_row(
        &mut self,
        operation: ChangeOperation,
        relation: TableOid,
        rows: TupleCursor<'_>,
        offset: u64,
    ) {
        let oid = self.chunks.table_of(relation);
        let Some(table) = self.tables.get_mut(&oid) else { return };
        let has_waiting_change = table.last_partial >= Some(self.released);
        if !has_waiting_change && !self.cache.has_table(oid) && !has_unchanged_value(rows) {
            return;
        }
        let Some(images) = RowImages::parse(rows.remaining()) else {
            return self.reset(oid, offset);
        };
        let old = images.old_key(&table.layout.key);
        let new = images.new_key(&table.layout.key);
        if old.is_none() || (new.is_none() && operation != ChangeOperation::Delete) {
            return self.reset(oid, offset);
        }

        let keeps_row = operation == ChangeOperation::Update && old == new;
        // An update that keeps its key sets only the values that it sends. Any other change sets
        // all values, under both its old and its new key.
        let mut set_columns: Vec<_> = table.omitted.iter().copied().collect();
        set_columns.retain(|column| !(keeps_row && images.leaves_unchanged(*column)));
        let omitted = table.layout.omitted(&images);
        if new.is_some() && !omitted.is_empty() {
            table.omitted.extend(omitted);
            table.last_partial = Some(offset);
            self.last_partial = Some(offset);
        }

        let changed_key = if old == new { None } else { new };
        for key in old.iter().chain(&changed_key) {
            for column in set_columns.iter().copied() {
                self.cache.remove(oid, key, column);
                if has_waiting_change {
                    self.writes.insert(self.hash(oid, key, column), offset);
                }
            }
        }
    }

    /// Stores the layout of a Relation message. If the columns have changed, the table's earlier
    /// partial changes can no longer get their values.
    fn describe(&mut self, message: &RelationMessage<'_>, payload: &[u8], offset: u64) {
        let set = Arc::clone(&self.set);
        let hypertable = self.chunks.describe(message, &set.hypertables);
        let message = hypertable.as_ref().unwrap_or(message);
        self.messages.insert(message.oid, payload.into());
        // Discard the table's cached values, because the table may have changed while it was out of
        // the publication.
        self.cache.remove_table(message.oid);

        let name = set.names.get(&message.oid).cloned().unwrap_or_else(|| message.table_name());
        let layout = match set.rules.match_table(&name) {
            Ok(TableMatch::Included(rule)) => RelationLayout::new(message, rule),
            _ => None,
        };
        let Some(layout) = layout.map(Arc::new) else {
            self.tables.remove(&message.oid);
            return;
        };
        if !self
            .tables
            .get(&message.oid)
            .is_some_and(|known| known.layout.has_same_columns(&layout))
        {
            let table =
                Table { layout, reset_at: offset, omitted: BTreeSet::new(), last_partial: None };
            self.tables.insert(message.oid, table);
        }
    }

    /// Continues with `set` after `offset`. Returns the tables whose rules have changed.
    pub(super) fn change_tables(&mut self, set: Arc<TableSet>, offset: u64) -> Vec<TableOid> {
        let earlier = std::mem::replace(&mut self.set, Arc::clone(&set));
        let has_same_document = earlier.rules.has_same_document(&set.rules);
        let messages = self.messages.iter().filter(|(oid, _)| {
            let [before, now] =
                [&earlier, &set].map(|set| set.table(**oid).map(|table| &table.name));
            !has_same_document || before != now
        });
        let messages: Vec<_> = messages.map(|(oid, payload)| (*oid, payload.clone())).collect();

        for (oid, payload) in &messages {
            self.tables.remove(oid);
            if let Ok(PgoutputMessage::Relation(message)) = pgoutput::parse(payload) {
                self.describe(&message, payload, offset);
            }
        }
        messages.into_iter().map(|(oid, _)| oid).collect()
    }

    /// Assumes that every row of a table has changed.
    fn reset(&mut self, oid: TableOid, offset: u64) {
        self.cache.remove_table(oid);
        if let Some(table) = self.tables.get_mut(&oid) {
            table.reset_at = offset;
        }
    }

    fn hash(&self, table: TableOid, key: &RowKey, column: usize) -> u64 {
        self.hasher.hash_one((table, key, column))
    }
}

/// Whether a row message omits an unchanged TOAST value.
pub(super) fn has_unchanged_value(mut rows: TupleCursor<'_>) -> bool {
    while let Ok(TupleHeader { width, .. }) = rows.header() {
        if (0..width).any(|_| rows.column() == Ok(TupleColumn::Unchanged)) {
            return true;
        }
    }
    false
}
