//! Measures the leader of a large secure cluster. The coordinators are real; the nodes are
//! simulated.

pub(crate) mod node;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use tidewire_testbed::cluster::{Cluster, ClusterOptions};
use tidewire_testbed::process::{self, Signal};
use tidewire_tls::issue::{CertificateAuthority, MEMBER_VALIDITY};
use tidewire_tls::{CertificateRole, ClusterTlsMode, Dialer, PeerIdentity, TlsConfig};

use crate::report::{ResultTable, step};
use crate::usage;

const NODE_COUNTS: [u32; 2] = [20, 200];
/// Every shard is a task of its own, which is the most expensive case for the leader.
const SHARDS_PER_NODE: u32 = 10;
const TASKS_PER_FILE: u32 = 100;
/// Includes every periodic job of the leader. The least frequent one runs once a minute.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);
const SCRAPE_INTERVAL: Duration = Duration::from_secs(15);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Measures the leader's CPU and memory use at each cluster size.
pub(crate) fn measure() -> Result<ResultTable> {
    Ok(ResultTable {
        title: "Leader of three coordinators with TLS; simulated nodes, one shard per task".into(),
        headers: vec!["nodes", "shards", "create and start s", "cores", "peak RSS MiB"],
        rows: NODE_COUNTS.into_iter().map(measure_size).collect::<Result<_>>()?,
    })
}

fn measure_size(nodes: u32) -> Result<Vec<String>> {
    let shards = nodes * SHARDS_PER_NODE;
    let options = ClusterOptions { coordinators: 3, nodes: 1, secure: true, ..Default::default() };
    let cluster = Cluster::start(options)?;
    // `tidewire dev` needs a node, which must not receive the simulated tasks.
    for node in cluster.nodes() {
        process::signal(node.pid, Signal::TERM)?;
    }
    let leader = cluster.leader()?;
    let address = cluster.flag(&leader.name, "--listen")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let running = Arc::new(AtomicU32::new(0));
    let dialer = runtime.block_on(async { node_dialer(&cluster) })?;
    let mut sessions = tokio::task::JoinSet::new();
    for number in 0..nodes {
        let channel = runtime.block_on(dialer.connect(&address))?;
        let session = node::run(channel, format!("n{number}"), Arc::clone(&running));
        sessions.spawn_on(session, runtime.handle());
    }

    let began = Instant::now();
    for first in (0..shards).step_by(TASKS_PER_FILE as usize) {
        step(&format!("{nodes} nodes: started {first} of {shards} tasks"));
        start_tasks(&cluster, first..shards.min(first + TASKS_PER_FILE))?;
    }
    let deadline = Instant::now() + START_TIMEOUT;
    while running.load(Ordering::Relaxed) < shards {
        ensure!(Instant::now() < deadline, "not all shards were assigned: {running:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
    let startup = began.elapsed();

    step(&format!("{nodes} nodes: measuring for {MEASURE_INTERVAL:?}"));
    let (began, cpu_before) = (Instant::now(), usage::cpu_seconds(leader.pid)?);
    while began.elapsed() < MEASURE_INTERVAL {
        let metrics = ureq::get(format!("{}/metrics", leader.http)).call()?;
        std::io::copy(&mut metrics.into_body().into_reader(), &mut std::io::sink())?;
        std::thread::sleep(SCRAPE_INTERVAL);
    }
    let cores = (usage::cpu_seconds(leader.pid)? - cpu_before) / began.elapsed().as_secs_f64();
    if let Some(ended) = sessions.try_join_next() {
        ended?.context("a simulated node lost its session")?;
    }
    ensure!(running.load(Ordering::Relaxed) == shards, "shards were stopped: {running:?}");
    Ok(vec![
        nodes.to_string(),
        shards.to_string(),
        format!("{:.0}", startup.as_secs_f64()),
        format!("{cores:.3}"),
        format!("{:.0}", usage::peak_mib(leader.pid)?),
    ])
}

/// Issues one certificate that all simulated nodes share.
fn node_dialer(cluster: &Cluster) -> Result<Dialer> {
    let ca = cluster.ca.clone().context("the cluster has no CA")?;
    let authority = CertificateAuthority::load(&ca, &ca.with_extension("key"))?;
    let identity = PeerIdentity { role: CertificateRole::Node, name: None };
    let issued = authority.issue(&identity, &[], MEMBER_VALIDITY)?;
    let (cert, key) = (cluster.folder().join("nodes.crt"), cluster.folder().join("nodes.key"));
    std::fs::write(&cert, issued.cert)?;
    std::fs::write(&key, issued.key)?;
    let config = TlsConfig { ca, cert, key, mode: ClusterTlsMode::Require };
    Ok(Dialer::for_member(Some(&config), CertificateRole::Node, "simulated")?)
}

/// Creates and starts tasks. No process connects to the hosts that they name.
pub(crate) fn start_tasks(cluster: &Cluster, numbers: Range<u32>) -> Result<()> {
    let document = |number| {
        format!(
            "apiVersion: tidewire/v1
kind: postgres_to_kafka
name: task-{number}
source: {{hosts: [db.invalid], database: shop, user: tidewire, password: {{env: PGPASSWORD}}}}
target: {{brokers: ['kafka.invalid:9092']}}
objects: [{{tables: [public.table_{number}], topic: topic-{number}}}]
"
        )
    };
    let documents: Vec<_> = numbers.clone().map(document).collect();
    let file = cluster.document(documents.join("---\n"))?;
    cluster.cli_ok(&["apply", "-f", &file, "--timeout", "2m"])?;
    // `task start` waits for the precheck, so several run at a time.
    numbers.collect::<Vec<_>>().chunks(10).try_for_each(|batch| {
        std::thread::scope(|scope| {
            let start = |number| cluster.cli_ok(&["task", "start", &format!("task-{number}")]);
            let starts: Vec<_> = batch.iter().map(|it| scope.spawn(move || start(it))).collect();
            starts.into_iter().try_for_each(|it| it.join().expect("no panic").map(drop))
        })
    })
}
