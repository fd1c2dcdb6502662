//! Notes why the batch path cannot serve a task that librdkafka may be able to serve.

use std::fmt::Display;
use std::sync::{Arc, OnceLock};

use tidewire_shared::{Fault, FaultKind};

/// The first reason to use librdkafka that any client of a shard has found. Clones share the
/// reason.
#[derive(Clone, Debug, Default)]
pub struct LibrdkafkaFallback(Arc<OnceLock<Fault>>);

impl LibrdkafkaFallback {
    /// Returns the reason, which the client has also returned as its error.
    #[must_use]
    pub fn reason(&self) -> Option<&Fault> {
        self.0.get()
    }

    /// Records an error that librdkafka might avoid, and returns that error.
    pub(crate) fn note(&self, fault: Fault) -> Fault {
        self.0.get_or_init(|| fault.clone());
        fault
    }

    /// Records a feature that the batch path lacks as a reason to use librdkafka, and returns the
    /// error that describes the feature.
    pub(crate) fn unsupported(&self, object: impl Into<String>, message: impl Display) -> Fault {
        let message = format!("{message}, which the batch path does not support");
        self.note(
            Fault::new(FaultKind::Configuration, object, message)
                .remedy("set dataPath to auto or librdkafka"),
        )
    }
}
