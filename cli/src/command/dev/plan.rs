//! Builds the command lines for the processes of a development cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use serde::Serialize;

use crate::args::server::DevArgs;
use crate::failure::Failure;

/// The cluster layout. Saved in `DIR/dev.json` so that a killed child can be restarted manually.
#[derive(Debug, Serialize)]
pub(super) struct Plan {
    pub(super) endpoints: Vec<String>,
    pub(super) dir: PathBuf,
    pub(super) coordinators: Vec<Member>,
    pub(super) nodes: Vec<Member>,
}

/// One process of the cluster.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Member {
    pub(super) name: String,
    /// Program and arguments.
    pub(super) command: Vec<String>,
    /// File that receives stdout and stderr.
    pub(super) log: PathBuf,
    #[serde(skip)]
    pub(super) is_node: bool,
}

impl Plan {
    pub(super) fn new(args: &DevArgs, dir: &Path) -> Result<Self, Failure> {
        let program = std::env::current_exe().map_err(|error| Failure::failed("program", error))?;
        let program = program.to_string_lossy().into_owned();
        let ports = ports(args.port, args.coordinators)?;
        let addresses: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let endpoints: Vec<_> =
            addresses.iter().map(|address| format!("http://{address}")).collect();
        let named = || (1_u16..).zip(&addresses).map(|(number, at)| (format!("c{number}"), at));
        let peers: Vec<_> = named().map(|(name, address)| format!("{name}={address}")).collect();
        let coordinators = named().map(|(name, address)| {
            let data = dir.join(&name).to_string_lossy().into_owned();
            let key = secret_key(dir).to_string_lossy().into_owned();
            let arguments = [
                "--name",
                &name,
                "--listen",
                address,
                "--data-dir",
                &data,
                "--peers",
                &peers.join(","),
                // The peer list is complete, so there is no unknown member to wait for.
                "--bootstrap-wait",
                "0s",
                "--secret-key-file",
                &key,
            ];
            Member::new(&program, "coordinator", &name, dir, &arguments)
        });
        let coordinators = coordinators.collect();
        let nodes = (1..=args.nodes).map(|number| {
            let name = format!("node-{number}");
            let endpoints = endpoints.join(",");
            let arguments = ["--name", &name, "--coordinators", &endpoints, "--drain", "5s"];
            Member::new(&program, "node", &name, dir, &arguments)
        });
        let nodes = nodes.collect();
        Ok(Self { endpoints, dir: dir.to_path_buf(), coordinators, nodes })
    }

    /// Returns all processes in startup order.
    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.coordinators.iter().chain(&self.nodes)
    }

    /// Writes `DIR/dev.json`, and generates the secret encryption key if it is missing.
    pub(super) fn save(&self) -> Result<(), Failure> {
        tidewire_coordinator::create_key_file(&secret_key(&self.dir))?;
        let path = self.dir.join("dev.json");
        let text = serde_json::to_string_pretty(self).map_err(std::io::Error::other);
        text.and_then(|text| std::fs::write(&path, text)).map_err(|error| {
            Failure::failed(path.display().to_string(), error)
                .remedy("free disk space, or choose another directory with --dir")
        })
    }
}

impl Member {
    fn new(program: &str, kind: &str, name: &str, dir: &Path, arguments: &[&str]) -> Self {
        let argv = [program, kind].into_iter().chain(arguments.iter().copied());
        Self {
            name: name.to_owned(),
            command: argv.map(str::to_owned).collect(),
            log: dir.join(format!("{name}.log")),
            is_node: kind == "node",
        }
    }
}

/// Returns the path of the encryption key for stored secrets.
fn secret_key(dir: &Path) -> PathBuf {
    dir.join("secret.key")
}

/// Returns `count` consecutive free ports starting at `first`, or any free ports if `first` is 0.
fn ports(first: u16, count: u16) -> Result<Vec<u16>, Failure> {
    // Keep all listeners open until the end, so that no port is chosen twice.
    let mut listeners = Vec::new();
    for offset in 0..count {
        let wanted = if first == 0 { 0 } else { first.saturating_add(offset) };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted)).and_then(|listener| {
            let port = listener.local_addr()?.port();
            Ok((listener, port))
        });
        listeners.push(listener.map_err(|error| {
            Failure::failed(format!("port {wanted}"), error)
                .remedy("choose another port with --port; 0 selects free ports")
        })?);
    }
    Ok(listeners.into_iter().map(|(_, port)| port).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(port: u16) -> DevArgs {
        DevArgs { dir: None, coordinators: 3, nodes: 2, port, json: false }
    }

    #[test]
    fn plan_lists_a_standalone_command_per_process() {
        let plan = Plan::new(&args(0), Path::new("/data")).expect("a plan");
        let names: Vec<_> = plan.members().map(|member| member.name.as_str()).collect();
        assert_eq!(names, ["c1", "c2", "c3", "node-1", "node-2"]);
        let started = plan.coordinators[1].command.join(" ");
        assert!(started.contains(" coordinator --name c2 --listen 127.0.0.1:"), "{started}");
        assert!(
            plan.members().all(|member| !member.command.contains(&"--exit-with-parent".into()))
        );
        assert_eq!(plan.endpoints.len(), 3);
    }

    #[test]
    fn error_names_port_in_use() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = taken.local_addr().expect("an address").port();
        let failure = Plan::new(&args(port), Path::new("/data")).expect_err("it is taken");
        assert_eq!(failure.object, format!("port {port}"));
    }
}
