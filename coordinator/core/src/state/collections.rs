//! Collections whose clones share their entries: a bounded list and an ordered map.

use std::collections::VecDeque;
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

/// Entries in insertion order. The caller passes the capacity to each `push`.
///
/// Clones share their entries until one changes, because the state is cloned for each log batch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ring<T>(Arc<VecDeque<T>>);

impl<T> Default for Ring<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> FromIterator<T> for Ring<T> {
    fn from_iter<I: IntoIterator<Item = T>>(entries: I) -> Self {
        Self(Arc::new(entries.into_iter().collect()))
    }
}

impl<T: Clone> Ring<T> {
    pub(crate) fn push(&mut self, entry: T, capacity: usize) {
        let entries = Arc::make_mut(&mut self.0);
        entries.push_back(entry);
        while entries.len() > capacity {
            entries.pop_front();
        }
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut T> {
        Arc::make_mut(&mut self.0).iter_mut()
    }

    pub(crate) fn last_mut(&mut self) -> Option<&mut T> {
        Arc::make_mut(&mut self.0).back_mut()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// An ordered map whose clones share unchanged entries. It is serialized like a `BTreeMap`.
///
/// The state is cloned for each batch of log entries, so that must not cost time per task.
pub(crate) type SharedMap<K, V> = RedBlackTreeMapSync<K, V>;
