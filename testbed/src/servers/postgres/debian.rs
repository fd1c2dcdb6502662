//! Debian 13's PostgreSQL, which has extensions that conda-forge lacks.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::{PostgresOptions, link_or_copy};
use crate::process;
use crate::servers::cache::Cache;

pub(super) const VERSION: &str = "debian-17";
const PACKAGES: [&str; 5] = [
    "postgresql-17",
    "postgresql-17-partman",
    "postgresql-17-pgvector",
    "postgresql-17-postgis-3",
    "postgresql-17-timescaledb",
];

impl PostgresOptions {
    /// PostgreSQL 17 with its client programs, pg_partman, pgvector, PostGIS and TimescaleDB.
    #[must_use]
    pub fn debian_13() -> Self {
        let settings =
            [("shared_preload_libraries", "timescaledb"), ("timescaledb.telemetry_level", "off")];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Self { version: VERSION.to_owned(), settings: settings.into() }
    }
}

/// Puts the server into the new directory `server`, and returns the directory of its programs.
pub(super) fn programs(server: &Path) -> Result<PathBuf> {
    let unpack = |entry: &Path| script(entry, "unpack", &PACKAGES);
    let cached = Cache::open()?.entry(&format!("postgres-{VERSION}"), unpack)?;
    link_or_copy(&cached, server)?;
    script(server, "relocate", &[])?;
    Ok(server.join("usr/lib/postgresql/17/bin"))
}

fn script(directory: &Path, function: &str, arguments: &[&str]) -> Result<()> {
    let mut bash = Command::new("bash");
    bash.args(["-c", include_str!("debian.sh"), "debian.sh", function]).args(arguments);
    process::run(bash.current_dir(directory)).map(drop)
}
