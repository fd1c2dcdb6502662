//! Retains the streamed changes that a chunk may not have seen, and applies them to its rows.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use tidewire_shared::{RowKey, TableOid, Xid};

use super::Chunk;
use super::tuple::RowImages;
use crate::cdc::change::Operation;
use crate::cdc::pgoutput::RelationMessage;
use crate::cdc::relation::RelationColumn;
use crate::cdc::visibility::Visibility;

/// The size at which the tail is given up, together with the chunks that need it.
const MAX_BYTES: usize = 16 << 20;

/// Identifies the names and types of a table's published columns within one process.
pub(crate) fn layout_hash(message: &RelationMessage<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.columns.iter().for_each(|column| (column.name, column.type_oid).hash(&mut hasher));
    hasher.finish()
}

/// A change as the server sent it, before the task's filters.
#[derive(Clone, Copy)]
pub(crate) struct StreamedChange<'a> {
    pub(crate) table: TableOid,
    pub(crate) xid: Xid,
    pub(crate) operation: Operation,
    /// The tuples of the row message; empty for a truncate.
    pub(crate) tuples: &'a [u8],
    /// The columns of the tuples, and their [`layout_hash`].
    pub(crate) columns: &'a [RelationColumn],
    pub(crate) layout: u64,
}

impl StreamedChange<'_> {
    /// Returns the indexes of these columns, if the change has them all.
    pub(super) fn positions(&self, names: &[String]) -> Option<Vec<usize>> {
        let position = |name: &String| self.columns.iter().position(|it| it.name == *name);
        names.iter().map(position).collect()
    }

    /// Returns the values of the `key` columns before and after the change, if it has them. They are the
    /// same for an insert or a delete.
    pub(super) fn keys(&self, key: &[String]) -> Option<[RowKey; 2]> {
        let key = self.positions(key)?;
        let images = RowImages::parse(self.tuples)?;
        let old = images.old_key(&key)?;
        let new = match self.operation {
            Operation::Update => images.new_key(&key)?,
            _ => old.clone(),
        };
        Some([old, new])
    }
}

struct Entry {
    table: TableOid,
    xid: Xid,
    operation: Operation,
    layout: u64,
    tuples: Box<[u8]>,
}

impl Entry {
    fn size(&self) -> usize {
        size_of::<Self>() + self.tuples.len()
    }
}

/// Changes of the tables of an attempt, in stream order.
#[derive(Default)]
pub(super) struct Tail {
    entries: Vec<Entry>,
    bytes: usize,
}

impl Tail {
    /// Appends a change. Returns `false` if the tail is now too large.
    pub(super) fn push(&mut self, change: &StreamedChange<'_>) -> bool {
        let StreamedChange { table, xid, operation, layout, tuples, .. } = *change;
        let entry = Entry { table, xid, operation, layout, tuples: tuples.into() };
        self.bytes += entry.size();
        self.entries.push(entry);
        self.bytes <= MAX_BYTES
    }

    /// Drops the changes that `horizon` sees, and those of other tables than these.
    pub(super) fn prune(&mut self, tables: &BTreeSet<TableOid>, horizon: Option<&Visibility>) {
        let is_seen = |xid| horizon.is_some_and(|it| it.sees(xid));
        self.entries.retain(|entry| tables.contains(&entry.table) && !is_seen(entry.xid));
        self.bytes = self.entries.iter().map(Entry::size).sum();
    }

    /// The changes to a chunk's table that the chunk does not see, with their indexes.
    fn unseen(&self, chunk: &Chunk) -> impl Iterator<Item = (usize, &Entry)> {
        let entries = self.entries.iter().enumerate();
        entries.filter(|(_, it)| it.table == chunk.table() && !chunk.visibility.sees(it.xid))
    }

    /// Prepares the changes for the rows of `chunk`. Returns `None` if one cannot be applied: a truncate,
    /// or a change with other columns or without its key.
    pub(super) fn patches(&self, chunk: &Chunk) -> Option<Patches> {
        let layout = layout_hash(&chunk.shape.message());
        let key = &chunk.identifying_columns()?[..];
        let mut patches = Patches { key: key.to_vec(), ..Patches::default() };
        for (index, entry) in self.unseen(chunk) {
            if entry.operation == Operation::Truncate || entry.layout != layout {
                return None;
            }
            let images = RowImages::parse(&entry.tuples)?;
            if !key.is_empty() {
                patches.reread.extend(key_to_reread(entry.operation, &images, key)?);
            }
            if entry.operation != Operation::Insert {
                let old = images.old_key(key)?;
                let stays = entry.operation == Operation::Update && images.new_key(key)? == old;
                patches.by_key.entry(old).or_default().push_back(stays.then_some(index));
            }
        }
        Some(patches)
    }

    /// Returns the rows that got their key from an insert or a key change, as they are after all changes.
    /// One that lacks a TOAST value is left out, and is in [`Patches::reread`].
    pub(super) fn new_rows(&self, chunk: &Chunk) -> BTreeMap<RowKey, Vec<u8>> {
        let key = &chunk.key_columns();
        let mut rows = BTreeMap::<RowKey, Vec<u8>>::new();
        for (_, entry) in self.unseen(chunk) {
            let images = RowImages::parse(&entry.tuples).unwrap_or_default();
            let Some(old) = images.old_key(key) else { continue };
            let before = rows.remove(&old);
            let Some(new) = images.new_key(key) else { continue };

            let after = if entry.operation == Operation::Update && new == old {
                before.and_then(|row| images.overwrite(&row))
            } else {
                (!images.is_missing_a_value()).then(|| images.new_tuple())
            };
            rows.extend(after.map(|row| (new, row)));
        }
        rows
    }

    /// Returns the keys before and after each change that `chunk` does not see.
    pub(super) fn keys(&self, chunk: &Chunk) -> BTreeSet<RowKey> {
        let key = &chunk.key_columns();
        let images = self.unseen(chunk).filter_map(|(_, entry)| RowImages::parse(&entry.tuples));
        images.flat_map(|it| [it.old_key(key), it.new_key(key)]).flatten().collect()
    }
}

impl fmt::Debug for Tail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} changes", self.entries.len())
    }
}

/// Returns the key that a change introduces without all its values, if it does. The outer `None`
/// means that this cannot be determined.
pub(super) fn key_to_reread(
    operation: Operation,
    images: &RowImages<'_>,
    key: &[usize],
) -> Option<Option<RowKey>> {
    if !images.is_missing_a_value() {
        return Some(None);
    }
    let new = images.new_key(key)?;
    // A publication's row filter turns an update into an insert, which can be missing values too.
    let is_new = operation == Operation::Insert || images.old_key(key)? != new;
    Some(is_new.then_some(new))
}

/// The changes of a [`Tail`], indexed by the key of the row that they modify.
#[derive(Debug, Default)]
pub(super) struct Patches {
    key: Vec<usize>,
    /// For each key, in order: the index of an update in place, or `None` for a delete or key change.
    by_key: HashMap<RowKey, VecDeque<Option<usize>>>,
    /// The keys that these changes introduce without all their values.
    pub(super) reread: BTreeSet<RowKey>,
}

impl Patches {
    /// The indexes of the key columns.
    pub(super) fn key(&self) -> &[usize] {
        &self.key
    }

    /// Returns the tuple `row` as it is after the changes, or `None` if its key no longer exists.
    /// Each change is used once, because a table without a key can have identical rows.
    pub(super) fn apply<'a>(&mut self, row: &'a [u8], tail: &Tail) -> Option<Cow<'a, [u8]>> {
        let mut row = Cow::Borrowed(row);
        if self.by_key.is_empty() {
            return Some(row);
        }
        let key = RowImages::parse(&row).and_then(|images| images.new_key(&self.key));
        let Some(changes) = key.and_then(|key| self.by_key.get_mut(&key)) else { return Some(row) };
        while let Some(change) = changes.pop_front() {
            let update = RowImages::parse(&tail.entries.get(change?)?.tuples)?;
            row = Cow::Owned(update.overwrite(&row)?);
        }
        Some(row)
    }
}
