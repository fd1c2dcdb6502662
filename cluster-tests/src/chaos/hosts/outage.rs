//! Begins and ends the faults of hosts.

use std::net::UdpSocket;

use anyhow::{Result, ensure};
use tidewire_testbed::network::{Network, Partition};

use super::members::{ADMIN, COORDINATORS, LOG, Members, NODES, names};
use super::tasks::Tasks;
use crate::chaos::HostFault;

/// Faults that last at the same time.
pub(super) struct Outage<'n> {
    network: &'n Network,
    leader: String,
    owner: String,
    partitions: Vec<Partition<'n>>,
    name_server: Option<UdpSocket>,
}

impl<'n> Outage<'n> {
    /// Faults affect this leader and owner, even after another fault has replaced them.
    pub(super) fn new(network: &'n Network, leader: String, owner: String) -> Self {
        Self { network, leader, owner, partitions: Vec::new(), name_server: None }
    }

    pub(super) fn add(
        &mut self,
        fault: HostFault,
        members: &mut Members<'_>,
        tasks: &mut Tasks,
    ) -> Result<()> {
        let network = self.network;
        let leader = &network[self.leader.as_str()];
        let majority = COORDINATORS.into_iter().filter(|name| *name != leader.name()).take(3);
        match fault {
            // `cat` ends with an error once the disk is full.
            HostFault::FullLogDisks => self.on_members(&format!("! cat /dev/zero >> {LOG}"))?,
            HostFault::SilentNameServer => self.start_silent_name_server()?,
            HostFault::SlowDisks => {
                for pid in COORDINATORS.iter().filter_map(|name| members.pid(name)) {
                    members.faults.delay_fsync(pid, 400)?;
                }
            }
            HostFault::UnreachedLeader => {
                for node in NODES {
                    self.partitions.push(network[node].partition([leader])?);
                }
            }
            HostFault::MinorityLeader => {
                self.partitions.push(leader.partition(majority.map(|name| &network[name]))?);
            }
            HostFault::NoQuorum => {
                majority.for_each(|name| members.kill(name));
                tasks.end_walsenders()?;
            }
            HostFault::WrongClock => {
                // If the owner is already down, another node gets the wrong clock.
                let mut nodes = [self.owner.as_str()].into_iter().chain(NODES);
                if let Some(pid) = nodes.find_map(|name| members.pid(name)) {
                    members.faults.shift_clock(pid, 7_200)?;
                }
            }
            HostFault::OversizedRow => tasks.insert_oversized_row()?,
            HostFault::DeadLeader => members.kill(&self.leader),
            HostFault::DeadOwner => members.kill(&self.owner),
        }
        Ok(())
    }

    /// Each lookup then waits for the name server, and afterwards finds the name in `/etc/hosts`.
    fn start_silent_name_server(&mut self) -> Result<()> {
        let host = &self.network[ADMIN];
        let address = host.address();
        self.name_server = Some(host.enter_network(|| Ok(UdpSocket::bind((address, 53))?))?);
        self.on_members(&format!(
            "rm -f /etc/resolv.conf
             printf 'nameserver {address}\\noptions timeout:5 attempts:1\\n' > /etc/resolv.conf
             echo 'hosts: dns files' > /etc/nsswitch.conf"
        ))
    }

    fn on_members(&self, script: &str) -> Result<()> {
        names().try_for_each(|name| self.network[name].shell(script).map(drop))
    }

    /// Ends all faults, and restarts the members that were killed.
    pub(super) fn end(self, members: &mut Members<'_>) -> Result<()> {
        self.on_members(&format!(
            "echo 'hosts: files' > /etc/nsswitch.conf
             tr -d '\\0' < {LOG} > /run/lines; cat /run/lines > {LOG}"
        ))?;
        for pid in names().filter_map(|name| members.pid(name)) {
            members.faults.delay_fsync(pid, 0)?;
            members.faults.shift_clock(pid, 0)?;
        }
        let dropped =
            self.partitions.into_iter().map(Partition::heal).collect::<Result<Vec<_>>>()?;
        members.restart_killed()?;

        ensure!(dropped.iter().max() != Some(&0), "no packet was dropped");
        Ok(())
    }
}
