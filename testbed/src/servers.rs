//! Real servers as child processes, fetched once into a cache outside the checkout.

use anyhow::Result;

pub mod cache;
pub mod connect;
pub mod identity_provider;
pub mod java;
pub mod kafka;
pub mod kafka_admin;
mod kafka_plan;
pub mod kafka_security;
pub mod kerberos;
pub mod mail;
pub mod maven;
pub mod mirror;
mod mock_http;
pub mod mock_registry;
pub mod old_kafka;
pub mod pool;
mod ports;
pub mod postgres;
mod postgres_security;
pub mod registry;
mod zookeeper;

pub use connect::{Connect, DebeziumConnector};
pub use kafka::{Kafka, KafkaOptions};
pub use ports::{first_free_port, free_listener, free_port};
pub use postgres::{Postgres, PostgresOptions};
pub use registry::Registry;

/// Sends a JSON request to a server of the testbed, and returns the body of its response. Fails
/// unless the status is a success.
pub fn http(method: &str, url: &str, body: &str) -> Result<String> {
    let mut curl = std::process::Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail-with-body",
        "--noproxy",
        "*",
        "--request",
        method,
        url,
    ]);
    if !body.is_empty() {
        curl.args(["--header", "Content-Type: application/json", "--data", body]);
    }
    crate::process::run(&mut curl)
}

/// Returns a shell command that exports `BROKERS` and libpq's connection variables.
#[must_use]
pub fn shell_exports(postgres: Option<&postgres::PostgresAddress>, brokers: &str) -> String {
    let libpq = postgres.map(|postgres::PostgresAddress { host, port, user, password, database, .. }| {
        format!(" PGHOST={host} PGPORT={port} PGUSER={user} PGPASSWORD={password} PGDATABASE={database}")
    });
    format!("export BROKERS={brokers}{}", libpq.unwrap_or_default())
}
