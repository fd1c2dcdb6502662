//! Authentication and authorization of gRPC calls.
//!
//! [`AuthLayer`] wraps the whole server and decides from the headers and the connection alone, so
//! the body of a refused call is never read. It looks the method up in `policy`, checks the client
//! certificate or the bearer token (`verify`), and hands the service a [`Caller`].
//!
//! A call without credentials needs a connection that the coordinator's policy has admitted
//! (`tokenless`). That holds for every service but the health checks.
//!
//! A follower relays a call together with the caller's token, and the leader's layer checks it
//! again. A certificate never stands in for a token, so the relay adds no privileges.

mod caller;
mod failed_logins;
mod initial_token;
mod layer;
mod policy;
mod revocation;
mod revoked_members;
mod secret;
mod tokenless;
mod verify;

pub(crate) use caller::{Caller, RELAYED_METADATA};
pub(crate) use initial_token::import_initial_token;
pub(crate) use layer::{AuthLayer, is_enforced};
pub(crate) use policy::permitted_methods;
pub(crate) use revoked_members::publish_revocations;
pub use secret::{generate_token, hash_token};
pub(crate) use tokenless::{check_tokens_have_certificate, tokenless_policy};
