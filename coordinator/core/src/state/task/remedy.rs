//! Completes the remedy of a failed task, for the API and for alerts.
//!
//! A node describes only the repair, because it reports the same errors while it is still retrying.

use tidewire_shared::fault::AFTER_RESUME;
use tidewire_shared::{Fault, FaultKind};

use super::Task;

impl Task {
    /// Returns a failed task's error, with the step that follows the repair.
    #[must_use]
    pub fn explained_fault(&self) -> Option<Fault> {
        let fault = self.fault()?;
        let resume = format!("`tidewire task resume {}`", self.name());
        let repair_len = fault.remedy.find(AFTER_RESUME).unwrap_or(fault.remedy.len());
        let (repair, later) = fault.remedy.split_at(repair_len);
        let remedy = match repair {
            _ if self.is_rewound() => {
                format!("the task was rewound after this error; run {resume}")
            }
            // A task cannot resume without its positions.
            repair if fault.kind == FaultKind::TargetHistory => repair.to_owned(),
            "" => resume,
            repair => format!("{}; then {resume}", repair.trim_end_matches(';')),
        };
        Some(fault.clone().remedy(remedy + later))
    }
}
