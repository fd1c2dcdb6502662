//! Passes a shard's transactional producer from one attempt to the next.
//!
//! A new producer fences all others, so it needs the coordinators to confirm the shard's ownership.
//! The existing producer needs no confirmation, which lets a shard reconnect to its source while
//! the coordinators have no quorum.

use std::sync::{Arc, Mutex, PoisonError};

use tidewire_kafka::{KafkaSettings, TransactionalClient};
use tidewire_shared::documents::spec::DataPath;

/// A producer between two transactions, whose owner the coordinators have confirmed.
pub(crate) struct IdleProducer {
    pub(crate) producer: Box<dyn TransactionalClient>,
    pub(crate) origin: ProducerOrigin,
}

/// What a producer was created with.
pub(crate) struct ProducerOrigin {
    pub(crate) settings: KafkaSettings,
    pub(crate) path: DataPath,
}

/// A shared handle to the producer that a shard's last attempt has left, if any.
#[derive(Clone, Default)]
pub(crate) struct SpareProducer(Arc<Mutex<Option<IdleProducer>>>);

impl SpareProducer {
    /// Keeps a producer that has no open transaction, unless its last transaction did not end
    /// cleanly.
    pub(crate) fn put(&self, producer: Box<dyn TransactionalClient>, origin: ProducerOrigin) {
        if !producer.is_unusable() {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(IdleProducer { producer, origin });
        }
    }

    pub(crate) fn take(&self) -> Option<IdleProducer> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
