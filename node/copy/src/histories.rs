//! The commit histories of one group, in little memory, because a node may hold millions.

use std::collections::BTreeMap;

use super::{CommitHistory, TranslatedOffset};

/// How many entries the list grows by. Doubling it would waste a third of the memory.
const GROWTH: usize = 16;

/// Histories by the index of their partition. The default history takes no entry.
#[derive(Debug, Default)]
pub struct PartitionHistories {
    /// The histories that have only a written translation, sorted by index.
    written: Vec<Written>,
    others: BTreeMap<u32, CommitHistory>,
}

#[derive(Clone, Copy, Debug)]
struct Written {
    index: u32,
    is_exact: bool,
    is_of_other_task: bool,
    source_offset: i64,
    target_offset: i64,
}

impl Written {
    /// Returns the compact form of a history, or `None` unless it has only a written translation.
    fn new(index: u32, history: CommitHistory) -> Option<Self> {
        let CommitHistory { written, pending: None, superseded: None, is_of_other_task } = history
        else {
            return None;
        };
        let TranslatedOffset { source_offset, target_offset, is_exact } = written?;
        Some(Self { index, is_exact, is_of_other_task, source_offset, target_offset })
    }

    fn history(&self) -> CommitHistory {
        let Self { is_exact, is_of_other_task, source_offset, target_offset, .. } = *self;
        let written = Some(TranslatedOffset { source_offset, target_offset, is_exact });
        CommitHistory { written, is_of_other_task, ..CommitHistory::default() }
    }
}

impl PartitionHistories {
    /// Returns the number of partitions that have a history.
    #[must_use]
    pub fn count(&self) -> usize {
        self.written.len() + self.others.len()
    }

    /// Returns the history of a partition.
    #[must_use]
    pub fn get(&self, index: u32) -> CommitHistory {
        match self.position(index) {
            Ok(position) => self.written[position].history(),
            Err(_) => self.others.get(&index).copied().unwrap_or_default(),
        }
    }

    /// Returns all histories with their indexes, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (u32, CommitHistory)> {
        let others = self.others.iter().map(|(index, history)| (*index, *history));
        self.written.iter().map(|entry| (entry.index, entry.history())).chain(others)
    }

    /// Replaces the history of a partition.
    pub fn set(&mut self, index: u32, history: CommitHistory) {
        let written = Written::new(index, history);
        match (self.position(index), written) {
            (Ok(position), Some(written)) => self.written[position] = written,
            (Ok(position), None) => {
                self.written.remove(position);
            }
            (Err(position), Some(written)) => {
                if self.written.len() == self.written.capacity() {
                    self.written.reserve_exact(GROWTH);
                }
                self.written.insert(position, written);
            }
            (Err(_), None) => {}
        }
        if written.is_none() && history != CommitHistory::default() {
            self.others.insert(index, history);
        } else if self.others.remove(&index).is_some() && self.others.is_empty() {
            // Replace the map to free its memory, because an emptied `BTreeMap` keeps its root
            // node.
            self.others = BTreeMap::new();
        }
    }

    fn position(&self, index: u32) -> Result<usize, usize> {
        self.written.binary_search_by_key(&index, |entry| entry.index)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn history() -> impl Strategy<Value = CommitHistory> {
        let offset = || {
            prop::option::of((0..3_i64, 0..3_i64, any::<bool>()).prop_map(
                |(source_offset, target_offset, is_exact)| TranslatedOffset {
                    source_offset,
                    target_offset,
                    is_exact,
                },
            ))
        };
        (offset(), offset(), prop::option::weighted(0.2, 0..3_i64), any::<bool>()).prop_map(
            |(written, pending, superseded, is_of_other_task)| CommitHistory {
                written,
                pending,
                superseded,
                is_of_other_task,
            },
        )
    }

    proptest! {
        #[test]
        fn histories_equal_a_map(changes in prop::collection::vec((0..6_u32, history()), 0..40)) {
            let (mut histories, mut model) = (PartitionHistories::default(), BTreeMap::new());
            for (index, history) in changes {
                histories.set(index, history);
                model.insert(index, history);
                prop_assert_eq!(histories.get(index), history);
            }
            model.retain(|_, history| *history != CommitHistory::default());
            prop_assert_eq!(histories.count(), model.len());
            prop_assert_eq!(histories.iter().collect::<BTreeMap<_, _>>(), model);
        }
    }
}
