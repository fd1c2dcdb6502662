//! Keeps a repair from deleting a key that another table of the topic has written since its
//! comparison.

use std::collections::{BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tidewire_shared::TableOid;

use crate::stream::batch::ChangeBatch;
use crate::values::change::{ChangeOperation, ColumnValue};

/// The maximum number of keys to track. Beyond this limit, no delete is known to be safe.
const MAX_KEYS: usize = 1 << 20;

/// The keys that the tables of one topic have written. By default, any key may be among them.
#[derive(Debug, Default)]
pub struct NeighbourKeys {
    tables: BTreeSet<TableOid>,
    /// The hash of each key, with its table unless several have written it. `None` if unknown.
    keys: Option<HashMap<u64, Option<TableOid>>>,
}

impl NeighbourKeys {
    /// Begins to track the keys that are written by `tables`, which share a topic.
    #[must_use]
    pub fn of(mut tables: BTreeSet<TableOid>) -> Self {
        // A topic with one table needs no tracking, because no other table writes its keys.
        if tables.len() == 1 {
            tables.clear();
        }
        Self { tables, keys: Some(HashMap::new()) }
    }

    /// Records the key of the batch's last change, which must be a streamed change of `table`.
    #[inline]
    pub(crate) fn note(&mut self, table: TableOid, batch: &ChangeBatch) {
        if !self.tables.contains(&table) {
            return;
        }
        if let Some((keys, (_, key))) = self.keys.as_mut().zip(last_key(batch)) {
            keys.entry(key)
                .and_modify(|owner| {
                    if *owner != Some(table) {
                        *owner = None;
                    }
                })
                .or_insert(Some(table));
        }
        if self.keys.as_ref().is_some_and(|keys| keys.len() > MAX_KEYS) {
            *self = Self::default();
        }
    }

    /// Whether no other table has touched the key of the batch's last change.
    pub(crate) fn is_own(&self, batch: &ChangeBatch) -> bool {
        if self.tables.is_empty() {
            return self.keys.is_some();
        }
        self.keys.as_ref().zip(last_key(batch)).is_some_and(|(keys, (table, key))| {
            keys.get(&key).is_none_or(|writer| *writer == Some(table))
        })
    }
}

/// Returns the table of the batch's last change, and a hash of the names and values of its key.
fn last_key(batch: &ChangeBatch) -> Option<(TableOid, u64)> {
    let change = batch.changes.last()?;
    let relation = batch.relation(change)?;
    let mut hasher = DefaultHasher::new();
    let image = match change.operation {
        ChangeOperation::Delete => batch.old_image(change),
        _ => batch.new_image(change),
    };
    for at in &relation.key {
        let ColumnValue::Text(text) = image.value(*at) else { return None };
        (&relation.columns[*at].out_name, text).hash(&mut hasher);
    }
    Some((relation.oid, hasher.finish()))
}
