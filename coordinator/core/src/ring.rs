//! A bounded list that evicts its oldest entries.

use std::collections::VecDeque;
use std::sync::Arc;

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
