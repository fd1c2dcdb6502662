//! The producers of both delivery modes.
//!
//! They share a [`Queue`]. They differ in how records become durable, and in which error they report
//! as the cause of a failed delivery.

mod destination;
mod drain;
mod plain;
mod queue;
mod transactional;

pub use plain::PlainProducer;
pub use queue::{Queue, Sent};
pub use transactional::{EndReport, TopicHandle, TransactionalProducer};
