//! Measures a repair against a verification of the same table.

use std::time::Instant;

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};

use crate::report::{ResultTable, step};
use crate::snapshot::{Key, load};
use crate::task::{self, DEFAULT};
use crate::{Servers, usage};

const DIFFERENCES: u64 = 1_000;

/// Loads a table of `rows` rows, verifies it, changes some rows by a rewrite, and repairs them.
pub(crate) fn measure(servers: &Servers, rows: u64) -> Result<ResultTable> {
    let (mut sql, name, topic) = (servers.postgres.connect()?, DEFAULT.name(), DEFAULT.topic());
    step(&format!("loading {rows} rows"));
    load(&mut sql, Key::Bigint, rows)?;
    let cluster = Cluster::start(ClusterOptions::default())?;
    servers.kafka.create_topic(&topic, 4, &[])?;
    let document = task::document(servers, &DEFAULT).with("snapshot: {mode: initial}");
    cluster.cli_ok(&["task", "apply", "-f", &cluster.document(document)?, "--start", "--wait"])?;
    cluster.cli_ok(&["task", "wait", &name, "--for", "caught-up", "--timeout", "30m"])?;
    let time = |title: &str, flags: &[&str]| -> Result<(Vec<String>, String)> {
        step(title);
        let started = Instant::now();
        let output = cluster.cli_ok(&[&["task", "verify", &name, "-o", "json"], flags].concat())?;
        let seconds = started.elapsed().as_secs_f64();
        let peak_mib = usage::peak_mib(cluster.owner(&name)?.pid)?;
        Ok((vec![title.to_owned(), format!("{seconds:.1}"), format!("{peak_mib:.0}")], output))
    };
    let (verification, _) = time("verify", &[])?;
    sql.batch_execute(&format!(
        "ALTER TABLE orders ALTER status TYPE text \
         USING CASE WHEN id % {} = 0 THEN 'lost' ELSE status END",
        (rows / DIFFERENCES).max(1)
    ))?;
    let (repair, output) = time("repair", &["--repair", "--yes"])?;
    let written = &serde_json::from_str::<serde_json::Value>(&output)?["tables"][0]["written"];
    ensure!(written.as_u64() > Some(0), "nothing was repaired: {output}");
    Ok(ResultTable {
        title: format!("repair of {written} among {rows} rows, {}", DEFAULT.title()),
        headers: vec!["command", "seconds", "peak RSS MiB so far"],
        rows: vec![verification, repair],
    })
}
