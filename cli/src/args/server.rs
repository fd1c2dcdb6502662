//! Arguments of `tidewire coordinator`, `tidewire node` and `tidewire dev`.
//!
//! The flags of a server serialize to the keys of its configuration file.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use serde::{Serialize, Serializer};
use tidewire_shared::{NodeName, Period};

use super::tls::TlsArgs;

#[derive(Debug, ClapArgs, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CoordinatorArgs {
    /// Coordinator name, unique in the cluster.
    #[arg(long, env = "TIDEWIRE_COORDINATOR_NAME")]
    pub(crate) name: Option<String>,
    /// Address to listen on for clients, nodes and other coordinators.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_COORDINATOR_LISTEN")]
    pub(crate) listen: Option<String>,
    /// Address that other processes use to reach this coordinator; defaults to --listen.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_COORDINATOR_ADVERTISE")]
    pub(crate) advertise: Option<String>,
    /// Address on which to serve /metrics, /healthz and /readyz over plain HTTP; off by default.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_COORDINATOR_HTTP_LISTEN")]
    pub(crate) http_listen: Option<String>,
    /// Dedicated directory for the Raft log and state.
    #[arg(long, value_name = "DIR", env = "TIDEWIRE_COORDINATOR_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Create a new cluster with this coordinator as its only member.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) bootstrap: bool,
    /// How long to listen for an existing cluster before creating one; 5s with default timing. 0s
    /// skips the check.
    #[arg(long, value_name = "DURATION", env = "TIDEWIRE_COORDINATOR_BOOTSTRAP_WAIT")]
    pub(crate) bootstrap_wait: Option<Period>,
    /// Coordinators of an existing cluster to join.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "HOST:PORT,…",
        env = "TIDEWIRE_COORDINATOR_JOIN"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) join: Vec<String>,
    /// All initial coordinators of a new cluster, including this one.
    #[arg(long, value_delimiter = ',', value_name = "NAME=HOST:PORT,…", env = "TIDEWIRE_COORDINATOR_PEERS", value_parser = peer)]
    #[serde(serialize_with = "as_map", skip_serializing_if = "Vec::is_empty")]
    pub(crate) peers: Vec<(String, String)>,
    /// File with the encryption key for stored secrets; all coordinators need the same key.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_SECRET_KEY_FILE")]
    pub(crate) secret_key_file: Option<PathBuf>,
    /// File with the CA's private key, with which the leader enrolls new members.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_CA_KEY_FILE")]
    pub(crate) ca_key_file: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) enroll: super::setup::EnrollArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) allow: super::secret::AllowListArgs,
    #[command(flatten)]
    #[serde(skip_serializing_if = "TlsArgs::is_empty")]
    pub(crate) tls: TlsArgs,
    /// Maximum number of client connections; 1024 by default. Members are counted separately.
    #[arg(long, value_name = "COUNT", env = "TIDEWIRE_COORDINATOR_MAX_CONNECTIONS")]
    pub(crate) max_connections: Option<std::num::NonZeroUsize>,
    /// Hash of an admin token to import once, from `tidewire token generate`.
    #[arg(long, value_name = "HASH", env = "TIDEWIRE_ADMIN_TOKEN_HASH")]
    pub(crate) admin_token_hash: Option<String>,
    /// Make anyone who can reach this coordinator an administrator, unless it requires TLS.
    #[arg(long, env = "TIDEWIRE_ALLOW_ANYONE")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_anyone: bool,
    /// Allow `tidewire drill` to kill this process while it is the leader.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_drills: bool,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) process: ProcessArgs,
}

fn as_map<S: Serializer>(pairs: &[(String, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().cloned())
}

fn peer(text: &str) -> Result<(String, String), String> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=HOST:PORT")?;
    Ok((name.to_owned(), address.to_owned()))
}

#[derive(Debug, ClapArgs, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NodeArgs {
    /// Node name; only one process at a time can use it.
    #[arg(long, env = "TIDEWIRE_NODE_NAME")]
    pub(crate) name: Option<NodeName>,
    /// Coordinator endpoints; any one of them is enough.
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "URL[,URL]",
        env = "TIDEWIRE_NODE_COORDINATORS"
    )]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) coordinators: Vec<String>,
    /// Address on which to serve /metrics, /healthz and /readyz over plain HTTP; off by default.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_NODE_HTTP_LISTEN")]
    pub(crate) http_listen: Option<String>,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) shards: ShardArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) enroll: super::setup::EnrollArgs,
    #[command(flatten)]
    #[serde(flatten)]
    pub(crate) allow: super::secret::AllowListArgs,
    #[command(flatten)]
    #[serde(skip_serializing_if = "TlsArgs::is_empty")]
    pub(crate) tls: TlsArgs,
    /// Allow documents to log in with this machine's own AWS identity.
    #[arg(long, env = "TIDEWIRE_ALLOW_CLOUD_IDENTITY")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_cloud_identity: bool,
    /// Allow `tidewire drill` to kill or freeze this process.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) allow_drills: bool,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) process: ProcessArgs,
}

// The settings of a node that `tidewire run` has under the same names.
#[derive(Debug, ClapArgs, Serialize)]
pub(crate) struct ShardArgs {
    /// Maximum number of shards to run.
    #[arg(long, env = "TIDEWIRE_NODE_CAPACITY")]
    pub(crate) capacity: Option<u32>,
    /// Rack or availability zone, in which copy tasks prefer to read their source.
    #[arg(long, env = "TIDEWIRE_NODE_RACK")]
    pub(crate) rack: Option<String>,
    /// Maximum time to wait at shutdown for shards to move to other nodes.
    #[arg(long, value_name = "DURATION", env = "TIDEWIRE_NODE_DRAIN")]
    pub(crate) drain: Option<Period>,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct ProcessArgs {
    /// YAML configuration file; its keys are the flags in camelCase, and flags take precedence.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Exit with code 8 instead of 2 once removed from the cluster or revoked, so that a supervisor
    /// can tell that a restart will not help.
    #[arg(long, env = "TIDEWIRE_DISTINCT_REMOVAL_CODE")]
    pub(crate) distinct_removal_code: bool,
    /// Exit when stdin closes, which happens when the parent process dies.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct DevArgs {
    /// Directory for data and logs; defaults to a new temporary directory. Delete tasks before
    /// discarding the cluster, or their replication slots will keep retaining WAL on the source.
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Number of coordinators.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=5))]
    pub(crate) coordinators: u16,
    /// Number of nodes.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=20))]
    pub(crate) nodes: u16,
    /// Port of the first coordinator; the others use the following ports. 0 selects free ports.
    #[arg(long, default_value_t = 7400)]
    pub(crate) port: u16,
    /// First port for metrics and health endpoints, one per process. 0 selects free ports.
    #[arg(long, value_name = "PORT", default_value_t = 0, env = "TIDEWIRE_DEV_HTTP_PORT")]
    pub(crate) http_port: u16,
    /// Port of the web console. Defaults to 7490, or to a free port if that is in use.
    #[arg(long, value_name = "PORT")]
    pub(crate) console_port: Option<u16>,
    /// Require TLS and tokens. The directory keeps its CA and admin token, and stays secure.
    #[arg(long)]
    pub(crate) secure: bool,
    /// Without --secure, make every user of this machine an administrator, and not only root, this
    /// user and the group `tidewire`.
    #[arg(long, env = "TIDEWIRE_ALLOW_ANYONE")]
    pub(crate) allow_anyone: bool,
    /// Additional argument for every coordinator; can be repeated.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) coordinator_arg: Vec<String>,
    /// Additional argument for every node, such as `--allow-env=PGPASSWORD`; can be repeated.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) node_arg: Vec<String>,
    /// Print one line of JSON when the cluster is ready.
    #[arg(long)]
    pub(crate) json: bool,
}
