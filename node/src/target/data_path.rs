//! Chooses between the batch path and librdkafka for a shard.
//!
//! With `dataPath: auto`, each owner begins on the batch path. If a client of the batch path meets
//! a setting, a broker or a record format that the path does not support, the shard restarts on
//! librdkafka. Both paths write the same position records.

use tidewire_kafka_batch::LibrdkafkaFallback;
use tidewire_shared::documents::spec::{DataPath, Delivery};
use tidewire_shared::{Fault, TaskSpec};

/// The data path of one attempt to run a shard.
#[derive(Clone, Debug)]
pub(crate) enum PathChoice {
    Batch(LibrdkafkaFallback),
    Librdkafka,
}

impl PathChoice {
    pub(crate) fn first(spec: &TaskSpec) -> Self {
        match (spec.delivery(), spec.data_path()) {
            (Delivery::ExactlyOnce, DataPath::Auto | DataPath::Batch) => {
                Self::Batch(LibrdkafkaFallback::default())
            }
            (Delivery::AtLeastOnce, _) | (_, DataPath::Librdkafka) => Self::Librdkafka,
        }
    }

    /// Switches to librdkafka if the last attempt met something that the batch path does not
    /// support, and the task has `dataPath: auto`. Returns the reason for the switch.
    pub(crate) fn fall_back(&mut self, spec: &TaskSpec) -> Option<Fault> {
        let Self::Batch(fallback) = self else { return None };
        if spec.data_path() != DataPath::Auto {
            return None;
        }
        let reason = fallback.reason()?.clone();
        *self = Self::Librdkafka;
        Some(reason)
    }

    pub(crate) fn kind(&self) -> DataPath {
        match self {
            Self::Batch(_) => DataPath::Batch,
            Self::Librdkafka => DataPath::Librdkafka,
        }
    }
}
