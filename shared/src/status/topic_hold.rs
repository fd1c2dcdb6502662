//! The states in which a running copy task does not copy one of its topics.

use serde::{Deserialize, Serialize};

use crate::Remedy;

/// Why a topic is not being copied. Stored in the Raft log, so only append variants.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
)]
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

/// Returns the fix for records that a cut-over topic has only on the source. Copying continues at
/// the stored offsets, so repeating the fix repeats no record. The leader adds the commands that
/// follow, because they depend on the task's state.
#[must_use]
pub fn late_records_remedy(topic: &str) -> Remedy {
    let resume = format!("tidewire task resume <task> --topic {topic}");
    Remedy::from("stop any producer that still writes to the source")
        .then(Remedy::run("copy the records, and repeat the cutover", resume))
}
