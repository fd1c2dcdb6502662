//! Remembers where in the stream each key last occurred, until the stream before that has been
//! released.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// The capacity that is kept once all entries have expired.
const RETAINED_ENTRIES: usize = 1 << 10;

#[derive(Debug, Default)]
pub(super) struct RecentWrites<K> {
    offsets: HashMap<K, u64>,
    /// Every occurrence, oldest first.
    order: VecDeque<(K, u64)>,
}

impl<K: Copy + Eq + Hash> RecentWrites<K> {
    pub(super) fn len(&self) -> usize {
        self.order.len()
    }

    pub(super) fn insert(&mut self, key: K, offset: u64) {
        self.offsets.insert(key, offset);
        self.order.push_back((key, offset));
    }

    pub(super) fn occurs_after(&self, key: K, offset: u64) -> bool {
        self.offsets.get(&key).is_some_and(|last| *last > offset)
    }

    pub(super) fn expire(&mut self, before: u64) {
        while let Some((key, offset)) = self.order.pop_front_if(|(_, offset)| *offset < before) {
            if !self.occurs_after(key, offset) {
                self.offsets.remove(&key);
            }
        }
        if self.order.is_empty() {
            self.offsets.shrink_to(RETAINED_ENTRIES);
            self.order.shrink_to(RETAINED_ENTRIES);
        }
    }
}
