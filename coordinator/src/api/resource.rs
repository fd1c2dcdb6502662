//! Admin API handlers for alert channels, connections and secrets, and for documents of any kind.

pub(super) mod alert;
pub(super) mod connection;
pub(super) mod document;
pub(super) mod secret;
