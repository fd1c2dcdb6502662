//! Parses the condition of `--wait` and `task wait --for`.

use std::fmt;
use std::str::FromStr;

use tidewire_shared::Phase;

/// The condition to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The phase that the command leads to.
    Auto,
    /// A specific phase.
    Phase(Phase),
    /// Everything committed at the source before the wait began is durable at the target, and no
    /// snapshot is pending.
    CaughtUp,
    /// No snapshot is pending. Only `task snapshot --wait` waits for this.
    SnapshotsDone,
    /// The task has taken its latest snapshot or repair request.
    RequestsApplied,
}

impl Goal {
    /// Resolves `Auto` to `phase`.
    pub(crate) fn or(self, phase: Phase) -> Self {
        if self == Self::Auto { Self::Phase(phase) } else { self }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Phase(phase) => phase.fmt(f),
            Self::CaughtUp => f.write_str("caught-up"),
            Self::RequestsApplied => f.write_str("up to date with its requests"),
            Self::SnapshotsDone => f.write_str("done with its snapshots"),
        }
    }
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let phase = Phase::ALL.into_iter().find(|phase| phase.as_str().eq_ignore_ascii_case(text));
        match (text, phase) {
            ("auto", _) => Ok(Self::Auto),
            ("caught-up" | "caughtUp", _) => Ok(Self::CaughtUp),
            (_, Some(phase)) => Ok(Self::Phase(phase)),
            (_, None) => {
                let names = Phase::ALL.map(Phase::as_str).join(", ");
                Err(format!("`{text}` is neither caught-up nor a phase ({names})"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_defaults_to_the_commands_phase() {
        let goal: Goal = "auto".parse().expect("a goal");
        assert_eq!(goal.or(Phase::Paused), Goal::Phase(Phase::Paused));
        assert_eq!(Goal::CaughtUp.or(Phase::Paused), Goal::CaughtUp);
    }
}
