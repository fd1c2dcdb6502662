//! Errors from encoding changes as Kafka records.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn};

use super::SchemaRequest;

/// A change that cannot be encoded. The error never contains row values, only a hash of the key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EncodeError {
    /// The table. `None` for a heartbeat or a transaction record, or if the table is unknown.
    pub table: Option<TableName>,
    /// `final_lsn` of the transaction.
    pub lsn: Lsn,
    /// The change's position in the transaction.
    pub sequence: u64,
    /// Java's `String.hashCode` of the key values that are known, joined by U+001F.
    pub key_hash: i32,
    /// The error message, without the object.
    pub message: String,
    /// How to fix the error.
    pub remedy: &'static str,
}

/// The result of encoding a batch. Each request comes with the error that applies if it cannot be
/// met. After a request, the output is empty, and the batch has to be encoded again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncodeOutcome {
    /// The output has all records of the batch.
    Complete,
    /// The ID of a schema, for [`Encoder::provide_schema`](super::Encoder::provide_schema).
    NeedsSchema(SchemaRequest, EncodeError),
    /// A topic that an outbox row is routed to. Only a new pipeline can resolve it.
    NeedsTopic(String, EncodeError),
}

impl EncodeOutcome {
    /// Turns a request into its error, for a caller that cannot meet it.
    ///
    /// # Errors
    /// Unless the batch is complete.
    pub fn require_complete(self) -> Result<(), EncodeError> {
        match self {
            Self::Complete => Ok(()),
            Self::NeedsSchema(_, error) | Self::NeedsTopic(_, error) => Err(error),
        }
    }
}

/// What the encoder cannot find out without I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EncoderNeed {
    Schema(SchemaRequest),
    Topic(String),
}

/// Why the encoding of a batch has ended early.
#[derive(Debug)]
pub(super) enum EncodeInterruption {
    Failed(Box<EncodeError>),
    Needs(Box<EncoderNeed>, Box<EncodeError>),
}

impl From<EncodeError> for EncodeInterruption {
    fn from(error: EncodeError) -> Self {
        Self::Failed(Box::new(error))
    }
}

impl EncodeInterruption {
    pub(super) fn into_result(self) -> Result<EncodeOutcome, EncodeError> {
        match self {
            Self::Failed(error) => Err(*error),
            Self::Needs(need, error) => Ok(match *need {
                EncoderNeed::Schema(request) => EncodeOutcome::NeedsSchema(request, *error),
                EncoderNeed::Topic(topic) => EncodeOutcome::NeedsTopic(topic, *error),
            }),
        }
    }
}

impl EncodeError {
    /// Adds this change's table and position to `fault`, if `fault` is the rejection of a schema
    /// that the change needs.
    #[must_use]
    pub fn explain(&self, fault: Fault) -> Fault {
        if fault.kind != FaultKind::Encode || self.table.is_none() {
            return fault;
        }
        Fault { object: Fault::from(self.clone()).object, message: fault.to_string(), ..fault }
    }
}

impl From<EncodeError> for Fault {
    fn from(error: EncodeError) -> Self {
        let EncodeError { lsn, sequence, key_hash, .. } = error;
        let object = match &error.table {
            Some(table) => {
                format!("table {table} at {lsn} change {sequence} key hash {key_hash:08x}")
            }
            None => format!("record at {lsn}"),
        };
        Self::new(FaultKind::Encode, object, error.message).remedy(error.remedy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_without_a_table_names_only_its_position() {
        let error = EncodeError {
            table: None,
            lsn: Lsn(0x16B),
            sequence: 0,
            key_hash: 0,
            message: "is too large".to_owned(),
            remedy: "",
        };
        assert_eq!(Fault::from(error).to_string(), "record at 0/16B: is too large");
    }
}
