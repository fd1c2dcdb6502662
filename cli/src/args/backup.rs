//! Arguments of `tidewire cluster backup` and `tidewire cluster restore`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use tidewire_shared::NodeName;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Write the cluster's state to one encrypted file.
    ///
    /// A restore needs the coordinators' key file, so keep a copy of it apart from the backups.
    #[command(after_help = "Example:
  tidewire cluster backup tidewire.backup")]
    Backup(BackupArgs),
    /// Create the data directory of a restored cluster, from a backup or a surviving data
    /// directory.
    ///
    /// Works offline. Stop all old coordinators first, and restore on one coordinator only: the
    /// others join it with empty data directories.
    #[command(after_help = "Examples:
  tidewire cluster restore tidewire.backup --config /etc/tidewire/coordinator/coordinator.yaml
  tidewire cluster restore /var/lib/tidewire/c2.old --name c2 --data-dir /var/lib/tidewire/c2")]
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to write, or `-` for stdout. An earlier backup at this path is replaced atomically.
    pub(crate) file: PathBuf,
    /// Key to encrypt with if the coordinators have none; created if missing.
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A backup file, `-` for one on stdin, or the data directory of a stopped coordinator. It is
    /// not modified.
    pub(crate) source: PathBuf,
    /// The coordinator's configuration file, for its name, data directory and key file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Pause all running tasks, so that you can review them first.
    #[arg(long)]
    pub(crate) pause: bool,
    /// Keep the backup's tokens, even those revoked since, instead of issuing one new admin token.
    #[arg(long)]
    pub(crate) keep_tokens: bool,
}

// These flags serialize to the keys of the configuration file.
#[derive(Debug, Args, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TargetArgs {
    /// Name of the coordinator that will use the directory.
    #[arg(long, env = "TIDEWIRE_COORDINATOR_NAME")]
    name: Option<NodeName>,
    /// Empty data directory to restore into; created if missing.
    #[arg(long, value_name = "DIR", env = "TIDEWIRE_COORDINATOR_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// File with the key that was in use when the backup was taken.
    #[arg(long, value_name = "FILE", env = "TIDEWIRE_SECRET_KEY_FILE")]
    secret_key_file: Option<PathBuf>,
    /// The coordinator's configured admin token hash, which is revoked with the other tokens.
    #[arg(long, value_name = "HASH", env = "TIDEWIRE_ADMIN_TOKEN_HASH")]
    admin_token_hash: Option<String>,
}
