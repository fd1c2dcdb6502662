//! A chaos round on hosts in network namespaces, whose faults last and come in pairs. Needs root.
//!
//! After each pair, the cluster must become healthy without a command, and survive a further kill.

mod members;
mod outage;
mod tasks;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;
use tidewire_testbed::network::Network;
use tidewire_testbed::wait;

use self::members::{ADMIN, COORDINATORS, Members, NODES};
use self::outage::Outage;
use self::tasks::{CDC, Tasks};
use super::{Fault, FaultOutcome, HostFault, Round};
use crate::deployment::Cli;
use crate::items;

/// The time in which the cluster notices a pair of faults. Records that were under way have arrived
/// by then.
const NOTICE_TIME: Duration = Duration::from_secs(12);
const FAILOVER_LIMIT: Duration = Duration::from_secs(30);
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// Injects `faults` in random pairs, calling `on_fault` for both after each pair.
pub fn host_round(
    binary: &Path,
    seed: u64,
    mut faults: Vec<Fault>,
    mut on_fault: impl FnMut(&FaultOutcome),
) -> Result<Round> {
    let started = Instant::now();
    let network = Network::new(&members::names().chain([ADMIN]).collect::<Vec<_>>())?;
    let members = Members::start(&network, &binary.canonicalize()?)?;
    let cli = Cli(&|| network[ADMIN].command("tidewire"));
    cli.wait_for("cluster status", has_all_members)?;
    let tasks = Tasks::start(&network, &cli, seed)?;
    let mut cluster = HostCluster { network: &network, cli, members, tasks };

    faults.shuffle(&mut StdRng::seed_from_u64(seed));
    let mut outcomes = Vec::new();
    for pair in faults.chunks(2) {
        let records_before = cluster.tasks.offsets()?.iter().sum();
        let began = Instant::now();
        let survived = cluster.survive(pair);
        let error = survived.err().map(|error| format!("{error:#}\n{}", cluster.members.logs()));
        cluster.members.restart_killed()?;

        for &fault in pair {
            let elapsed = began.elapsed();
            let outcome = FaultOutcome { fault, records_before, elapsed, error: error.clone() };
            on_fault(&outcome);
            outcomes.push(outcome);
        }
    }
    Ok(Round { outcomes, proof: cluster.tasks.prove(&cluster.cli), elapsed: started.elapsed() })
}

struct HostCluster<'n> {
    network: &'n Network,
    cli: Cli<'n>,
    members: Members<'n>,
    tasks: Tasks,
}

impl HostCluster<'_> {
    fn survive(&mut self, pair: &[Fault]) -> Result<()> {
        let (leader, owner) = self.wait_until_healthy().context("before the faults")?;
        let mut outage = Outage::new(self.network, leader, owner);
        let delivered = self.deliver_during(pair, &mut outage);
        outage.end(&mut self.members)?;
        delivered.context("during the faults")?;

        let (_, owner) = self.wait_until_healthy().context("after the faults")?;
        self.members.check()?;
        self.members.kill(&owner);
        wait::within(FAILOVER_LIMIT, "the task fails over after a further kill", || {
            self.check_tasks()?;
            anyhow::Ok(self.owner()? != owner)
        })?;
        self.wait_for_delivery(FAILOVER_LIMIT).context("after a further kill")
    }

    fn deliver_during(&mut self, pair: &[Fault], outage: &mut Outage<'_>) -> Result<()> {
        for fault in pair {
            let Fault::Host(fault) = fault else { bail!("{fault} is no fault of a host") };
            outage.add(*fault, &mut self.members, &mut self.tasks)?;
        }
        thread::sleep(NOTICE_TIME);

        let has = |fault| pair.contains(&Fault::Host(fault));
        let needs_failover = has(HostFault::DeadOwner) || has(HostFault::WrongClock);
        if needs_failover && has(HostFault::NoQuorum) {
            return Ok(());
        }
        self.wait_for_delivery(FAILOVER_LIMIT.saturating_sub(NOTICE_TIME))
    }

    fn wait_for_delivery(&self, limit: Duration) -> Result<()> {
        let before = self.tasks.offsets()?;
        wait::within(limit, "records arrive", || self.tasks.check_delivery_since(&before).map(Some))
    }

    /// Returns the leader, and the owner of the task with the workload.
    fn wait_until_healthy(&self) -> Result<(String, String)> {
        let before = self.tasks.offsets()?;
        wait::within(RECOVERY_LIMIT, "the cluster is healthy", || {
            let status = self.query("cluster status")?;
            ensure!(has_all_members(&status), "{status}");
            self.check_tasks()?;
            self.tasks.check_delivery_since(&before)?;

            let leader = status["leader"].as_str().context("there is no leader")?;
            Ok(Some((leader.to_owned(), self.owner()?)))
        })
    }

    fn check_tasks(&self) -> Result<()> {
        for name in tasks::NAMES {
            let task = self.query(&format!("task get {name}"))?;
            ensure!(task["health"] == "healthy", "{task}");
        }
        Ok(())
    }

    fn owner(&self) -> Result<String> {
        let task = self.query(&format!("task get {CDC}"))?;
        Ok(task["shards"][0]["node"].as_str().context("the task has no owner")?.to_owned())
    }

    fn query(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.cli.run(&format!("{line} -o json --timeout 5s"))?)?)
    }
}

fn has_all_members(status: &Value) -> bool {
    let is_voter = |it: &&Value| it["healthy"] == true && it["role"] != "learner";
    items(&status["members"]).filter(is_voter).count() == COORDINATORS.len()
        && items(&status["nodes"]).filter(|it| it["state"] == "ready").count() == NODES.len()
}
