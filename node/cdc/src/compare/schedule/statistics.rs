//! Notices a table whose statistics count changes while the task delivers none.

/// The changes of one table at the last poll. The server's statistics and the task can each be one
/// poll behind the other.
#[derive(Clone, Copy, Debug)]
pub struct ChangeCounts {
    counted: u64,
    delivered: u64,
    /// The changes that the last poll found delivered, but not yet counted.
    uncounted: u64,
    /// The changes that the last poll found counted, but not yet delivered.
    undelivered: u64,
}

impl ChangeCounts {
    /// Starts from the totals that the server has `counted` and that the task has `delivered`.
    #[must_use]
    pub fn new(counted: u64, delivered: u64) -> Self {
        Self { counted, delivered, uncounted: 0, undelivered: 0 }
    }

    /// Notes the next totals. Returns whether earlier changes are still undelivered, and the task
    /// has delivered nothing since.
    pub fn observe(&mut self, counted: u64, delivered: u64) -> bool {
        let is_suspect = self.undelivered > 0 && delivered <= self.delivered;
        // Each side first catches up with what the other had at the last poll.
        let newly_counted = counted.saturating_sub(self.counted + self.uncounted);
        let newly_delivered = delivered.saturating_sub(self.delivered + self.undelivered);
        *self = Self {
            counted,
            delivered,
            uncounted: newly_delivered.saturating_sub(newly_counted),
            undelivered: newly_counted.saturating_sub(newly_delivered),
        };
        is_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicions<const POLLS: usize>(totals: [(u64, u64); POLLS]) -> [bool; POLLS] {
        let mut counts = ChangeCounts::new(100, 0);
        totals.map(|(counted, delivered)| counts.observe(counted, delivered))
    }

    #[test]
    fn only_changes_that_stay_undelivered_are_suspect() {
        assert_eq!(suspicions([(105, 0), (105, 0), (105, 0)]), [false, true, false]);
        assert_eq!(suspicions([(105, 5), (106, 5), (106, 5)]), [false, false, true]);
        assert_eq!(suspicions([(105, 0), (105, 5), (105, 5)]), [false; 3]);
        assert_eq!(suspicions([(100, 5), (105, 5), (105, 5)]), [false; 3]);
        assert_eq!(suspicions([(0, 0), (0, 0), (0, 0)]), [false; 3]);
    }

    #[test]
    fn late_delivery_does_not_hide_later_changes() {
        assert_eq!(suspicions([(105, 0), (110, 5), (110, 5)]), [false, false, true]);
        assert_eq!(
            suspicions([(105, 0), (105, 5), (110, 5), (110, 5)]),
            [false, false, false, true]
        );
        assert_eq!(suspicions([(105, 0), (110, 5), (110, 10), (110, 10)]), [false; 4]);
    }
}
