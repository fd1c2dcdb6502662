//! Measures one very large transaction: the time from commit to complete delivery, and the node's
//! peak memory.

use std::time::Instant;

use anyhow::{Result, ensure};

use crate::backlog::rate;
use crate::report::{ResultTable, step};
use crate::{Servers, task, usage};

pub(crate) fn measure(servers: &Servers, rows: u64) -> Result<ResultTable> {
    let task = &task::DEFAULT;
    let cluster = task::start(servers, &[*task])?;
    let mut sql = servers.postgres.connect()?;
    let before = task::committed(&servers.kafka, &task.topic())?;
    let owner = cluster.owner(&task.name())?.pid;
    let idle = usage::peak_mib(owner)?;
    step(&format!("writing {rows} rows in one transaction"));
    sql.execute(
        "INSERT INTO orders SELECT i, i % 1000, i * 1.25, 'paid', repeat('n', 101),
           jsonb_build_object('sku', repeat('s', 40), 'count', i, 'gift', false,
           'note', repeat('p', 30)), clock_timestamp() FROM generate_series(1, $1::bigint) AS i",
        &[&i64::try_from(rows)?],
    )?;
    let committed = Instant::now();
    step("replicating the transaction");
    let ended = task::wait_for_records(&servers.kafka, &task.topic(), before, rows)?;
    ensure!(cluster.owner(&task.name())?.pid == owner, "the owner changed");
    let took = ended - committed;
    Ok(ResultTable {
        title: format!("one transaction of {rows} rows of about 300 bytes"),
        headers: vec!["task", "s after commit", "rows/s", "idle RSS MiB", "peak RSS MiB"],
        rows: vec![vec![
            task.title(),
            format!("{:.1}", took.as_secs_f64()),
            format!("{:.0}", rate(rows, took)),
            format!("{idle:.0}"),
            format!("{:.0}", usage::peak_mib(owner)?),
        ]],
    })
}
