//! Parses YAML or JSON task documents into a [`TaskSpec`].
//!
//! [`node`] builds a tree with line and column numbers, [`cursor`] navigates it by key, and each
//! document section has its own module. Invalid keys, values, units and combinations are reported
//! with their location, path and the nearest valid name. Planned features are reported as not yet
//! supported.

mod alerts;
mod channel;
mod connection;
mod cursor;
mod error;
mod explain;
mod format;
mod kafka_task;
mod node;
mod objects;
mod postgres_task;
mod secret;
mod source;
mod table_name;
mod target;

#[cfg(test)]
mod tests;

use tidewire_shared::TaskSpec;

pub use channel::{ChannelDocument, ExplainedChannel};
pub use connection::{ConnectionDocument, ExplainedConnection};
use cursor::Cursor;
pub use error::DocumentError;
pub use explain::Explained;

/// A parsed and validated task document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The parsed task.
    pub spec: TaskSpec,
    /// Warnings for the user, one line each.
    pub warnings: Vec<String>,
}

impl Document {
    /// Parses YAML or JSON text.
    ///
    /// # Errors
    /// The first problem found, with its line, column and path.
    pub fn parse(text: &str) -> Result<Self, DocumentError> {
        let node = node::read(text)?;
        let top = Cursor::root(&node);
        let kind = kind(&top)?;
        let mut warnings = Vec::new();
        let spec = match kind {
            Kind::PostgresToKafka => postgres_task::task(&top, &mut warnings)?.into(),
            Kind::KafkaToKafka => kafka_task::task(&top, &mut warnings)?.into(),
        };
        Ok(Self { spec, warnings })
    }
}

#[derive(Clone, Copy)]
enum Kind {
    PostgresToKafka,
    KafkaToKafka,
}

/// `apiVersion` and `kind` decide which keys are known, so they are read first.
fn kind(top: &Cursor<'_>) -> Result<Kind, DocumentError> {
    let heading = top.unchecked_keys()?;
    heading.require("apiVersion")?.keyword(&[("tidewire/v1", ())])?;
    let kind = heading.require("kind")?;
    if matches!(kind.as_text(), Some("postgres_connection" | "kafka_connection")) {
        return kind.error("is a connection, not a task", "use `tidewire connection apply`");
    }
    if matches!(kind.as_text(), Some("webhook_channel" | "mail_channel")) {
        return kind.error("is a channel, not a task", "use `tidewire alert apply`");
    }
    kind.keyword(&[
        ("postgres_to_kafka", Kind::PostgresToKafka),
        ("kafka_to_kafka", Kind::KafkaToKafka),
    ])
}
