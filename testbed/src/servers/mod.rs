//! Real servers as child processes, fetched once into a cache outside the checkout.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, bail};
use rand::Rng as _;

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
pub mod postgres;
mod postgres_security;
pub mod registry;
mod zookeeper;

pub use connect::{Connect, DebeziumConnector};
pub use kafka::{Kafka, KafkaOptions};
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

/// Returns a free loopback port.
///
/// The port is below the ephemeral range and this process never returns it twice, so it stays free
/// while a server restarts.
pub fn free_port() -> Result<u16> {
    first_free_port(1)
}

/// Returns the first of `count` consecutive free ports, chosen as by [`free_port`].
pub fn first_free_port(count: usize) -> Result<u16> {
    let listeners = bind_consecutive(count)?;
    Ok(listeners.first().context("no ports were requested")?.local_addr()?.port())
}

/// Returns a listener on a free port, for an in-process server. Rebinding a port from [`free_port`]
/// can fail while a child forked by another thread still holds the inherited socket.
pub fn free_listener() -> Result<TcpListener> {
    bind_consecutive(1)?.pop().context("no ports were requested")
}

/// Binds `count` consecutive free ports.
fn bind_consecutive(count: usize) -> Result<Vec<TcpListener>> {
    static ALLOCATED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let bind = |port: u16| {
        let is_new = ALLOCATED.lock().unwrap_or_else(PoisonError::into_inner).insert(port);
        is_new.then(|| TcpListener::bind(("127.0.0.1", port)).ok()).flatten()
    };
    let mut random = rand::rng();
    for _ in 0..100 {
        let first: u16 = random.random_range(15_000..32_000);
        if let Some(listeners) = (first..).take(count).map(bind).collect() {
            return Ok(listeners);
        }
    }
    bail!("no free port on the loopback interface")
}
