//! Adds, removes and reconfigures the processes of a running cluster.

use std::fs;

use anyhow::{Context, Result};

use super::{Announcement, Cluster, Launch, Member};
use crate::process::{self, ProcessHandle, Signal};
use crate::servers::free_port;

impl Cluster {
    /// Starts a coordinator that joins the cluster, and appends its endpoint. On a secure cluster
    /// it enrolls first. Does not wait for it.
    pub fn add_coordinator(&mut self, name: &str, extra: &[&str]) -> Result<Member> {
        let (address, scheme) = (format!("127.0.0.1:{}", free_port()?), self.scheme());
        let join = self.endpoints.join(",").replace(scheme, "");
        let (data, key) = (self.data_path(name), self.data_path("secret.key"));
        let mut flags = vec!["--listen", &address, "--data-dir", &data, "--join", &join];
        if self.ca.is_none() {
            flags.extend(["--secret-key-file", &key]);
        }
        let member = self.add("coordinator", name, &[&flags, extra].concat())?;
        self.coordinators.push(member.clone());
        self.endpoints.push(format!("{scheme}{address}"));
        Ok(member)
    }

    /// Like [`Cluster::add_coordinator`], for a node.
    pub fn add_node(&mut self, name: &str, extra: &[&str]) -> Result<Member> {
        let (endpoints, dir) = (self.endpoints.join(","), self.data_path(&format!("tls/{name}")));
        let mut flags = vec!["--coordinators", &endpoints];
        if self.ca.is_some() {
            flags.extend(["--cert-dir", &dir]);
        }
        let member = self.add("node", name, &[&flags, extra].concat())?;
        self.nodes.push(member.clone());
        Ok(member)
    }

    fn add(&mut self, role: &str, name: &str, flags: &[&str]) -> Result<Member> {
        let http = format!("127.0.0.1:{}", free_port()?);
        let common = [role, "--name", name, "--http-listen", &http];
        let mut arguments: Vec<_> = common.iter().chain(flags).map(ToString::to_string).collect();
        if self.ca.is_some() {
            let token = self.cli_ok(&["cluster", "join-token", "--role", role])?;
            arguments.extend(["--join-token".to_owned(), token.trim().to_owned()]);
        }
        let (program, folder) = (self.dev.binary.clone(), self.folder().to_owned());
        self.launches.push(Launch { name: name.to_owned(), program, arguments, folder });
        let pid = self.spawn(name, &format!("data/{name}.log"))?;
        Ok(Member { name: name.to_owned(), pid, http: format!("http://{http}") })
    }

    /// Kills a member if it is running, and forgets it and its endpoint. Its files remain, and the
    /// cluster is not told.
    pub fn remove(&mut self, name: &str) -> Result<()> {
        // An error means that the process has already exited.
        drop(process::signal(self.member(name)?.pid, Signal::KILL));
        self.wait_for_exit(name)?;
        if let Ok(address) = self.flag(name, "--listen") {
            self.endpoints.retain(|endpoint| !endpoint.ends_with(&address));
        }
        self.coordinators.retain(|member| member.name != name);
        self.nodes.retain(|member| member.name != name);
        self.launches.retain(|launch| launch.name != name);
        Ok(())
    }

    /// Returns the value of a flag on a member's command line.
    pub fn flag(&self, name: &str, flag: &str) -> Result<String> {
        let launches = self.launches.iter().filter(|launch| launch.name == name);
        let value = launches
            .flat_map(|launch| &launch.arguments)
            .skip_while(|argument| *argument != flag)
            .nth(1);
        value.cloned().with_context(|| format!("{name} has no {flag}"))
    }

    /// Adds or replaces a flag for the member's next [`Cluster::restart`].
    pub fn set_flag(&mut self, name: &str, flag: &str, value: &str) -> Result<()> {
        self.remove_flag(name, flag)?;
        self.launch(name)?.arguments.extend([flag, value].map(str::to_owned));
        Ok(())
    }

    /// Removes a flag and its value, if any, for the member's next [`Cluster::restart`].
    pub fn remove_flag(&mut self, name: &str, flag: &str) -> Result<()> {
        let mut removing = false;
        self.launch(name)?.arguments.retain(|argument| {
            if argument.starts_with("--") {
                removing = argument == flag;
            }
            !removing
        });
        Ok(())
    }

    /// Updates the PIDs of the members that `tidewire dev` restarted after a drill.
    pub fn refresh(&mut self) -> Result<()> {
        let saved: Announcement = serde_json::from_slice(&fs::read(self.data_path("dev.json"))?)?;
        for member in saved.coordinators.iter().chain(&saved.nodes) {
            if self.dev.members.iter().all(|known| known.pid() != member.pid) {
                // A member that has exited again needs no cleanup.
                self.dev.members.extend(ProcessHandle::open(member.pid).ok());
                self.set_pid(&member.name, member.pid);
            }
        }
        Ok(())
    }

    fn scheme(&self) -> &'static str {
        if self.ca.is_some() { "https://" } else { "http://" }
    }

    fn data_path(&self, name: &str) -> String {
        self.folder().join("data").join(name).display().to_string()
    }
}
