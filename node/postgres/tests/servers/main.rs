//! Integration tests against real servers of several PostgreSQL major versions.

mod catch_up;
mod discover;
mod facts;
mod filter;
mod login;
mod precheck;
mod publications;
mod schema_changes;
mod snapshot;
mod streaming;
mod support;
