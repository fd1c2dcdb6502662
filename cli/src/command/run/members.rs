//! The configuration of the coordinator and the node of `tidewire run`.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::net::{TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tidewire_client::CommandError;
use tidewire_coordinator::{CoordinatorConfig, create_key_file};
use tidewire_node::NodeConfig;
use tidewire_shared::{HostPort, NodeName, Period, Remedy};

use super::POLL_INTERVAL;
use crate::args::CommonArgs;
use crate::args::run::RunArgs;
use crate::cert_dir::SECRET_KEY;
use crate::command::server::{enroll, settings_with_defaults};
use crate::target::{ClusterTarget, DEFAULT_ENDPOINT, variable};
use crate::{private_file, profile};

const COORDINATOR_NAME: &str = "c1";

/// Returns the default name of the node. Position records carry this name, which distinguishes them
/// from the records of a cluster with several nodes.
pub(crate) fn node_name() -> NodeName {
    "local".parse().expect("the name is valid")
}

pub(super) struct RunMembers {
    pub(super) coordinator: CoordinatorConfig,
    pub(super) node: NodeConfig,
    /// How the process reaches its own coordinator.
    pub(super) target: ClusterTarget,
    /// The private files of the coordinator and the client. The node refuses to read them for a
    /// document's `{file: PATH}`.
    pub(super) private_files: Vec<PathBuf>,
}

impl RunMembers {
    pub(super) fn configure(args: &RunArgs, common: &CommonArgs) -> Result<Self, CommandError> {
        let coordinator = coordinator_config(args)?;
        let target = local_target(&coordinator, common)?;
        if let Some(listen) = &args.console_listen {
            check_console(listen)?;
        }
        let mut flags = with_shared_flags(args, json!(args.shards));
        flags["name"] = json!(args.node_name);
        flags["httpListen"] = json!(args.node_http_listen);
        flags["allowCloudIdentity"] = json!(args.allow_cloud_identity.then_some(true));
        let defaults = [("name", json!(node_name())), ("coordinators", json!([]))];
        let mut node: NodeConfig =
            settings_with_defaults("node", args.node_config.as_deref(), &flags, &defaults)?;
        node.coordinators = target.urls();
        enroll::node(&mut node, None)?;
        if coordinator.tls.is_some() && node.tls.is_none() {
            return Err(CommandError::invalid(
                "node",
                "has no certificate, although the coordinator uses TLS",
            )
            .remedy("pass the node.yaml of `tidewire cluster init` to --node-config"));
        }
        let mut private_files = coordinator.private_files();
        private_files.extend(target.token_file.clone());
        Ok(Self { coordinator, node, target, private_files })
    }

    /// Fails if the coordinator's address is in use. Otherwise the documents could reach another
    /// cluster at that address, before the coordinator fails to bind it.
    pub(super) fn check_free(&self) -> Result<(), CommandError> {
        let listen = &self.coordinator.listen;
        let Err(error) = TcpListener::bind(listen) else { return Ok(()) };
        let remedy = Remedy::from(
            "if `tidewire run` is already running, add the documents to its files and send it SIGHUP",
        )
        .or("add --wait-for-stop to replace that process")
        .or(Remedy::run(
            "if `tidewire dev` is running, which has the same port by default, stop it or give it the documents",
            "tidewire apply -f FILE --start",
        ))
        .or("choose another --listen and --data-dir");
        Err(CommandError::invalid(
            format!("address {listen}"),
            format_args!("cannot listen: {error}"),
        )
        .remedy(remedy))
    }

    /// Waits while another process holds the address or the data directory. Returns whether it had
    /// to wait.
    pub(super) async fn wait_until_free(&self) -> bool {
        if !self.is_in_use() {
            return false;
        }
        tracing::info!("waiting for the process that has this address or data directory to stop");
        while self.is_in_use() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    fn is_in_use(&self) -> bool {
        let CoordinatorConfig { listen, http_listen, .. } = &self.coordinator;
        http_listen.iter().chain([listen]).any(|address| is_bound(address))
            || self.coordinator.data_files().iter().any(|path| is_locked(path))
    }
}

fn is_bound(address: &str) -> bool {
    TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

fn is_locked(path: &Path) -> bool {
    File::open(path)
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Adds the flags that apply to both members to the flags of one member.
fn with_shared_flags(args: &RunArgs, mut flags: Value) -> Value {
    for (key, value) in json!(args.allow).as_object().into_iter().flatten() {
        flags[key] = value.clone();
    }
    flags["allowDrills"] = json!(args.allow_drills.then_some(true));
    flags
}

/// Builds the coordinator's configuration. Enrolls the coordinator and creates its secret key, if
/// necessary.
fn coordinator_config(args: &RunArgs) -> Result<CoordinatorConfig, CommandError> {
    let data_dir = args.data_dir.as_ref().map(|dir| dir.to_string_lossy());
    let mut flags = with_shared_flags(
        args,
        json!({"listen": args.listen, "dataDir": data_dir, "httpListen": args.http_listen}),
    );
    flags["allowAnyone"] = json!(args.allow_anyone.then_some(true));
    let defaults = [
        ("name", json!(COORDINATOR_NAME)),
        ("listen", json!(DEFAULT_ENDPOINT)),
        ("dataDir", json!(default_data_dir())),
    ];
    let file = args.coordinator_config.as_deref();
    let mut config: CoordinatorConfig =
        settings_with_defaults("coordinator", file, &flags, &defaults)?;
    config.bootstrap |= config.join.is_empty() && config.peers.is_empty();
    config.validate()?;
    enroll::coordinator(&mut config, None)?;
    check_port(&config.listen)?;
    if !config.requires_tokens() && !config.allow_anyone {
        // Do not wait for an existing cluster, because such a coordinator listens only on loopback.
        config.bootstrap_wait.get_or_insert(Period(0));
    }
    if config.secret_key_file.is_none() {
        private_file::create_dir(&config.data_dir)?;
        create_key_file(config.secret_key_file.insert(config.data_dir.join(SECRET_KEY)))?;
    }
    Ok(config)
}

fn default_data_dir() -> Option<String> {
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")? + "/.local/state"))?;
    Some(state + "/tidewire")
}

/// Fails for port 0, because the node and the client need the address before it is bound.
fn check_port(listen: &str) -> Result<(), CommandError> {
    if HostPort::parse(listen).is_some_and(|address| address.port != 0) {
        return Ok(());
    }
    Err(CommandError::invalid(format!("--listen {listen}"), "has no fixed port")
        .remedy("use an address such as 127.0.0.1:7400"))
}

/// Fails if the console would listen on an address other than loopback. The console itself reports
/// any other problem of the address.
fn check_console(listen: &str) -> Result<(), CommandError> {
    if listen.to_socket_addrs().into_iter().flatten().all(|address| address.ip().is_loopback()) {
        return Ok(());
    }
    Err(CommandError::invalid(format!("--console-listen {listen}"), "is not a loopback address")
        .remedy(
            "forward the port with `ssh -L`, or run `tidewire console` as a process of its own",
        ))
}

/// Returns how the process reaches its own coordinator. With TLS, it uses the token of the client
/// options.
fn local_target(
    coordinator: &CoordinatorConfig,
    common: &CommonArgs,
) -> Result<ClusterTarget, CommandError> {
    let endpoints = vec![coordinator.advertise.as_ref().unwrap_or(&coordinator.listen).clone()];
    let Some(tls) = &coordinator.tls else {
        return Ok(ClusterTarget { endpoints, ..ClusterTarget::default() });
    };
    let ClusterTarget { token, token_file, .. } =
        profile::resolve(&common.target, common.profile.as_deref())?;
    if token.is_none() && token_file.is_none() {
        return Err(CommandError::invalid(
            "token",
            "is needed to apply documents to a coordinator with TLS",
        )
        .remedy("pass the admin.token of `tidewire cluster init` to --token-file"));
    }
    Ok(ClusterTarget {
        endpoints,
        ca: Some(tls.ca.clone()),
        token,
        token_file,
        ..ClusterTarget::default()
    })
}
