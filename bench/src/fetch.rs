//! Measures the same kind of backlog with and without `source.unchangedValues: fetch`.

use anyhow::Result;
use postgres::Client;

use crate::backlog::Backlog;
use crate::report::{ResultTable, step};
use crate::task::{self, DEFAULT};
use crate::{Servers, backlog};

/// Measures a backlog of inserts, which omit nothing.
pub(crate) fn without_large_values(
    servers: &Servers,
    rows: u64,
    rounds: usize,
) -> Result<ResultTable> {
    measure(servers, rows, rounds, |_| Ok(()), |sql| backlog::load(sql, Backlog::of(rows)))
}

/// Measures a backlog of updates, each of which omits a value of 4 kB.
pub(crate) fn with_omitted_values(
    servers: &Servers,
    rows: u64,
    rounds: usize,
) -> Result<ResultTable> {
    let fill = format!(
        "ALTER TABLE orders ALTER note SET STORAGE EXTERNAL;
         INSERT INTO orders (id, note) SELECT g, repeat(md5(g::text), 128) FROM generate_series(1, {rows}) g"
    );
    let update = format!(
        "DO $$ BEGIN FOR t IN 0..{rows} / 100 LOOP
           UPDATE orders SET status = 'paid' WHERE id BETWEEN t * 100 AND t * 100 + 99;
           COMMIT; END LOOP; END $$"
    );
    let (fill, update) = (run(&fill), run(&update));
    let table = measure(servers, rows, rounds, fill, update)?;
    let title = format!("catch-up of {rows} updates that omit 4 kB each, medians of {rounds}");
    Ok(ResultTable { title, ..table })
}

fn run(statements: &str) -> impl Fn(&mut Client) -> Result<()> {
    move |sql| Ok(sql.batch_execute(statements)?)
}

/// Calls `fill` before each task starts, and `write` while it is paused.
fn measure(
    servers: &Servers,
    rows: u64,
    rounds: usize,
    fill: impl Fn(&mut Client) -> Result<()>,
    write: impl Fn(&mut Client) -> Result<()>,
) -> Result<ResultTable> {
    let (cluster, task) = (task::start(servers, &[])?, &DEFAULT);
    let sql = &mut servers.postgres.connect()?;
    sql.batch_execute("ALTER TABLE orders SET (autovacuum_enabled = off)")?;
    servers.kafka.create_topic(&task.topic(), 4, &[])?;
    let mut results = ["placeholder", "fetch"].map(|mode| (mode.to_owned(), Vec::new()));
    // Round 0 warms up the broker.
    for round in 0..=rounds {
        for (mode, runs) in &mut results {
            step(&format!("round {round} of {rounds} with {mode}"));
            sql.batch_execute("TRUNCATE orders")?;
            fill(sql)?;
            let setting = format!("source.unchangedValues: {mode}");
            cluster.apply_and_start(task::document(servers, task).with(&setting))?;
            task::pause(&cluster, task)?;
            write(sql)?;
            let run = backlog::replicate(servers, &cluster, task, sql, rows)?.logged();
            runs.extend((round > 0).then_some(run));
            cluster.cli_ok(&["task", "delete", &task.name(), "--yes"])?;
        }
    }
    Ok(backlog::results(Backlog::of(rows), &results))
}
