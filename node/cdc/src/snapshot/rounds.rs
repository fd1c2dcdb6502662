//! Follows the keys of a changelog that change during a round of its repair.
//!
//! The old row that a comparison has found is valid only until its key gets another record. If the
//! table's changes are withheld, one round corrects the keys that stay unchanged, and *lists* the
//! others. From then on only those are withheld, each until the next round has written it. A
//! restart withholds all again.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use tidewire_shared::{RowKey, TableOid};

use super::StreamedChange;
use crate::tables::changelog::{KeySet, WithheldKeys};
use crate::tables::table_state::{TableEvent, TableStates};
use crate::values::facts::record_key;

/// The memory for the keys of one table that change during a round.
const MAX_BYTES: usize = 32 << 20;
/// The memory that a key takes in a [`KeySet`], besides its text.
const KEY_OVERHEAD_BYTES: usize = 48;
pub(super) const TOO_MANY_KEYS: &str = "too many rows changed during its repair";

/// Tracks which keys of one table have changed or been written since its comparison began.
#[derive(Default)]
pub(super) struct RepairRound {
    pub(super) columns: Vec<String>,
    /// The keys that have changed, except listed ones.
    changed: KeySet,
    bytes: usize,
    listed: Option<Arc<KeySet>>,
    /// The listed keys that this round has written.
    released: KeySet,
}

/// What has happened to a key during a [`RepairRound`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The key has had no change, so the old row that the comparison has found is valid.
    Unchanged,
    /// The key has changed since the comparison began.
    Changed,
    /// The key's changes are withheld until this round writes it, so its row may have changed
    /// without a record.
    Listed,
    /// The key was listed, and this round has written it, so its changes are delivered again.
    Released,
}

impl RepairRound {
    pub(super) fn state(&self, key: &RowKey) -> KeyState {
        let key = key.0.join(&0);
        if self.released.contains(&*key) {
            KeyState::Released
        } else if self.listed.as_ref().is_some_and(|keys| keys.contains(&*key)) {
            KeyState::Listed
        } else if self.changed.contains(&*key) {
            KeyState::Changed
        } else {
            KeyState::Unchanged
        }
    }

    /// Whether the states of its keys are no longer known.
    pub(super) fn has_overflowed(&self) -> bool {
        self.bytes > MAX_BYTES
    }

    pub(super) fn listed_keys(&self) -> Option<WithheldKeys> {
        let keys = Arc::clone(self.listed.as_ref()?);
        Some(WithheldKeys { columns: self.columns.clone(), keys })
    }

    pub(super) fn release(&mut self, key: &RowKey) {
        self.released.insert(key.0.join(&0).into());
    }

    /// Takes note of a change to a key, and returns its earlier state.
    fn change(&mut self, key: &RowKey) -> KeyState {
        let state = self.state(key);
        if state == KeyState::Unchanged {
            self.bytes += KEY_OVERHEAD_BYTES + key.size();
            self.changed.insert(key.0.join(&0).into());
        }
        state
    }

    /// Returns the listed keys that this round has not written, or `None` if it has no list.
    fn unreleased(&self) -> Option<Arc<KeySet>> {
        let listed = self.listed.as_ref()?;
        Some(if self.released.is_empty() {
            Arc::clone(listed)
        } else {
            Arc::new(listed.difference(&self.released).cloned().collect())
        })
    }
}

impl fmt::Debug for RepairRound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} changed keys", self.changed.len())
    }
}

/// The running round of each table whose changelog is being repaired.
#[derive(Debug, Default)]
pub(crate) struct RepairRounds {
    rounds: BTreeMap<TableOid, RepairRound>,
}

impl RepairRounds {
    /// Returns the keys that the next round of each table must write.
    pub(crate) fn listed_keys(&self) -> BTreeMap<TableOid, WithheldKeys> {
        let rounds = self.rounds.iter();
        rounds.filter_map(|(table, round)| Some((*table, round.listed_keys()?))).collect()
    }

    pub(super) fn get_mut(&mut self, table: TableOid) -> Option<&mut RepairRound> {
        self.rounds.get_mut(&table)
    }

    pub(crate) fn discard(&mut self, table: TableOid) {
        self.rounds.remove(&table);
    }

    /// Begins a round for a table that has a changelog and a key. The round takes over the keys
    /// that are still listed, unless the key columns have changed.
    pub(crate) fn begin(&mut self, states: &TableStates, table: TableOid) {
        let before = self.rounds.remove(&table).unwrap_or_default();
        let entry = states.catalog.get(&table).filter(|entry| entry.changelog.is_some());
        let Some(key) = entry.and_then(|entry| record_key(&entry.keys)) else { return };

        let columns = key.columns.clone();
        let listed = if before.columns == columns { before.unreleased() } else { None };
        self.rounds.insert(table, RepairRound { columns, listed, ..RepairRound::default() });
    }

    /// Ends a round that has written all its differences. If the table's changes are withheld, the
    /// next round gets the keys that are still listed or, after the first round, those that have
    /// changed. Without such keys, the changelog is complete.
    pub(crate) fn end(&mut self, states: &mut TableStates, table: TableOid) {
        let Some(round) = self.rounds.remove(&table) else { return };
        let listed = round.unreleased().unwrap_or_else(|| Arc::new(round.changed));
        if states.is_withheld(table) && !listed.is_empty() {
            let next = RepairRound {
                columns: round.columns,
                listed: Some(listed),
                ..RepairRound::default()
            };
            self.rounds.insert(table, next);
        } else {
            states.apply(table, TableEvent::ChangelogCompleted);
        }
    }

    /// Takes note of a change, and returns whether its old and its new key are withheld.
    pub(crate) fn withheld_keys(
        &mut self,
        states: &mut TableStates,
        change: &StreamedChange<'_>,
    ) -> [bool; 2] {
        let table = change.table;
        let is_withheld = states.is_withheld(table);
        let Some(round) = self.rounds.get_mut(&table).filter(|round| !round.has_overflowed())
        else {
            return [is_withheld; 2];
        };
        let Some(keys) = change.keys(&round.columns) else {
            self.rounds.remove(&table);
            return [is_withheld; 2];
        };

        let key_states = keys.map(|key| round.change(&key));
        if round.has_overflowed() {
            let columns = std::mem::take(&mut round.columns);
            *round = RepairRound { columns, bytes: round.bytes, ..RepairRound::default() };
            states.apply(table, TableEvent::WithholdingAbandoned(TOO_MANY_KEYS));
            return [false; 2];
        }
        match round.listed {
            Some(_) => key_states.map(|state| state == KeyState::Listed),
            None => [is_withheld; 2],
        }
    }
}
