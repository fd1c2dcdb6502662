//! Encodes a [`ChangeBatch`](crate::stream::batch::ChangeBatch) as Kafka records, with all keys and
//! values in one buffer.
//!
//! [`Encoder`] selects the task's `format` and prepares its tables. `writer` expands each change
//! into records, `partitioner` assigns their partitions, and the format writes their bytes.
//! [`reader_for`] returns the format's parser for delivered records.

mod batch_encoder;
mod columns;
mod dead_letter;
mod delivered;
mod encoder;
mod error;
mod format;
mod found;
mod json;
mod marker;
mod partitioner;
mod record;
mod rejection;
mod row;
mod text;
mod writer;

pub use dead_letter::DeadLetterTopic;
pub use encoder::{EncodeConfig, EncodeContext, Encoder, EncoderOutput, TopicLimits};
pub use error::{EncodeError, EncodeOutcome};
use error::{EncodeInterruption, EncoderNeed};
pub use format::{AvroReader, RegistrySubject, SchemaRequest, reader, reader_for, source_text};
pub(crate) use format::{column_name, fields, flattened_reader};
pub use found::{FoundRecord, FoundRecords};
pub use record::{EncodedBatch, EncodedRecord};
