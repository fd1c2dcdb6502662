//! Notices when the problems of a task become more harmful while an alert on them is firing. A
//! lasting minor problem would otherwise hide a later failure until the alert is repeated.

use std::cmp::Ordering;
use std::time::Duration;

use tidewire_shared::ProblemKind;

/// The most harmful problem that one firing alert has announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Escalation {
    announced: ProblemKind,
    /// How the task's most harmful problem compares with `announced`. `Less` is more harmful.
    change: Ordering,
    /// For how long `change` has had its value.
    change_age: Duration,
}

impl Escalation {
    pub(super) fn new(announced: ProblemKind) -> Self {
        Self { announced, change: Ordering::Equal, change_age: Duration::ZERO }
    }

    /// Records the task's most harmful problem. A less harmful one replaces the announced problem
    /// after `clear_after`.
    pub(super) fn observe(&mut self, worst: ProblemKind, elapsed: Duration, clear_after: Duration) {
        let change = worst.cmp(&self.announced);
        if change == self.change {
            self.change_age = self.change_age.saturating_add(elapsed);
        } else {
            self.change = change;
            self.change_age = Duration::ZERO;
        }

        if change.is_gt() && self.change_age >= clear_after {
            *self = Self::new(worst);
        }
    }

    /// Whether the task has had a more harmful problem than the announced one for `lasting`.
    pub(super) fn has_worsened(&self, lasting: Duration) -> bool {
        self.change.is_lt() && self.change_age >= lasting
    }
}
