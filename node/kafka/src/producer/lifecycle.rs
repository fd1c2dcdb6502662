//! The checks that a transactional producer is called in the right phase and with its own topics.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use tidewire_shared::{Fault, FaultKind};

/// The state of a transactional producer, which determines the valid calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerPhase {
    /// Before InitProducerId.
    Created,
    /// Between transactions.
    Ready,
    /// A transaction is open.
    InTransaction,
    /// The producer must be dropped.
    Unusable,
}

/// Identifies a registered topic. It is valid only for the producer that registered the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TopicHandle {
    producer: u64,
    index: usize,
}

/// The identity and phase of one transactional producer.
#[derive(Debug)]
pub struct ProducerLifecycle {
    /// The producer's number, which is unique in the process. Successive producers share a
    /// transactional ID.
    serial: u64,
    /// The name of the producer in errors.
    pub object: String,
    /// The current phase.
    pub phase: ProducerPhase,
}

impl ProducerLifecycle {
    /// Starts in [`ProducerPhase::Created`].
    #[must_use]
    pub fn new(transactional_id: &str) -> Self {
        static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);
        let serial = NEXT_SERIAL.fetch_add(1, Ordering::Relaxed);
        Self {
            serial,
            object: format!("producer {transactional_id}"),
            phase: ProducerPhase::Created,
        }
    }

    /// Checks the phase.
    ///
    /// # Errors
    /// `Internal` in any other phase.
    pub fn expect(&self, phase: ProducerPhase) -> Result<(), Fault> {
        if self.phase == phase {
            return Ok(());
        }
        Err(self.misuse(match self.phase {
            ProducerPhase::Created => "is not initialised",
            ProducerPhase::Ready => "has no open transaction",
            ProducerPhase::InTransaction => "already has an open transaction",
            ProducerPhase::Unusable => {
                "cannot be reused: its last transaction was aborted or did not end cleanly"
            }
        }))
    }

    /// Returns the handle of the producer's topic with this index.
    #[must_use]
    pub fn handle(&self, index: usize) -> TopicHandle {
        TopicHandle { producer: self.serial, index }
    }

    /// Returns the index of a topic that is about to be written to.
    ///
    /// # Errors
    /// `Internal` outside a transaction, or for another producer's handle.
    pub fn writable_topic(&self, handle: TopicHandle) -> Result<usize, Fault> {
        self.expect(ProducerPhase::InTransaction)?;
        if handle.producer != self.serial {
            return Err(self.misuse("was given the topic of another producer"));
        }
        Ok(handle.index)
    }

    /// Returns the error for a call that correct code does not make.
    pub fn misuse(&self, message: impl Display) -> Fault {
        Fault::new(FaultKind::Internal, &self.object, message)
    }
}
