//! Looks for leaks: measures the members of a cluster over many restarts of a pipeline and changes
//! of leader.

use std::fs;

use anyhow::{Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::status_number;
use tidewire_testbed::reader::Reader;
use tidewire_testbed::wait;

use crate::Servers;
use crate::report::{ResultTable, step};
use crate::task::{self, DEFAULT};

const RESTARTS: usize = 500;
const RESTARTS_PER_LEADER: usize = 5;
/// Each sample has the same leader.
const RESTARTS_PER_SAMPLE: usize = 50;
const POSITIONS: &str = "__tidewire_positions";

pub(crate) fn measure(servers: &Servers) -> Result<ResultTable> {
    let Servers { postgres, kafka, .. } = servers;
    let mut sql = postgres.connect()?;
    sql.batch_execute(task::TABLE)?;
    let topic = DEFAULT.topic();
    kafka.create_topic(&topic, 1, &[])?;
    let cluster = Cluster::start(ClusterOptions::of(3, 1))?;
    cluster.apply_and_start(task::document(servers, &DEFAULT))?;
    cluster.wait(&DEFAULT.name(), "caught-up", wait::TIMEOUT)?;
    let compaction = [
        ("segment.ms", "5000"),
        ("min.compaction.lag.ms", "0"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    kafka.alter_topic_config(POSITIONS, &compaction.map(|(name, value)| (name, Some(value))))?;

    let mut rows = Vec::new();
    for restart in 1..=RESTARTS {
        if restart % RESTARTS_PER_LEADER == 0 {
            let next = ["c1", "c2"][restart / RESTARTS_PER_LEADER % 2];
            let transfer = || cluster.cli_ok(&["cluster", "transfer-leader", next]).map(Some);
            wait::until("the leader changes", transfer)?;
        }

        let before = task::committed(kafka, &topic)?;
        let ended =
            sql.execute("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_replication", &[])?;
        ensure!(ended == 1, "{ended} walsenders were ended");
        sql.batch_execute(&format!("INSERT INTO orders VALUES ({restart})"))?;
        wait::until("the row arrives", || task::committed(kafka, &topic).map(|now| now > before))?;

        if restart % RESTARTS_PER_SAMPLE == 0 {
            let row = vec![
                restart.to_string(),
                sample(&cluster, "node-1")?,
                sample(&cluster, "c1")?,
                sample(&cluster, "c3")?,
            ];
            step(&row.join(" | "));
            rows.push(row);
        }
    }

    let [records, positions] =
        [topic.as_str(), POSITIONS].map(|topic| Reader::all(kafka, &[topic]));
    ensure!(records?.len() == RESTARTS, "a row was lost or repeated");
    ensure!(positions?.len() < RESTARTS, "the positions topic was not compacted");
    Ok(ResultTable {
        title: "Anonymous memory in KiB; threads; descriptors".to_owned(),
        headers: vec!["restarts", "node", "leader", "follower"],
        rows,
    })
}

fn sample(cluster: &Cluster, member: &str) -> Result<String> {
    let pid = cluster.member(member)?.pid;
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok(format!(
        "{}; {}; {descriptors}",
        status_number(pid, "RssAnon")?,
        status_number(pid, "Threads")?
    ))
}
