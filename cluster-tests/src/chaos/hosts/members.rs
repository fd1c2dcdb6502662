//! The processes of a secure cluster with one host for each member, and the service manager's part.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use tidewire_testbed::host_faults::HostFaults;
use tidewire_testbed::network::Network;
use tidewire_testbed::process::{self, Process, Signal};
use tidewire_testbed::wait;

pub(super) const COORDINATORS: [&str; 5] = ["c1", "c2", "c3", "c4", "c5"];
pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];
pub(super) const ADMIN: &str = "admin";
/// The stderr of a host's member, on a small disk of its own.
pub(super) const LOG: &str = "/run/log/tidewire";

/// The memory of a node in the Helm chart.
const MEMORY_LIMIT_KIB: u64 = 512 << 10;

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    COORDINATORS.into_iter().chain(NODES)
}

pub(super) struct Members<'n> {
    network: &'n Network,
    /// The members that were not killed.
    running: BTreeMap<&'static str, Process>,
    pub(super) faults: HostFaults,
}

impl<'n> Members<'n> {
    pub(super) fn start(network: &'n Network, binary: &Path) -> Result<Self> {
        for host in network.hosts() {
            host.mount(binary, "/usr/local/bin/tidewire", true)?;
            host.shell("mkdir /run/log; mount -t tmpfs -o size=16m tmpfs /run/log")?;
        }
        network[ADMIN].shell(&format!(
            "tidewire cluster init --dir cluster --nodes {} --coordinators {}
             tidewire profile set test --from cluster/admin/profile.yaml",
            NODES.join(","),
            COORDINATORS.map(|name| format!("{name}={name}:7400")).join(",")
        ))?;
        for name in names() {
            network[ADMIN].copy_to(&format!("cluster/{name}"), &network[name])?;
        }

        let mut members = Self { network, running: BTreeMap::new(), faults: HostFaults::new()? };
        members.restart_killed()?;
        Ok(members)
    }

    pub(super) fn restart_killed(&mut self) -> Result<()> {
        for name in names() {
            if self.running.contains_key(name) {
                continue;
            }
            let role = if NODES.contains(&name) { "node" } else { "coordinator" };
            let script = format!("exec tidewire {role} --config={name}/{role}.yaml 2>>{LOG}");
            let host = &self.network[name];
            let mut command = host.command("sh");
            command.args(["-c", &script]).envs(self.faults.variables());
            self.running.insert(name, host.spawn(&mut command)?);
        }
        Ok(())
    }

    pub(super) fn pid(&self, name: &str) -> Option<u32> {
        self.running.get(name).map(Process::pid)
    }

    pub(super) fn kill(&mut self, name: &str) {
        if let Some(mut process) = self.running.remove(name) {
            process.stop(Signal::KILL, wait::TIMEOUT);
        }
    }

    /// Fails if a member has exited by itself, or would have exceeded its memory limit.
    pub(super) fn check(&self) -> Result<()> {
        for (name, member) in &self.running {
            let peak = process::status_number(member.pid(), "VmHWM");
            let peak = peak.with_context(|| format!("{name} has exited"))?;
            ensure!(peak <= MEMORY_LIMIT_KIB, "{name} has used {peak} KiB");
        }
        Ok(())
    }

    /// Returns the end of each member's log.
    pub(super) fn logs(&self) -> String {
        let tail = |name| {
            let lines = self.network[name].shell(&format!("tail -c 3000 {LOG} | tr -d '\\0'"));
            format!("log of {name}:\n{}", lines.unwrap_or_else(|error| error.to_string()))
        };
        names().map(tail).collect()
    }
}
