//! Sums the counters of a shard's successive owners.
//!
//! An owner counts from zero under each epoch and reports its running count. Keeping the highest
//! reading per epoch makes repeated and lost reports harmless.

use std::iter::Sum;

use serde::{Deserialize, Serialize};
use tidewire_shared::{Counters, Epoch};

/// Number of epochs that still accept readings. An owner's last reading can arrive after its
/// successor's first.
const OPEN_EPOCHS: usize = 2;

/// What a task or shard has done since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// What was committed to the target.
    pub counters: Counters,
    /// Errors after which a shard was retried.
    pub errors: u64,
    /// Takeovers from a process that had not released its shard.
    pub failovers: u64,
}

impl Totals {
    /// Returns how many records a copy has skipped or turned into dead letters.
    pub(crate) fn rejected_records(&self) -> u64 {
        self.counters.filtered.saturating_add(self.counters.dead_letters)
    }
}

impl Sum for Totals {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            counters: combine(sum.counters, part.counters, u64::saturating_add),
            errors: sum.errors.saturating_add(part.errors),
            failovers: sum.failovers.saturating_add(part.failovers),
        })
    }
}

/// An owner's running count under one epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterReading {
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The instance ID of the owner's process.
    pub instance: u64,
    /// What the owner has committed to the target.
    pub counters: Counters,
    /// Errors after which the owner retried the shard.
    pub errors: u64,
    /// Whether the owner has released the shard.
    pub released: bool,
}

impl CounterReading {
    fn totals(&self) -> Totals {
        Totals { counters: self.counters, errors: self.errors, failovers: 0 }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardTotals {
    /// All failovers, and the counts of the epochs before `open`.
    closed: Totals,
    /// The highest reading of each of the latest epochs, oldest first.
    open: Vec<CounterReading>,
}

impl ShardTotals {
    pub(super) fn totals(&self) -> Totals {
        self.open.iter().map(CounterReading::totals).chain([self.closed]).sum()
    }

    /// Merges a reading into its epoch, or opens that epoch and closes the oldest one. A new epoch
    /// counts as a failover if another process ran the previous epoch and did not release the
    /// shard.
    pub(super) fn record(&mut self, reading: CounterReading) {
        match self.open.binary_search_by_key(&reading.epoch, |open| open.epoch) {
            Ok(index) => {
                let stored = &mut self.open[index];
                if stored.instance == reading.instance {
                    stored.counters = combine(stored.counters, reading.counters, u64::max);
                    stored.errors = stored.errors.max(reading.errors);
                    stored.released |= reading.released;
                }
            }
            // Ignore a reading from before the open epochs, because `closed` may already include
            // it.
            Err(0) if self.open.len() == OPEN_EPOCHS => {}
            Err(index) => {
                let is_failover = self.open.last().is_some_and(|last| {
                    last.epoch < reading.epoch
                        && last.instance != reading.instance
                        && !last.released
                });
                self.closed.failovers += u64::from(is_failover);
                self.open.insert(index, reading);
                if self.open.len() > OPEN_EPOCHS {
                    self.closed = [self.closed, self.open.remove(0).totals()].into_iter().sum();
                }
            }
        }
    }
}

fn combine(a: Counters, b: Counters, with: fn(u64, u64) -> u64) -> Counters {
    Counters {
        records: with(a.records, b.records),
        bytes: with(a.bytes, b.bytes),
        insert: with(a.insert, b.insert),
        update: with(a.update, b.update),
        delete: with(a.delete, b.delete),
        truncate: with(a.truncate, b.truncate),
        transactions: with(a.transactions, b.transactions),
        filtered: with(a.filtered, b.filtered),
        dead_letters: with(a.dead_letters, b.dead_letters),
        restamped: with(a.restamped, b.restamped),
    }
}
