//! The admin API client that the CLI and the console share.
//!
//! [`Client`] calls the coordinators, [`Failure`] is the error that users see, and [`task`] derives
//! values from a task's status.

mod client;
mod failure;
mod service;
pub mod task;

pub use client::{CALL_TIMEOUT, Client, request_id};
pub use failure::{Details, Exit, Failure};
pub use service::{Admin, Callers, Drills, Enrollment, Membership, Recovery, Service, Tokens};
