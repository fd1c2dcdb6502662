//! Completes the remedy of a failed task, for the API and for alerts.
//!
//! A node's remedy says how to fix the cause, but not to resume the task, because the node reports
//! the same errors while it is still retrying.

use tidewire_shared::{Fault, FaultKind, Remedy};

use super::Task;

impl Task {
    /// Returns a failed task's error. If the task has to be resumed once the cause is fixed, the
    /// remedy includes that step.
    #[must_use]
    pub fn explained_fault(&self) -> Option<Fault> {
        let fault = self.fault()?;
        let command = format!("tidewire task resume {}", self.name());
        let remedy = if self.is_rewound() {
            Remedy::run("resume the task, which was rewound after this error", command)
                .then(fault.remedy.after_resume())
        } else if fault.kind == FaultKind::TargetHistory {
            // Do not suggest a resume, because a task cannot resume without its positions.
            fault.remedy.clone()
        } else if fault.remedy.ends_with_recovery() {
            fault.remedy.clone()
        } else {
            fault.remedy.clone().then(Remedy::run("resume the task", command))
        };
        Some(fault.clone().remedy(remedy))
    }
}
