//! Alert rules: the conditions that trigger notifications about a task, and the channels to notify.

use std::fmt;
use std::ops::RangeInclusive;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::documents::schema::{
    HealthValues, Phases, between, distinct, non_empty, zero_or_between,
};
use crate::documents::unit::{ByteSize, Period};
use crate::id::{AlertName, ChannelName};
use crate::status::health::Health;
use crate::status::phase::Phase;

/// One alert of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AlertRule {
    /// Name, unique within the task.
    pub name: AlertName,
    /// The conditions that fire the alert. All that are set must hold.
    pub when: When,
    /// Channels to notify.
    #[schemars(length(min = 1, max = AlertRule::MAX_CHANNELS), transform = distinct())]
    pub to: Vec<ChannelName>,
    /// Interval between notifications while the alert is firing. Zero notifies once.
    #[serde(default = "AlertRule::default_repeat")]
    #[schemars(transform = zero_or_between(AlertRule::REPEAT_BOUNDS))]
    pub repeat: Period,
}

impl AlertRule {
    /// Maximum number of alerts per task.
    pub const MAX_PER_TASK: usize = 20;
    /// Maximum number of channels per alert.
    pub const MAX_CHANNELS: usize = 10;
    /// Default for [`AlertRule::repeat`].
    pub const DEFAULT_REPEAT: Period = Period::from_mins(240);
    /// Inclusive bounds of a non-zero [`AlertRule::repeat`].
    pub const REPEAT_BOUNDS: RangeInclusive<Period> =
        Period::from_mins(5)..=Period::from_mins(7 * 1440);

    fn default_repeat() -> Period {
        Self::DEFAULT_REPEAT
    }
}

/// The conditions of an alert. All that are set must hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct When {
    /// The task is delayed by more than this.
    #[schemars(transform = between(When::DELAY_BOUNDS))]
    pub delay_above: Option<Period>,
    /// The task is in one of these phases. By default, any phase matches. `Failed` also matches
    /// while a missing privilege or a lock keeps a table out of the publication.
    #[serde(default, rename = "phase")]
    #[schemars(with = "Phases", transform = non_empty(), transform = distinct())]
    pub phases: Vec<Phase>,
    /// The task's health is one of these values. By default, any value matches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "HealthValues", transform = non_empty(), transform = distinct())]
    pub health: Vec<Health>,
    /// The task's slot retains more WAL than this. CDC tasks only.
    pub wal_above: Option<ByteSize>,
    /// A table has a warning that its topic may not match it. CDC tasks only.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub warning: bool,
    /// `task get` lists a problem, of any kind but `warning`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub problem: bool,
    /// How long the conditions must hold continuously.
    #[serde(default, rename = "for")]
    #[schemars(transform = between(Period(0)..=When::MAX_DURATION))]
    pub lasting: Period,
}

impl When {
    /// Inclusive bounds of [`When::delay_above`].
    pub const DELAY_BOUNDS: RangeInclusive<Period> = Period(100)..=Period::from_mins(7 * 1440);
    /// Maximum of [`When::lasting`].
    pub const MAX_DURATION: Period = Period::from_mins(1440);

    /// Whether no condition is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.delay_above.is_none()
            && self.phases.is_empty()
            && self.health.is_empty()
            && self.wal_above.is_none()
            && !self.warning
            && !self.problem
    }
}

/// Formats the conditions, for example `phase Failed or Retrying and delay above 30s for 1m`.
impl fmt::Display for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let phases: Vec<&str> = self.phases.iter().map(|phase| phase.as_str()).collect();
        let phases = (!phases.is_empty()).then(|| format!("phase {}", phases.join(" or ")));
        let health: Vec<&str> = self.health.iter().map(|health| health.as_str()).collect();
        let health = (!health.is_empty()).then(|| format!("health {}", health.join(" or ")));
        let delay = self.delay_above.map(|delay| format!("delay above {delay}"));
        let wal = self.wal_above.map(|bytes| format!("held WAL above {bytes}"));
        let warning = self.warning.then(|| "a table has a warning".to_owned());
        let problem = self.problem.then(|| "the task has a problem".to_owned());
        let parts: Vec<String> =
            [phases, health, delay, wal, warning, problem].into_iter().flatten().collect();
        f.write_str(&parts.join(" and "))?;
        if self.lasting.0 > 0 {
            write!(f, " for {}", self.lasting)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(name: &str) -> AlertRule {
        AlertRule {
            name: name.parse().expect("a name"),
            when: When {
                delay_above: Some(Period::from_secs(30)),
                phases: vec![Phase::Synchronizing, Phase::Retrying],
                health: Vec::new(),
                wal_above: None,
                warning: false,
                problem: false,
                lasting: Period::from_mins(1),
            },
            to: vec!["ops".parse().expect("a name")],
            repeat: AlertRule::DEFAULT_REPEAT,
        }
    }

    #[test]
    fn condition_displays_as_text() {
        let expected = "phase Synchronizing or Retrying and delay above 30s for 1m";
        assert_eq!(rule("late").when.to_string(), expected);
        let broken = When {
            delay_above: None,
            phases: vec![Phase::Failed],
            health: Vec::new(),
            wal_above: None,
            warning: false,
            problem: false,
            lasting: Period::default(),
        };
        assert_eq!(broken.to_string(), "phase Failed");
        let heavy = When { wal_above: Some(ByteSize(10 << 30)), ..broken };
        assert_eq!(heavy.to_string(), "phase Failed and held WAL above 10GiB");
        let health = vec![Health::Degraded, Health::Failed];
        let unhealthy = When { phases: Vec::new(), health, wal_above: None, ..heavy };
        assert_eq!(unhealthy.to_string(), "health degraded or failed");
    }
}
