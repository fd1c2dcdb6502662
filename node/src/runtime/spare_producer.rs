//! Passes a shard's transactional producer from one attempt to the next.
//!
//! A new producer fences all others, so it needs the coordinators to confirm the shard's ownership.
//! The existing producer needs no confirmation, which lets a shard reconnect to its source while
//! the coordinators have no quorum.

use std::sync::{Arc, Mutex, PoisonError};

use tidewire_kafka::{Settings, Transactional};
use tidewire_shared::documents::spec::DataPath;

/// A producer between two transactions, whose owner the coordinators have confirmed.
pub(super) struct Spare {
    pub(super) producer: Box<dyn Transactional>,
    pub(super) origin: Origin,
}

/// What a producer was created with.
pub(super) struct Origin {
    pub(super) settings: Settings,
    pub(super) path: DataPath,
}

/// A shared handle to the producer that a shard's last attempt has left, if any.
#[derive(Clone, Default)]
pub(crate) struct SpareProducer(Arc<Mutex<Option<Spare>>>);

impl SpareProducer {
    /// Keeps a producer that has no open transaction, unless its last transaction did not end
    /// cleanly.
    pub(super) fn put(&self, producer: Box<dyn Transactional>, origin: Origin) {
        if !producer.is_unusable() {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
                Some(Spare { producer, origin });
        }
    }

    pub(super) fn take(&self) -> Option<Spare> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
