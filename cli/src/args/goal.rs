//! Parses the condition of `--wait` and `task wait --for`.

use std::str::FromStr;

use tidewire_client::wait::Condition;
use tidewire_shared::Phase;

/// The condition to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The phase that the command leads to.
    Auto,
    Given(Condition),
}

impl Goal {
    /// Resolves `Auto` to `phase`.
    pub(crate) fn or(self, phase: Phase) -> Condition {
        match self {
            Self::Auto => Condition::Phase(phase),
            Self::Given(condition) => condition,
        }
    }
}

impl FromStr for Goal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Given) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_defaults_to_the_commands_phase() {
        let goal: Goal = "auto".parse().expect("a goal");
        assert_eq!(goal.or(Phase::Paused), Condition::Phase(Phase::Paused));
        assert_eq!(Goal::Given(Condition::CaughtUp).or(Phase::Paused), Condition::CaughtUp);
    }
}
