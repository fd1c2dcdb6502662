//! Chaos rounds for PostgreSQL CDC tasks.
//!
//! Each round starts a PostgreSQL server, a standby if the round includes promotion, and a Tidewire
//! cluster of three coordinators and three nodes. The target is three brokers behind the fault
//! proxy. A mixed workload covering every column type and table kind runs throughout, and one very
//! large transaction is replicated while faults are injected.

use std::fmt::Write as _;
use std::iter;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use tidewire_testbed::oracle::Format;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::postgres::{PostgresAddress, major};
use tidewire_testbed::variety::Variety;
use tidewire_testbed::workload::{self, Workload, WorkloadOptions};

use super::companion::Companion;
use super::fault::{Fault, Side};
use super::round::{
    self, Brokers, CATCH_UP_TIMEOUT, FaultOutcome, OUTAGE_DURATION, ProxiedKafka, Round, Verdict,
};
use super::snapshot::SnapshotTask;
use super::source::Source;
use crate::cdc::CdcTask;
use crate::cluster::TestCluster;
use crate::servers::Broker;
use crate::{faults, recovery};

const LARGE_FIRST: i64 = 9_000_000_000;
/// Enough rows to keep a throttled task busy for several seconds.
const THROTTLED_ROWS: i64 = 30_000;
const THROTTLED_FIRST: i64 = 8_000_000_000;

/// The parameters of a round.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed for the workload and the order of the faults.
    pub seed: u64,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The PostgreSQL version.
    pub postgres: &'static str,
    /// Output formats, with one task for each. Task-specific faults target the first task.
    pub formats: Vec<Format>,
    /// Number of rows in the large transaction.
    pub large: i64,
}

/// Runs CDC rounds against a shared Kafka cluster.
#[derive(Debug)]
pub struct PostgresRounds {
    binary: PathBuf,
    proxy: KafkaProxy,
    kafka: Broker,
    security: String,
}

impl PostgresRounds {
    /// Starts three brokers behind the proxy. `binary` must be built with the `fault-points`
    /// feature.
    pub fn start(binary: PathBuf, brokers: Brokers) -> Result<Self> {
        let ProxiedKafka { proxy, kafka, security } = brokers.start()?;
        Ok(Self { binary, proxy, kafka, security })
    }

    /// Runs one round, calling `on_fault` after each fault.
    pub fn round(&self, plan: Plan, mut on_fault: impl FnMut(&FaultOutcome)) -> Result<Round> {
        let start = Instant::now();
        let Plan { seed, mut faults, postgres, formats, large } = plan;
        let (format, others) =
            formats.split_first().context("a round needs at least one format")?;
        let mut random = StdRng::seed_from_u64(seed);
        faults.retain(|fault| fault.supports_version(major(postgres)));
        faults.shuffle(&mut random);
        let promoted = faults.contains(&Fault::Promote);

        let cluster = TestCluster::with_production_detection(round::cluster_options(&self.binary))?;
        let task = CdcTask::named(&format!("chaos-{seed}")).cluster(cluster).kafka(&self.kafka);
        let task =
            task.with(&format!("target.security: {}", self.security)).with(round::data_path(seed));
        let task = task.with("snapshot.verifyInterval: 5s");
        let (mut source, mut task) = Source::start(postgres, task.format(*format), promoted)?;
        task.catch_up_timeout = CATCH_UP_TIMEOUT;
        let companions = others.iter().map(|format| Companion::start(&task, *format));
        let companions = companions.collect::<Result<Vec<_>>>()?;
        let snapshot = SnapshotTask::start(&task)?;

        let load = Workload::start(
            &task.address,
            &WorkloadOptions { seed, ..WorkloadOptions::default() },
        )?;
        let variety = Variety::start(&task.address, seed)?;
        let address = task.address.clone();
        let large = thread::spawn(move || large_transaction(&address, large));

        let outcomes =
            round::inject_all(&mut task, &faults, &mut random, &mut on_fault, |task, fault| {
                self.inject(task, &mut source, fault)?;
                snapshot.after_fault(task)?;
                companions.iter().try_for_each(|companion| companion.ensure_streaming(task))
            })?;

        large.join().map_err(|_| anyhow!("the large transaction's thread panicked"))??;
        ensure!(variety.stop()? > 0, "the workload for column types and table kinds wrote no rows");
        ensure!(load.stop()?.rows > 0, "the workload wrote no rows");

        let proof = snapshot
            .check(&task)
            .and_then(|()| round::check_no_difference(&task))
            .and_then(|()| proof(&mut task, *format, &companions))
            .context("prove");
        Ok(Round { outcomes, proof, elapsed: start.elapsed() })
    }

    fn inject(&self, task: &mut CdcTask, source: &mut Source, fault: Fault) -> Result<()> {
        match fault {
            Fault::RestartBroker(Side::Target, broker) => {
                faults::restart_broker(&self.kafka, broker)
            }
            Fault::KillBroker(Side::Target) => faults::kill_broker(&self.kafka, (&task.name, 0)),
            Fault::BrokersAway(Side::Target) => {
                faults::broker_outage(task, &self.kafka, OUTAGE_DURATION)
            }
            Fault::RestartSource(stop) => faults::restart_source(task, &mut source.primary, stop),
            Fault::Promote => recovery::promote(task, &mut source.primary, &mut source.standby),
            Fault::KillWalsender => recovery::kill_walsender(task),
            Fault::AddTable => source.add_table(task),
            Fault::RotatePassword => source.rotate_password(task),
            Fault::Without(access) => source.deny_access(task, access),
            Fault::NarrowTopic => {
                let limit = |bytes| {
                    self.kafka.alter_topic_config(&task.name, &[("max.message.bytes", bytes)])
                };
                let (lower_limit, restore_limit) = (|| limit(Some("1000")), || limit(None));
                recovery::inject_and_repair(task, "max.message.bytes", lower_limit, restore_limit)
            }
            Fault::Throttle => recovery::throttle(task, || {
                workload::big_transaction(
                    &mut task.address.connect()?,
                    THROTTLED_FIRST,
                    THROTTLED_ROWS,
                )
            }),
            fault => round::inject(task, &self.proxy, fault),
        }
    }
}

/// Compares the output of every task in the round with the changes committed on the source.
fn proof(task: &mut CdcTask, format: Format, companions: &[Companion]) -> Result<Verdict> {
    companions.iter().try_for_each(|companion| companion.wait_caught_up(task))?;
    let expected = task.expected_changes()?;
    let topics = companions.iter().map(|companion| (companion.name.as_str(), companion.format));
    let mut verdict = Verdict { holds: true, report: String::new() };
    for (topic, format) in iter::once((task.name.as_str(), format)).chain(topics) {
        let proof = task.compare(&expected, topic, format)?;
        verdict.holds &= proof.holds();
        writeln!(verdict.report, "{format}\n{proof}")?;
    }
    Ok(verdict)
}

/// Commits the large transaction, retrying if the connection is lost.
fn large_transaction(source: &PostgresAddress, rows: i64) -> Result<()> {
    loop {
        let written = source.connect().and_then(|mut client| {
            let count_query = "SELECT count(*) FROM public.orders WHERE id = $1";
            let count: i64 = client.query_one(count_query, &[&LARGE_FIRST])?.get(0);
            match count {
                0 => workload::big_transaction(&mut client, LARGE_FIRST, rows),
                _ => Ok(()),
            }
        });
        match written {
            Err(error) if workload::connection_lost(&error) => {
                thread::sleep(Duration::from_millis(500));
            }
            written => return written,
        }
    }
}
