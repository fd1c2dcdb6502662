//! What a client can wait for.

use std::str::FromStr;

use crate::{Desired, Fault, FaultKind, Phase, Remedy};

/// What to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// A specific phase.
    Phase(Phase),
    /// Everything committed at the source before the wait began is durable at the target, no
    /// snapshot is pending, and no selected table or topic is held back.
    CaughtUp,
    /// Like [`Self::CaughtUp`], but only for the tables that the task delivers. A slot release
    /// waits for this, and no request can name it.
    Drained,
    /// No snapshot of a published table is pending.
    SnapshotsDone,
    /// The task has applied its latest snapshot or repair request, although the work may not be
    /// finished.
    RequestsApplied,
}

impl WaitCondition {
    /// Returns the name in `WaitTaskRequest.condition`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Phase(phase) => phase.as_str(),
            Self::CaughtUp | Self::Drained => "caught-up",
            Self::SnapshotsDone => "snapshots-done",
            Self::RequestsApplied => "requests-applied",
        }
    }

    /// Whether only a running task can meet the condition.
    #[must_use]
    pub fn awaits_data(self) -> bool {
        !matches!(self, Self::Phase(_))
    }
}

impl FromStr for WaitCondition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = vec![Self::CaughtUp, Self::SnapshotsDone, Self::RequestsApplied];
        all.extend(Phase::ALL.map(Self::Phase));

        all.iter()
            .copied()
            .find(|variant| normalized(variant.as_str()) == normalized(text))
            .ok_or_else(|| {
                let names =
                    all.iter().map(|variant| variant.as_str()).collect::<Vec<_>>().join(", ");
                format!("`{text}` is not one of {names}")
            })
    }
}

/// Returns the name of a condition in lower case and without separators.
fn normalized(name: &str) -> String {
    name.replace(['-', '_', ' '], "").to_ascii_lowercase()
}

/// Explains why waiting for data cannot succeed, if the task has yet to be started or resumed.
#[must_use]
pub fn inactivity(task: &str, phase: Option<Phase>, desired: Option<Desired>) -> Option<Fault> {
    let phase = phase?;
    let (verb, participle) = match phase {
        Phase::NotStarted => ("start", "started"),
        Phase::Paused if desired == Some(Desired::Paused) => ("resume", "resumed"),
        _ => return None,
    };
    let message = format!("is {phase} and cannot catch up until it is {participle}");
    let remedy = Remedy::run(format!("{verb} the task"), format!("tidewire task {verb} {task}"));
    let fault = Fault::new(FaultKind::Configuration, format!("task {task}"), message);
    Some(fault.remedy(remedy.then("wait again")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_are_read_in_any_spelling() {
        for text in ["caught-up", "caughtUp", "CAUGHT_UP"] {
            assert_eq!(text.parse(), Ok(WaitCondition::CaughtUp));
        }
        assert_eq!("paused".parse(), Ok(WaitCondition::Phase(Phase::Paused)));
        assert!("done".parse::<WaitCondition>().unwrap_err().contains("snapshots-done"));
    }
}
