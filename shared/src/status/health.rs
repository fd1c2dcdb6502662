//! Task health, which says whether a task delivers.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whether a task delivers all that it should.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
    strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Health {
    /// The task delivers, or is known to be idle.
    Healthy,
    /// The task should run, but a known obstacle holds back some or all of its data.
    Degraded,
    /// The task or its precheck has failed.
    Failed,
    /// The task is stopped or starting, or has no current report.
    Unknown,
}

impl Health {
    /// All values.
    pub const ALL: [Self; 4] = [Self::Healthy, Self::Degraded, Self::Failed, Self::Unknown];

    /// Returns the name used in documents, the API and metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A string is not the name of a [`Health`] value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not one of healthy, degraded, failed or unknown")]
pub struct InvalidHealth(String);

impl FromStr for Health {
    type Err = InvalidHealth;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = Self::ALL.into_iter().find(|health| health.as_str() == text);
        found.ok_or_else(|| InvalidHealth(text.to_owned()))
    }
}
