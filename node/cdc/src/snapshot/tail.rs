//! Retains the streamed changes that a chunk may not have seen, and applies them to its rows.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;

use tidewire_shared::{RowKey, TableOid, Xid};

use super::Chunk;
use super::layout::SentColumns;
use super::tuple::RowImages;
use crate::tables::relation::RelationColumn;
use crate::values::change::ChangeOperation;
use crate::values::visibility::Visibility;

/// The size at which the tail is given up, together with the chunks that need it.
const MAX_BYTES: usize = 16 << 20;

/// A change as the server sent it, before the task's filters.
#[derive(Clone, Copy)]
pub(crate) struct StreamedChange<'a> {
    pub(crate) table: TableOid,
    pub(crate) xid: Xid,
    pub(crate) operation: ChangeOperation,
    /// The tuples of the row message; empty for a truncate.
    pub(crate) tuples: &'a [u8],
    /// The columns of the tuples, and their [`layout_hash`](super::layout_hash).
    pub(crate) columns: &'a [RelationColumn],
    pub(crate) layout: u64,
}

impl StreamedChange<'_> {
    /// Returns the indexes of these columns, if the change has them all.
    pub(super) fn positions(&self, names: &[String]) -> Option<Vec<usize>> {
        names
            .iter()
            .map(|name| self.columns.iter().position(|column| column.name == *name))
            .collect()
    }

    /// Returns the values of the `key` columns before and after the change, if it has them. They
    /// are the same for an insert or a delete.
    pub(super) fn keys(&self, key: &[String]) -> Option<[RowKey; 2]> {
        let key = self.positions(key)?;
        let images = RowImages::parse(self.tuples)?;
        let old = images.old_key(&key)?;
        let new = match self.operation {
            ChangeOperation::Update => images.new_key(&key)?,
            _ => old.clone(),
        };
        Some([old, new])
    }
}

struct Entry {
    table: TableOid,
    xid: Xid,
    operation: ChangeOperation,
    layout: u64,
    tuples: Box<[u8]>,
}

impl Entry {
    fn size(&self) -> usize {
        size_of::<Self>() + self.tuples.len()
    }
}

/// Selects, in stream order, the changes that have to be applied to the rows of a read.
///
/// If only a lower bound of what the read sees is known, these are all changes from the first one
/// that it may have missed. To apply a change that the rows already have is harmless only if the
/// later ones follow.
struct Replay<'a> {
    visibility: &'a Visibility,
    has_begun: bool,
}

impl<'a> Replay<'a> {
    fn new(visibility: &'a Visibility) -> Self {
        Self { visibility, has_begun: false }
    }

    /// Whether the next change, which belongs to `xid`, has to be applied. Call this for each
    /// change in stream order.
    fn includes(&mut self, xid: Xid) -> bool {
        let is_included =
            (self.has_begun && self.visibility.is_lower_bound()) || !self.visibility.sees(xid);
        self.has_begun |= is_included;
        is_included
    }
}

/// Changes of the tables of an attempt, in stream order.
#[derive(Default)]
pub(super) struct ChangeTail {
    entries: Vec<Entry>,
    bytes: usize,
}

impl ChangeTail {
    /// Appends a change, unless no read after `horizon` needs it. Returns `false` if the tail is
    /// now too large.
    pub(super) fn push(
        &mut self,
        change: &StreamedChange<'_>,
        horizon: Option<&Visibility>,
    ) -> bool {
        let StreamedChange { table, xid, operation, layout, tuples, .. } = *change;
        let has_begun = !self.entries.is_empty();
        if horizon.is_some_and(|visibility| !Replay { visibility, has_begun }.includes(xid)) {
            return true;
        }

        let entry = Entry { table, xid, operation, layout, tuples: tuples.into() };
        self.bytes += entry.size();
        self.entries.push(entry);
        self.bytes <= MAX_BYTES
    }

    /// Drops the changes that no read after `horizon` needs, and the changes of tables that are not
    /// in `tables`.
    pub(super) fn prune(&mut self, tables: &BTreeSet<TableOid>, horizon: Option<&Visibility>) {
        self.entries.retain(|entry| tables.contains(&entry.table));
        if let Some(mut replay) = horizon.map(Replay::new) {
            self.entries.retain(|entry| replay.includes(entry.xid));
        }
        self.bytes = self.entries.iter().map(Entry::size).sum();
    }

    /// The changes to a chunk's table that the chunk may not see, with their indexes.
    fn unseen(&self, chunk: &Chunk) -> impl Iterator<Item = (usize, &Entry)> {
        let mut replay = Replay::new(&chunk.visibility);
        let entries = self.entries.iter().enumerate();
        entries.filter(move |(_, entry)| entry.table == chunk.table() && replay.includes(entry.xid))
    }

    /// Returns which columns of `chunk` its unseen changes carry, or `None` if the columns of such
    /// a change do not match the chunk's.
    fn sent_columns(&self, chunk: &Chunk) -> Option<SentColumns> {
        let mut layouts = self.unseen(chunk).map(|(_, entry)| entry.layout);
        let Some(first) = layouts.next() else { return Some(SentColumns::All) };
        if layouts.any(|layout| layout != first) {
            return None;
        }
        SentColumns::of(&chunk.shape, first)
    }

    /// Prepares the changes for the rows of `chunk`. Returns `None` if one cannot be applied: a
    /// truncate, or a change with other columns or without its key.
    pub(super) fn patches(&self, chunk: &Chunk) -> Option<RowPatches> {
        let sent = self.sent_columns(chunk)?;
        let key = &chunk.identifying_columns()?[..];
        let mut patches = RowPatches { key: key.to_vec(), sent, ..RowPatches::default() };
        for (index, entry) in self.unseen(chunk) {
            if entry.operation == ChangeOperation::Truncate {
                return None;
            }
            let images = sent.parse(&entry.tuples)?;
            if !key.is_empty() {
                patches.reread.extend(key_to_reread(entry.operation, &images, key)?);
            }

            let mut keeps_key = false;
            if entry.operation != ChangeOperation::Insert {
                let old = images.old_key(key)?;
                keeps_key =
                    entry.operation == ChangeOperation::Update && images.new_key(key)? == old;
                patches.by_key.entry(old).or_default().push_back(keeps_key.then_some(index));
            }

            // The chunk may already have the row that this change brings, and must not deliver it
            // too.
            let brings_key =
                !keeps_key && entry.operation != ChangeOperation::Delete && !key.is_empty();
            if brings_key && chunk.visibility.is_lower_bound() {
                patches.by_key.entry(images.new_key(key)?).or_default().push_back(None);
            }
        }
        Some(patches)
    }

    /// Returns the rows that got their key from an insert or a key change, as they are after all
    /// changes. A row that lacks a TOAST value is left out, and its key is in
    /// [`RowPatches::reread`].
    pub(super) fn new_rows(
        &self,
        chunk: &Chunk,
        patches: &RowPatches,
    ) -> BTreeMap<RowKey, Vec<u8>> {
        let key = &chunk.key_columns();
        let mut rows = BTreeMap::<RowKey, Vec<u8>>::new();
        for (_, entry) in self.unseen(chunk) {
            let images = patches.sent.parse(&entry.tuples).unwrap_or_default();
            let Some(old) = images.old_key(key) else { continue };
            let before = rows.remove(&old);
            let Some(new) = images.new_key(key) else { continue };

            let after = if entry.operation == ChangeOperation::Update && new == old {
                before.and_then(|row| images.overwrite(&row))
            } else {
                (!images.is_missing_a_value()).then(|| images.new_tuple())
            };
            rows.extend(after.map(|row| (new, row)));
        }
        rows
    }

    /// Returns the keys before and after each change that `chunk` may not see.
    pub(super) fn keys(&self, chunk: &Chunk, patches: &RowPatches) -> BTreeSet<RowKey> {
        let key = &chunk.key_columns();
        let images = self.unseen(chunk).filter_map(|(_, entry)| patches.sent.parse(&entry.tuples));
        images.flat_map(|image| [image.old_key(key), image.new_key(key)]).flatten().collect()
    }
}

impl fmt::Debug for ChangeTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} changes", self.entries.len())
    }
}

/// Returns the key that a change introduces without all its values, if it does. The outer `None`
/// means that this cannot be determined.
pub(super) fn key_to_reread(
    operation: ChangeOperation,
    images: &RowImages<'_>,
    key: &[usize],
) -> Option<Option<RowKey>> {
    if !images.is_missing_a_value() {
        return Some(None);
    }
    let new = images.new_key(key)?;
    // A publication's row filter turns an update into an insert, which can be missing values too.
    let is_new = operation == ChangeOperation::Insert || images.old_key(key)? != new;
    Some(is_new.then_some(new))
}

/// The changes of a [`ChangeTail`], indexed by the key of the row that they modify.
#[derive(Debug, Default)]
pub(super) struct RowPatches {
    key: Vec<usize>,
    sent: SentColumns,
    /// For each key, in order: the index of an update in place, or `None` for a change that removes
    /// the row from the chunk.
    by_key: HashMap<RowKey, VecDeque<Option<usize>>>,
    /// The keys that these changes introduce without all their values.
    pub(super) reread: BTreeSet<RowKey>,
}

impl RowPatches {
    /// The indexes of the key columns.
    pub(super) fn key(&self) -> &[usize] {
        &self.key
    }

    /// Returns the tuple `row` as it is after the changes, or `None` if its key no longer exists.
    /// Each change is used once, because a table without a key can have identical rows.
    pub(super) fn apply<'a>(&mut self, row: &'a [u8], tail: &ChangeTail) -> Option<Cow<'a, [u8]>> {
        let mut row = Cow::Borrowed(row);
        if self.by_key.is_empty() {
            return Some(row);
        }
        let key = self.sent.parse_row(&row).and_then(|images| images.new_key(&self.key));
        let Some(changes) = key.and_then(|key| self.by_key.get_mut(&key)) else { return Some(row) };
        while let Some(change) = changes.pop_front() {
            let update = &tail.entries.get(change?)?.tuples;
            row = Cow::Owned(self.sent.overwrite(&row, update)?);
        }
        Some(row)
    }
}
