//! Decides when a fetch leaves out the idle partitions of a broker.
//!
//! A broker visits every partition of a session for each fetch. With thousands of idle partitions,
//! that takes longer than reading the records of the others.

use std::time::{Duration, Instant};

/// The fewest idle partitions that are worth leaving out.
const MIN_IDLE_PARTITIONS: usize = 100;
/// How long they are left out at a time, and so how long their new records may wait.
const MAX_DURATION: Duration = Duration::from_millis(200);

/// The partitions that a fetch of the whole session has not brought to their ends.
#[derive(Debug)]
pub(super) struct Backlog {
    slots: Vec<usize>,
    ends_at: Instant,
}

impl Backlog {
    /// Returns `None` if the session of `total` partitions should simply continue.
    pub(super) fn new(slots: Vec<usize>, total: usize, now: Instant) -> Option<Self> {
        (total >= slots.len() + MIN_IDLE_PARTITIONS)
            .then(|| Self { slots, ends_at: now + MAX_DURATION })
    }

    /// Returns the slots of the next fetch, or `None` once that must include all partitions. Each
    /// fetch starts with another slot, because the first ones can fill a response.
    pub(super) fn next_slots(
        &mut self,
        is_behind: impl Fn(usize) -> bool,
        now: Instant,
    ) -> Option<&[usize]> {
        self.slots.retain(|slot| is_behind(*slot));
        if self.slots.is_empty() || now >= self.ends_at {
            return None;
        }
        self.slots.rotate_left(1);
        Some(&self.slots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_take_turns_until_they_have_caught_up_or_the_others_are_due() {
        let now = Instant::now();
        assert!(Backlog::new(vec![3, 5, 8], MIN_IDLE_PARTITIONS, now).is_none());
        let mut backlog = Backlog::new(vec![3, 5, 8], 1_000, now).unwrap();
        assert_eq!(backlog.next_slots(|_| true, now), Some(&[5, 8, 3][..]));
        assert_eq!(backlog.next_slots(|slot| slot != 8, now), Some(&[3, 5][..]));
        assert_eq!(backlog.next_slots(|_| true, now + MAX_DURATION), None);
        assert_eq!(backlog.next_slots(|_| false, now), None);
    }
}
