//! Decodes the replication stream into a [`ChangeBatch`](crate::stream::batch::ChangeBatch).
//!
//! [`frames`] splits the stream into CopyData payloads, and [`pgoutput`](crate::values::pgoutput)
//! parses each logical message. [`ChangeDecoder`] tracks the state between messages: relations, the
//! open transaction and sequence numbers. With `unchangedValues: fetch`, the stream first passes a
//! [`Lookahead`].

mod charset;
mod decoder;
mod error;
pub mod frames;
mod hypertables;
mod lookahead;
mod options;
mod prepare;
mod relations;
mod rows;
mod selection;

pub use charset::Charset;
pub use decoder::{
    ChangeDecoder, DecoderNeed, FeedOutcome, TableLookup, TruncateOutcome, TruncatedTable,
    UnresolvedTable,
};
pub use error::DecodeError;
pub use lookahead::{Lookahead, LookupShortfall, ValueRequest};
pub use options::DecoderOptions;
pub(crate) use prepare::delivered_column;
pub use prepare::{StreamType, encoding_state};
