//! The states in which a running copy task does not copy one of its topics.

use serde::{Deserialize, Serialize};

/// Why a topic is not being copied. Stored in the Raft log, so only append variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TopicHold {
    /// An operator has paused it. Its lag is still reported.
    Paused,
    /// It is drained and stopped, and its cutover has yet to translate the consumer group offsets.
    CuttingOver,
    /// Its clients have moved to the target. The task treats it as excluded.
    CutOver,
}

impl TopicHold {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Paused, Self::CuttingOver, Self::CutOver];

    /// Returns the name used in the API and in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
