//! Builds the command lines for the processes of a development cluster.

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

use serde::Serialize;
use tidewire_client::CommandError;
use tidewire_shared::Remedy;
use tidewire_tls::CertificateRole;

use super::credentials::DevCredentials;
use crate::args::server::DevArgs;
use crate::cert_dir::SECRET_KEY;
use crate::private_file;

/// The cluster layout. Saved in `DIR/dev.json` so that a killed child can be restarted manually.
#[derive(Debug, Serialize)]
pub(super) struct DevPlan {
    pub(super) endpoints: Vec<String>,
    pub(super) dir: PathBuf,
    pub(super) coordinators: Vec<DevMember>,
    pub(super) nodes: Vec<DevMember>,
    #[serde(skip)]
    pub(super) credentials: Option<DevCredentials>,
}

/// One process of the cluster.
#[derive(Clone, Debug, Serialize)]
pub(super) struct DevMember {
    pub(super) name: String,
    /// Program and arguments.
    pub(super) command: Vec<String>,
    /// File that receives stdout and stderr.
    pub(super) log: PathBuf,
    /// Base URL of the metrics and health endpoints.
    pub(super) http: String,
    /// The latest process that `tidewire dev` started for this member.
    pub(super) pid: u32,
    #[serde(skip)]
    pub(super) is_node: bool,
}

impl DevPlan {
    /// Chooses the ports, and creates the keys and certificates in `dir`.
    pub(super) fn new(args: &DevArgs, dir: &Path) -> Result<Self, CommandError> {
        let program =
            std::env::current_exe().map_err(|error| CommandError::failed("program", error))?;
        let mut ports = Ports::default();
        let addresses = ports.reserve("--port", args.port, args.coordinators)?;
        let http = ports.reserve("--http-port", args.http_port, args.coordinators + args.nodes)?;
        let (coordinator_http, node_http) = http.split_at(addresses.len());

        tidewire_coordinator::create_key_file(&dir.join(SECRET_KEY))?;
        let credentials = DevCredentials::open(dir, args.secure)?;

        let member = |role: CertificateRole, name: String, http: &str, flags: &[&str]| {
            let is_node = role == CertificateRole::Node;
            let mut command = vec![program.display().to_string(), role.to_string()];
            let flags = [&["--name", &name], flags, &["--http-listen", http, "--allow-drills"]];
            command.extend(flags.concat().into_iter().map(str::to_owned));
            if let Some(credentials) = &credentials {
                command.extend(credentials.issue(&dir.join("tls").join(&name), role, &name)?);
            }
            command.extend_from_slice(if is_node { &args.node_arg } else { &args.coordinator_arg });
            let log = dir.join(format!("{name}.log"));
            let http = format!("http://{http}");
            Ok(DevMember { name, command, log, http, pid: 0, is_node })
        };

        let scheme = if credentials.is_some() { "https" } else { "http" };
        let endpoints: Vec<_> =
            addresses.iter().map(|address| format!("{scheme}://{address}")).collect();
        let named = || (1_u16..).zip(&addresses).map(|(number, at)| (format!("c{number}"), at));
        let peers: Vec<_> = named().map(|(name, address)| format!("{name}={address}")).collect();
        let peers = peers.join(",");

        let coordinators = named().zip(coordinator_http).map(|((name, address), http)| {
            let [data, key] = [&name, SECRET_KEY].map(|file| dir.join(file).display().to_string());
            let flags = [
                ["--listen", address],
                ["--data-dir", &data],
                ["--peers", &peers],
                // The peer list is complete, so there is no unknown member to wait for.
                ["--bootstrap-wait", "0s"],
                ["--secret-key-file", &key],
            ];
            let mut flags = flags.concat();
            flags.extend(args.allow_anyone.then_some("--allow-anyone"));
            member(CertificateRole::Coordinator, name, http, &flags)
        });
        let coordinators = coordinators.collect::<Result<_, CommandError>>()?;

        let nodes = (1_u16..).zip(node_http).map(|(number, http)| {
            let flags = ["--coordinators", &endpoints.join(","), "--drain", "5s"];
            member(CertificateRole::Node, format!("node-{number}"), http, &flags)
        });
        let nodes = nodes.collect::<Result<_, _>>()?;

        Ok(Self { endpoints, dir: dir.to_path_buf(), coordinators, nodes, credentials })
    }

    /// Returns all processes in startup order.
    pub(super) fn members(&mut self) -> impl Iterator<Item = &mut DevMember> {
        self.coordinators.iter_mut().chain(&mut self.nodes)
    }

    /// Writes `DIR/dev.json`.
    pub(super) fn save(&self) -> Result<(), CommandError> {
        let text = serde_json::to_string_pretty(self)
            .map_err(|error| CommandError::failed("dev.json", error))?;
        private_file::replace(&self.dir.join("dev.json"), text)
    }
}

/// Keeps ports bound until it is dropped, so that none is chosen twice.
#[derive(Default)]
struct Ports(Vec<TcpListener>);

impl Ports {
    /// Returns `count` addresses with consecutive ports from `first`, or any ports if `first` is 0.
    fn reserve(&mut self, flag: &str, first: u16, count: u16) -> Result<Vec<String>, CommandError> {
        let mut addresses = Vec::new();
        for offset in 0..count {
            let port = if first == 0 { 0 } else { first.saturating_add(offset) };
            let unavailable = |error| {
                CommandError::failed(format!("port {port}"), error).remedy(
                    Remedy::from(
                        "stop the other `tidewire dev` or `tidewire run` if one is running",
                    )
                    .or(format!("choose another port with {flag} (0 selects free ports)")),
                )
            };
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(unavailable)?;
            let address = listener.local_addr().map_err(unavailable)?;
            self.0.push(listener);
            addresses.push(address.to_string());
        }
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Args, CliCommand};

    fn args(port: u16) -> DevArgs {
        let argv = ["tidewire", "dev", "--port", &port.to_string()];
        let CliCommand::Dev(args) = Args::parse_from(argv).command else { panic!() };
        args
    }

    #[test]
    fn secure_directory_keeps_its_ca_and_token() {
        let dir = tempfile::tempdir().unwrap();
        let start = |secure| {
            let plan = DevPlan::new(&DevArgs { secure, ..args(0) }, dir.path()).unwrap();
            let saved = serde_json::to_string(&plan).unwrap();
            let DevCredentials { ca, token, .. } = plan.credentials.unwrap();
            assert!(saved.contains("https://") && !saved.contains(token.expose()));
            (std::fs::read(ca).unwrap(), token.expose().to_owned())
        };
        let first = start(true);
        assert_eq!(start(true), first);
        assert_eq!(start(false), first);
    }

    #[test]
    fn plan_lists_a_standalone_command_per_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = DevPlan::new(&args(0), dir.path()).expect("a plan");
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
        let failure = DevPlan::new(&args(port), Path::new("/data")).expect_err("it is taken");
        assert_eq!(failure.object, format!("port {port}"));
    }
}
