//! Notices a table whose statistics count changes while the task delivers none.

/// The changes of one table at the last poll. The server's statistics and the task can each be one
/// poll behind the other.
#[derive(Clone, Copy, Debug)]
pub struct ChangeCounts {
    counted: u64,
    delivered: u64,
    /// The changes that the last poll found delivered, but not yet counted.
    uncounted: u64,
    /// Whether the last poll found changes that were counted, but not yet delivered.
    has_undelivered: bool,
}

impl ChangeCounts {
    /// Starts from the totals that the server has `counted` and that the task has `delivered`.
    #[must_use]
    pub fn new(counted: u64, delivered: u64) -> Self {
        Self { counted, delivered, uncounted: 0, has_undelivered: false }
    }

    /// Notes the next totals. Returns whether earlier changes are still undelivered, and the task
    /// has delivered nothing since.
    pub fn observe(&mut self, counted: u64, delivered: u64) -> bool {
        let newly_counted = counted.saturating_sub(self.counted).saturating_sub(self.uncounted);
        let newly_delivered = delivered.saturating_sub(self.delivered);
        let is_suspect = self.has_undelivered && newly_delivered == 0;
        *self = Self {
            counted,
            delivered,
            uncounted: newly_delivered.saturating_sub(newly_counted),
            has_undelivered: newly_counted > newly_delivered,
        };
        is_suspect
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suspicions(totals: [(u64, u64); 3]) -> [bool; 3] {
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
}
