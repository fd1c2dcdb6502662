//! The gRPC services and their handlers, in one folder per subject.
//!
//! `admin` dispatches to the handlers, and `relay` runs them on the leader. Handlers build on
//! `context`, `validate` and `view`, and never import `admin`.

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod cluster;
mod context;
mod idempotency;
pub(crate) mod protocol;
mod relay;
mod resource;
pub(crate) mod task;
mod validate;
mod view;

#[cfg(test)]
mod tests;
