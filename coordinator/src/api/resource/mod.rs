//! Calls about what tasks refer to, and about documents of any kind.

pub(super) mod alert;
pub(super) mod connection;
pub(super) mod document;
pub(super) mod secret;
