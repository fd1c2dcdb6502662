//! Parses the condition of `--wait` and `task wait --for`.

use std::str::FromStr;

use tidewire_shared::{Phase, WaitCondition};

/// The condition to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitGoal {
    /// The phase that the command leads to.
    Auto,
    Given(WaitCondition),
}

impl WaitGoal {
    /// Resolves `Auto` to `phase`.
    pub(crate) fn or(self, phase: Phase) -> WaitCondition {
        match self {
            Self::Auto => WaitCondition::Phase(phase),
            Self::Given(condition) => condition,
        }
    }
}

impl FromStr for WaitGoal {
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
        let goal: WaitGoal = "auto".parse().expect("a goal");
        assert_eq!(goal.or(Phase::Paused), WaitCondition::Phase(Phase::Paused));
        assert_eq!(
            WaitGoal::Given(WaitCondition::CaughtUp).or(Phase::Paused),
            WaitCondition::CaughtUp
        );
    }
}
