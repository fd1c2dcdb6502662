//! What happens to a row between decoding and encoding: masks change its values, and an outbox row
//! chooses its topic. Changes, snapshots and verifications all pass through the same functions.

mod mask;
mod route;

pub(crate) use mask::{bind as bind_mask, mask_row, refusal as mask_refusal};
pub(crate) use route::{RouteError, TopicRouter};
