//! The admin API client that the CLI and the console share.
//!
//! [`AdminClient`] calls the coordinators, [`CommandError`] is the error that users see, [`task`]
//! derives values from a task's status, and [`report`] words the results of verifications and
//! cutovers.

mod client;
mod clock;
pub mod copy;
mod failure;
pub mod node;
pub mod offsets;
pub mod problem;
pub mod record;
pub mod report;
mod secret;
mod service;
pub mod task;

pub use client::{AdminClient, CALL_TIMEOUT, request_id};
pub use clock::wall_now;
pub use failure::{AdminErrorCode, CommandError, ErrorCause, ErrorDetails, ExitStatus};
pub use secret::secret_users;
pub use service::{Admin, Callers, Drills, Enrollment, GrpcClient, Membership, Recovery, Tokens};
