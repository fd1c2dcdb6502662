//! Node startup configuration.

use serde::{Deserialize, Serialize};
use tidewire_shared::Period;

/// Settings of a node (flags, environment or a file; see docs/guides/deployment.md).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NodeConfig {
    /// Name of the node; one process at a time may use it.
    pub name: tidewire_shared::NodeName,
    /// Coordinator endpoints, as `http://host:port`. One reachable coordinator is enough.
    pub coordinators: Vec<String>,
    /// `host:port` on which to serve `/metrics`, `/healthz` and `/readyz` over plain HTTP.
    #[serde(default)]
    pub http_listen: Option<String>,
    /// Maximum number of shards on this node.
    #[serde(default = "NodeConfig::default_capacity")]
    pub capacity: u32,
    /// Rack or availability zone of the node, as in the brokers' `broker.rack`. Copies use it as
    /// `client.rack` of their source, unless they set that property.
    #[serde(default)]
    pub rack: Option<String>,
    /// How long a graceful shutdown waits for shards to be handed over to other nodes.
    #[serde(default = "NodeConfig::default_drain")]
    pub drain: Period,
    /// File containing a join token, read only if `certDir` has no valid certificate.
    /// `--join-token` and `TIDEWIRE_JOIN_TOKEN` take the token itself.
    #[serde(default)]
    pub join_token_file: Option<std::path::PathBuf>,
    /// Directory for enrolled credentials, from which the command fills in `tls`. Required with a
    /// join token.
    #[serde(default)]
    pub cert_dir: Option<std::path::PathBuf>,
    /// Files and directories that documents may read. Only a plaintext server without `allowFiles`
    /// and `allowEnv` is unrestricted.
    #[serde(default)]
    pub allow_files: Option<Vec<std::path::PathBuf>>,
    /// Environment variables that documents may read, as names or `PREFIX*`.
    #[serde(default)]
    pub allow_env: Option<Vec<String>>,
    /// Allow documents to log in with this machine's own AWS identity.
    #[serde(default)]
    pub allow_cloud_identity: bool,
    /// Certificates for TLS: the PEM files `ca`, `cert` and `key`, and an optional `mode` of
    /// `allow`, `prefer` or `require`. Without them, all traffic is plaintext.
    #[serde(default)]
    pub tls: Option<tidewire_tls::TlsConfig>,
    /// Allow drills to kill or freeze this process.
    #[serde(default)]
    pub allow_drills: bool,
}

impl NodeConfig {
    /// Returns the default shard limit. It is bounded by threads: each shard's producer has its
    /// own.
    #[must_use]
    pub fn default_capacity() -> u32 {
        100
    }

    /// Returns the default drain timeout, which allows all shards to move before a service manager
    /// kills the process.
    #[must_use]
    pub fn default_drain() -> Period {
        Period::from_secs(20)
    }
}
