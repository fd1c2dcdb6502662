//! Arguments of `tidewire run`.

use std::path::PathBuf;

use tidewire_shared::NodeName;

use super::apply::WaiveArgs;
use super::secret::AllowListArgs;
use super::server::ShardArgs;

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// File with one or more documents, or directory of .yaml, .yml and .json files.
    #[arg(short, long = "file", value_name = "PATH", required = true, num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
    /// Directory for the state of the tasks; ~/.local/state/tidewire by default.
    #[arg(long, value_name = "DIR", env = "TIDEWIRE_RUN_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Address of the API; 127.0.0.1:7400 by default. Any but a loopback address needs the
    /// credentials of --coordinator-config, or --allow-anyone.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_RUN_LISTEN")]
    pub(crate) listen: Option<String>,
    /// Loopback address of the web console; by default 127.0.0.1:7490, or a free port if that is in
    /// use.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_RUN_CONSOLE_LISTEN")]
    pub(crate) console_listen: Option<String>,
    /// Address on which to serve the coordinator's /metrics, /healthz and /readyz; off by default.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_COORDINATOR_HTTP_LISTEN")]
    pub(crate) http_listen: Option<String>,
    /// The same for the node.
    #[arg(long, value_name = "HOST:PORT", env = "TIDEWIRE_NODE_HTTP_LISTEN")]
    pub(crate) node_http_listen: Option<String>,
    /// Configuration file of the coordinator, such as one from `tidewire cluster init`. With TLS,
    /// the documents are applied with the token of the client options.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_RUN_COORDINATOR_CONFIG")]
    pub(crate) coordinator_config: Option<PathBuf>,
    /// Configuration file of the node.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_RUN_NODE_CONFIG")]
    pub(crate) node_config: Option<PathBuf>,
    /// Name of the node; `local` by default. An empty data directory continues only the tasks that
    /// this node ran.
    #[arg(long, value_name = "NAME", env = "TIDEWIRE_NODE_NAME")]
    pub(crate) node_name: Option<NodeName>,
    #[command(flatten)]
    pub(crate) shards: ShardArgs,
    /// Without credentials, make anyone who can reach the API or the console an administrator, and
    /// not only root, this user and the group `tidewire`.
    #[arg(long, env = "TIDEWIRE_ALLOW_ANYONE")]
    pub(crate) allow_anyone: bool,
    /// Allow `tidewire drill` to kill or freeze this process.
    #[arg(long)]
    pub(crate) allow_drills: bool,
    #[command(flatten)]
    pub(crate) allow: AllowListArgs,
    /// Allow documents to log in with this machine's own AWS identity.
    #[arg(long, env = "TIDEWIRE_ALLOW_CLOUD_IDENTITY")]
    pub(crate) allow_cloud_identity: bool,
    #[command(flatten)]
    pub(crate) waive: WaiveArgs,
    /// If another `tidewire run` has the same tasks, address or data directory, wait until it has
    /// stopped.
    #[arg(long, env = "TIDEWIRE_RUN_WAIT_FOR_STOP")]
    pub(crate) wait_for_stop: bool,
    /// With an empty data directory, continue a task although its database looks like a restored
    /// copy.
    #[arg(long)]
    pub(crate) source_moved: bool,
    /// Only check that the documents are valid, and exit.
    #[arg(long)]
    pub(crate) check: bool,
    /// Exit when stdin closes, which happens when the parent process dies.
    #[arg(long, hide = true)]
    pub(crate) exit_with_parent: bool,
}
