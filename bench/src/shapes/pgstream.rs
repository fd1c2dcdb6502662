//! Runs pgstream, which the user supplies, with batches that are tuned for throughput. It delivers
//! at least once, to one topic, and cannot compress.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use postgres::Client;
use serde_json::json;
use tidewire_testbed::process::Process;
use tidewire_testbed::scratch::Scratch;
use tidewire_testbed::servers::kafka::Kafka;
use tidewire_testbed::servers::postgres::PostgresAddress;

use super::NAME;
use super::shape::Work;

/// A running pgstream, which stops when it is dropped.
pub(super) struct Pgstream {
    // Declared first, so that the process stops before its directory is removed.
    pub(super) process: Process,
    _folder: Scratch,
}

impl Pgstream {
    /// Creates the slot from which [`Self::start`] reads changes.
    pub(super) fn create_slot(sql: &mut Client) -> Result<()> {
        sql.execute("SELECT pg_create_logical_replication_slot($1, 'wal2json')", &[&NAME])
            .context("pgstream needs wal2json: install postgresql-15-wal2json")?;
        Ok(())
    }

    /// Starts delivering the table `orders` to its topic.
    pub(super) fn start(
        program: &Path,
        work: Work,
        source: &PostgresAddress,
        kafka: &Kafka,
    ) -> Result<Self> {
        let PostgresAddress { host, port, user, password, database, .. } = source;
        let url = format!("postgresql://{user}:{password}@{host}:{port}/{database}");
        let (subcommand, postgres) = if work == Work::Snapshot {
            let snapshot = json!({"mode": "data", "tables": ["public.orders"]});
            ("snapshot", json!({"url": url, "mode": "snapshot", "snapshot": snapshot}))
        } else {
            let replication = json!({"replication_slot": NAME});
            ("run", json!({"url": url, "mode": "replication", "replication": replication}))
        };
        let target = json!({
            "servers": [kafka.bootstrap()],
            "topic": {"name": format!("{NAME}.public.orders")},
            "batch": {"timeout": 200, "size": 10_000, "max_bytes": 900_000},
        });
        let config = json!({"source": {"postgres": postgres}, "target": {"kafka": target}});

        let folder = Scratch::new("tidewire-pgstream-")?;
        let path = folder.path().join("config.yaml");
        fs::write(&path, config.to_string())?;
        let mut command = Command::new(program);
        command.args([subcommand, "--log-level", "info", "--config"]).arg(&path);
        let process = Process::spawn("pgstream", &mut command, &folder.path().join("log"))?;
        Ok(Self { process, _folder: folder })
    }
}
