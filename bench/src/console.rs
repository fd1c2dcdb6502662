//! Measures how long console pages take to become usable in Chromium, on a large cluster.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Result;
use tidewire_browser::Browser;
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal};
use tidewire_tls::Dialer;

use crate::report::{ResultTable, median, quantile, step};
use crate::{Servers, scale};

pub(crate) mod topics;

const TASKS: u32 = 1_000;
const TABLES: u32 = 10_000;
/// A transaction can lock only so many new tables.
const TABLES_PER_TRANSACTION: u32 = 500;
const SIMULATED_NODES: u32 = 20;

/// Milliseconds by action, in the order of their first measurement.
#[derive(Default)]
struct Timings(Vec<(&'static str, Vec<f64>)>);

impl Timings {
    /// Times an action until the browser shows its result, including WebDriver's own overhead.
    fn time(&mut self, name: &'static str, action: impl FnOnce() -> Result<()>) -> Result<()> {
        let started = Instant::now();
        action()?;
        let ms = started.elapsed().as_secs_f64() * 1e3;
        match self.0.iter_mut().find(|(known, _)| *known == name) {
            Some((_, all)) => all.push(ms),
            None => self.0.push((name, vec![ms])),
        }
        Ok(())
    }

    fn table(&self, title: String) -> ResultTable {
        let row = |(name, all): &(&str, Vec<f64>)| {
            vec![
                (*name).to_owned(),
                format!("{:.0}", median(all)),
                format!("{:.0}", quantile(all, 1.0)),
            ]
        };
        ResultTable {
            title,
            headers: vec!["action", "median ms", "slowest ms"],
            rows: self.0.iter().map(row).collect(),
        }
    }
}

pub(crate) fn measure(servers: &Servers, rounds: usize) -> Result<ResultTable> {
    let cluster = Cluster::start(ClusterOptions { nodes: 1, ..Default::default() })?;
    let (browser, mut timings) = (Browser::start()?, Timings::default());
    create_tables(servers, &cluster)?;
    for _ in 0..rounds {
        time_picker(&browser, &cluster, &mut timings)?;
    }

    // The real node must not receive the simulated tasks.
    process::signal(cluster.nodes()[0].pid, Signal::TERM)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let leader = cluster.flag(&cluster.leader()?.name, "--listen")?;
    for number in 0..SIMULATED_NODES {
        let channel = runtime.block_on(Dialer::plaintext().connect(&leader))?;
        runtime.spawn(scale::node::run(channel, format!("n{number}"), Arc::default()));
    }
    browser.open("about:blank")?;
    step(&format!("starting {TASKS} tasks"));
    scale::start_tasks(&cluster, 0..TASKS)?;
    for _ in 0..rounds {
        time_tasks(&browser, &cluster, &mut timings)?;
    }
    let title = format!("Console in Chromium: {TABLES} tables; {TASKS} tasks on simulated nodes");
    Ok(timings.table(title))
}

fn create_tables(servers: &Servers, cluster: &Cluster) -> Result<()> {
    step(&format!("creating {TABLES} tables"));
    let mut sql = servers.postgres.connect()?;
    for first in (0..TABLES).step_by(TABLES_PER_TRANSACTION as usize) {
        let create = |number| format!("CREATE TABLE t{number} (id int PRIMARY KEY, note text);");
        sql.batch_execute(
            &(first..first + TABLES_PER_TRANSACTION).map(create).collect::<String>(),
        )?;
    }
    sql.batch_execute("ANALYZE pg_class, pg_index, pg_attribute")?;
    let (db, brokers) = (servers.postgres.address(), servers.kafka.bootstrap());
    let connections = format!(
        "{{apiVersion: tidewire/v1, kind: postgres_connection, name: db, hosts: [{}], database: {}, \
         user: {}, password: {{value: '{}'}}}}\n---\n\
         {{apiVersion: tidewire/v1, kind: kafka_connection, name: events, brokers: '{brokers}'}}",
        db.hosts(),
        db.database,
        db.user,
        db.password,
    );
    let file = cluster.document(connections)?;
    cluster.cli_ok(&["apply", "-f", &file]).map(drop)
}

fn time_picker(browser: &Browser, cluster: &Cluster, timings: &mut Timings) -> Result<()> {
    browser.open(&format!("{}/new", cluster.console))?;
    browser.click("PostgreSQL → Kafka")?;
    browser.fill("Task name", "large")?;
    browser.select("Source connection", "db")?;
    browser.select("Target connection", "events")?;
    timings.time("open the picker, including discovery", || {
        browser.click("Next")?;
        browser.wait_for("#available h2", "10,000")
    })?;
    timings.time("add all tables", || {
        browser.click("Add all")?;
        browser.wait_for("#selected h2", "10,000")
    })?;
    timings.time("search tables", || {
        browser.fill("Search tables", "9876")?;
        browser.wait_for("#selected h2", "1 of 10,000")
    })?;
    timings.time("remove one table", || {
        browser.click("Remove public.t9876")?;
        browser.wait_for("#selected h2", "9,999")
    })?;
    timings.time("continue to the mapping", || {
        browser.click("Next")?;
        browser.wait_for(".rule h2", "9,999")
    })
}

fn time_tasks(browser: &Browser, cluster: &Cluster, timings: &mut Timings) -> Result<()> {
    let open = |path: &str, selector, text| {
        browser.open(&format!("{}{path}", cluster.console))?;
        browser.wait_for(selector, text)
    };
    timings.time("open the task list", || open("/", ".pager", "of 1000"))?;
    timings.time("search tasks", || {
        browser.fill("Search by task or node", "987")?;
        browser.wait_for("#tasks tbody tr", "task-987")
    })?;
    timings.time("open a task", || open("/tasks/task-987", "#phase", "Synchronizing"))?;
    timings.time("open the cluster page", || open("/cluster", "#nodes", "n19"))
}
