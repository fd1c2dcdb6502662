//! The producers of both delivery modes.
//!
//! They share a queue. They differ in how records become durable, and in which error they report
//! as the cause of a failed delivery.

mod destination;
mod drain;
mod interface;
mod lifecycle;
mod plain;
mod queue;
mod transactional;

pub use interface::{EndReport, QueueStatus, SendOutcome, TransactionalClient, WholeBatch};
pub use lifecycle::{ProducerLifecycle, ProducerPhase, TopicHandle};
pub use plain::PlainProducer;
pub use queue::{check_record_size, rejected_record};
pub use transactional::TransactionalProducer;
