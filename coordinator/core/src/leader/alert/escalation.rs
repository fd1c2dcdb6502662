//! Notices when the problems of a task become more harmful while an alert on them is firing. A
//! lasting minor problem would otherwise hide a later failure until the alert is repeated.

use std::cmp::Ordering;

use tidewire_shared::ProblemKind;

/// The most harmful problem that one firing alert has announced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Escalation {
    announced: ProblemKind,
    /// How the task's most harmful problem compares with `announced`. `Less` is more harmful.
    change: Ordering,
    /// For how long `change` has had its value.
    change_ms: u64,
}

impl Escalation {
    pub(super) fn new(announced: ProblemKind) -> Self {
        Self { announced, change: Ordering::Equal, change_ms: 0 }
    }

    /// Records the task's most harmful problem. A less harmful one replaces the announced problem
    /// after `clear_ms`.
    pub(super) fn observe(&mut self, worst: ProblemKind, elapsed_ms: u64, clear_ms: u64) {
        let change = worst.cmp(&self.announced);
        if change == self.change {
            self.change_ms = self.change_ms.saturating_add(elapsed_ms);
        } else {
            self.change = change;
            self.change_ms = 0;
        }

        if change.is_gt() && self.change_ms >= clear_ms {
            *self = Self::new(worst);
        }
    }

    /// Whether the task has had a more harmful problem than the announced one for `lasting_ms`.
    pub(super) fn has_worsened(&self, lasting_ms: u64) -> bool {
        self.change.is_lt() && self.change_ms >= lasting_ms
    }
}
