//! Read-only questions about the replicated state that span several resources.

mod alert;
pub mod connection;
mod restore;
pub mod secrets;
mod slot;
pub(crate) mod snapshot_request;
mod topic_holds;
mod version;
