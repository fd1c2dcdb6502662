//! Cheap signs that a topic may be wrong. A signal starts a comparison, and is no problem by
//! itself.

use std::collections::BTreeMap;
use std::time::Duration;

use tidewire_shared::MonotonicTime;

/// By how much the wait grows each time that a signal recurs.
const BACKOFF_FACTOR: u32 = 4;

/// A reason to compare a topic before its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ComparisonSignal {
    /// The topic has offsets that the task has not written.
    ForeignRecords,
    /// The topic has deleted records that its retention should have kept.
    DeletedRecords,
    /// The topic keeps its records for good, but lacks its first ones. They may have been deleted
    /// long ago.
    MissingStart,
    /// The source counts changes of a table that delivers none.
    UndeliveredChanges,
}

/// How long a signal that recurs is held back.
#[derive(Clone, Copy, Debug)]
pub struct SignalWaits {
    /// The wait after its first comparison.
    pub first: Duration,
    /// The longest wait. A signal that stays away for this long starts over.
    pub longest: Duration,
}

/// The signals of each table or topic `K`. Many have harmless causes that last, such as rollbacks,
/// so each recurrence waits longer.
#[derive(Debug)]
pub struct SignalQueue<K>(BTreeMap<(K, ComparisonSignal), Backoff>);

#[derive(Debug, Default)]
struct Backoff {
    is_raised: bool,
    taken_at: MonotonicTime,
    wait: Duration,
}

impl<K> Default for SignalQueue<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone> SignalQueue<K> {
    /// Queues a signal, unless it is queued already.
    pub fn raise(&mut self, subject: K, signal: ComparisonSignal) {
        self.0.entry((subject, signal)).or_default().is_raised = true;
    }

    /// Takes the signals that have waited long enough.
    pub fn take_due(
        &mut self,
        waits: SignalWaits,
        now: MonotonicTime,
    ) -> Vec<(K, ComparisonSignal)> {
        self.0.retain(|_, backoff| backoff.is_raised || now < backoff.taken_at + waits.longest);

        let mut due = Vec::new();
        for (key, backoff) in &mut self.0 {
            if backoff.is_raised && now >= backoff.taken_at + backoff.wait {
                let wait = (backoff.wait * BACKOFF_FACTOR).max(waits.first).min(waits.longest);
                *backoff = Backoff { is_raised: false, taken_at: now, wait };
                due.push(key.clone());
            }
        }
        due
    }

    /// Lets the next signals of `subject` pass at once, because the last one was right.
    pub fn reset(&mut self, subject: &K) {
        for (_, backoff) in self.0.iter_mut().filter(|((other, _), _)| other == subject) {
            backoff.wait = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: SignalWaits =
        SignalWaits { first: Duration::from_secs(1), longest: Duration::from_secs(50) };

    /// Raises a signal in each of `seconds`, and returns those in which it passes.
    fn passes(
        queue: &mut SignalQueue<u8>,
        signal: ComparisonSignal,
        seconds: std::ops::Range<u64>,
    ) -> Vec<u64> {
        let passed = seconds.filter(|second| {
            let now = MonotonicTime::default() + Duration::from_secs(*second);
            queue.take_due(WAITS, now);
            queue.raise(1, signal);
            queue.take_due(WAITS, now) == [(1, signal)]
        });
        passed.collect()
    }

    #[test]
    fn lasting_signal_backs_off_and_hides_no_other() {
        let mut queue = SignalQueue::default();
        let mut passed = Vec::new();
        for second in 0..130 {
            let now = MonotonicTime::default() + Duration::from_secs(second);
            queue.raise(1, ComparisonSignal::ForeignRecords);
            passed.extend(queue.take_due(WAITS, now).iter().map(|_| second));
        }
        assert_eq!(passed, [0, 1, 5, 21, 71, 121]);
        assert_eq!(passes(&mut queue, ComparisonSignal::DeletedRecords, 130..131), [130]);
    }

    #[test]
    fn signal_starts_over_after_a_long_absence() {
        let mut queue = SignalQueue::default();
        assert_eq!(passes(&mut queue, ComparisonSignal::ForeignRecords, 0..2), [0, 1]);
        assert_eq!(passes(&mut queue, ComparisonSignal::ForeignRecords, 60..62), [60, 61]);
    }
}
