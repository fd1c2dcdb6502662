//! The fault injection loop and result types shared by CDC and copy rounds.

use std::fmt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rand::Rng as _;
use rand::rngs::StdRng;
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::fault_points::FaultPoints;
use tidewire_testbed::proxy::KafkaProxy;
use tidewire_testbed::servers::KafkaOptions;

use super::fault::Fault;
use crate::copy::QUICK_CLEANER;
use crate::faults;
use crate::servers::Broker;
use crate::task::FaultTarget;

/// Long enough for all of a frozen node's leases and timeouts to expire.
const FREEZE_DURATION: Duration = Duration::from_secs(20);
/// Duration of an outage of all coordinators or all brokers.
pub(super) const OUTAGE_DURATION: Duration = Duration::from_secs(60);
/// Time allowed for a task to catch up after the last fault.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// The Kafka clusters of a round.
#[derive(Clone, Copy, Debug)]
pub struct Brokers {
    /// A release with ZooKeeper, instead of the testbed's own.
    pub release: Option<&'static str>,
    /// Whether tasks connect with TLS.
    pub tls: bool,
}

/// Three brokers behind a fault proxy.
#[derive(Debug)]
pub(super) struct ProxiedKafka {
    pub(super) proxy: KafkaProxy,
    pub(super) kafka: Broker,
    /// The `security` value for a document.
    pub(super) security: String,
}

impl Brokers {
    pub(super) fn start(self) -> Result<ProxiedKafka> {
        // The partitions of a killed broker move only when its session ends.
        let session = self.release.map(|_| ("zookeeper.session.timeout.ms", "12000"));
        let settings = session
            .into_iter()
            .chain([QUICK_CLEANER])
            .map(|(name, value)| (name.into(), value.into()));
        let options = KafkaOptions {
            brokers: 3,
            release: self.release,
            settings: settings.collect(),
            ..KafkaOptions::default()
        };
        let (proxy, kafka) = Broker::behind_proxy(options)?;
        let security =
            if self.tls { proxy.require_tls()? } else { "{protocol: PLAINTEXT}".to_owned() };
        Ok(ProxiedKafka { proxy, kafka, security })
    }
}

/// Every fourth round uses librdkafka. The others fail instead of falling back to it.
pub(super) fn data_path(seed: u64) -> &'static str {
    if seed.is_multiple_of(4) { "dataPath: librdkafka" } else { "dataPath: batch" }
}

/// The result of comparing source and target.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// Whether the comparison found no differences.
    pub holds: bool,
    /// A human-readable, multi-line report.
    pub report: String,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.report)
    }
}

/// The outcome of injecting one fault.
#[derive(Debug)]
pub struct FaultOutcome {
    /// The fault.
    pub fault: Fault,
    /// Number of committed records on the target just before the fault. Shows which faults
    /// overlapped the large transaction.
    pub records_before: u64,
    /// Elapsed time, including recovery.
    pub elapsed: Duration,
    /// The error, if injection or recovery failed.
    pub error: Option<String>,
}

/// The result of a round.
#[derive(Debug)]
pub struct Round {
    /// The outcome of each fault, in injection order.
    pub outcomes: Vec<FaultOutcome>,
    /// The comparison result, or an error if the task never caught up.
    pub proof: Result<Verdict>,
    /// Total duration of the round.
    pub elapsed: Duration,
}

impl Round {
    /// Returns whether every fault was injected and survived, and the proof holds.
    #[must_use]
    pub fn holds(&self) -> bool {
        let all = self.outcomes.iter().all(|outcomes| outcomes.error.is_none());
        all && self.proof.as_ref().is_ok_and(|proof| proof.holds)
    }
}

/// Returns the Tidewire cluster options for a round.
pub(super) fn cluster_options(binary: &Path) -> ClusterOptions {
    let env = vec![FaultPoints::flags("short_intervals,always_abort,small_backlogs,small_inputs")];
    ClusterOptions { env, binary: Some(binary.to_path_buf()), ..ClusterOptions::of(3, 3) }
}

/// Injects `faults` in order at random intervals, calling `on_fault` after each.
pub(super) fn inject_all<S: FaultTarget>(
    task: &mut S,
    faults: &[Fault],
    random: &mut StdRng,
    on_fault: &mut impl FnMut(&FaultOutcome),
    mut inject: impl FnMut(&mut S, Fault) -> Result<()>,
) -> Result<Vec<FaultOutcome>> {
    let mut outcomes = Vec::new();
    for fault in faults {
        thread::sleep(Duration::from_millis(random.random_range(500..3_000)));
        let records_before = task.stable_records()?;
        let started = Instant::now();
        let injected = inject(task, *fault).and_then(|()| check_no_difference(task));
        let error = injected.err().map(|error| format!("{error:#}"));
        outcomes.push(FaultOutcome {
            fault: *fault,
            records_before,
            elapsed: started.elapsed(),
            error,
        });
        outcomes.last().into_iter().for_each(&mut *on_fault);
    }
    Ok(outcomes)
}

/// Fails if a scheduled comparison has found a difference, which no fault may cause.
pub(super) fn check_no_difference(task: &impl FaultTarget) -> Result<()> {
    let status = task.cluster().poll(&format!("task get {}", task.name()), |_| true)?;
    let difference = crate::items(&status["problems"])
        .find(|problem| problem["cause"] == "differs" || problem["cause"] == "unexplained");
    difference.map_or(Ok(()), |problem| Err(anyhow::anyhow!("a comparison reports {problem}")))
}

/// Injects a fault that applies to both CDC and copy tasks.
pub(super) fn inject(task: &mut impl FaultTarget, proxy: &KafkaProxy, fault: Fault) -> Result<()> {
    match fault {
        Fault::KillOwner => faults::kill_owner(task),
        Fault::KillLeader => faults::kill_leader(task),
        Fault::Freeze(point) => faults::freeze_at(task, point, FREEZE_DURATION),
        Fault::Drain => faults::drain_owner(task),
        Fault::CoordinatorsAway => faults::coordinator_outage(task, OUTAGE_DURATION),
        Fault::End(fault, ending) => faults::disrupt_end_txn(task, proxy, fault, ending).map(drop),
        Fault::RestartBroker(..)
        | Fault::KillBroker(_)
        | Fault::BrokersAway(_)
        | Fault::RestartSource(_)
        | Fault::Promote
        | Fault::KillWalsender
        | Fault::RotatePassword
        | Fault::Without(_)
        | Fault::NarrowTopic
        | Fault::Throttle
        | Fault::Host(_)
        | Fault::AddTable => bail!("this fault does not apply to this kind of round"),
    }
}
