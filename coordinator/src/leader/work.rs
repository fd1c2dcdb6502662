//! Sends work orders, such as prechecks and cleanups, to nodes and handles their results.
//!
//! Work orders use a separate stream so that large messages cannot delay heartbeats. An order comes
//! either from a caller that waits for its response (`call`), or from the reconciler (`step`),
//! whose results are recorded in the Raft log (`result`).

mod call;
mod input;
pub(crate) mod order;
mod precheck;
mod result;
mod step;
mod stream;

pub(crate) use call::WorkError;
pub(super) use input::{copy_shards, shard_at_rest};
pub(super) use step::step_order;
