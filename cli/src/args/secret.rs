//! Arguments of `tidewire secret`, and the flags that limit which local secrets a server reads.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;
use tidewire_shared::SecretName;

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Store or replace a secret; running tasks that use it switch to the new value.
    #[command(
        after_help = "Examples: prompt for the value, or read a pipe or file (the final newline is removed)
  tidewire secret set shop
  pass show shop | tidewire secret set shop
  tidewire secret set shop-ca --file /etc/ssl/shop.pem

Documents reference it with `password: {secret: shop}`"
    )]
    Set {
        /// Secret name.
        name: SecretName,
        /// Read the value from this file instead of the terminal or stdin.
        #[arg(long, value_name = "PATH")]
        file: Option<PathBuf>,
    },
    /// List all secrets and what uses them; values are never shown.
    #[command(after_help = "Example:
  tidewire secret list -o json")]
    List,
    /// Encrypt all secrets with the first key in the coordinators' key file, to rotate the key.
    ///
    /// Refused unless every coordinator is running and lists the same key first. No task restarts.
    #[command(after_help = "Example: after adding a new first line to every coordinator's key file
  tidewire secret reseal")]
    Reseal,
    /// Delete an unused secret.
    #[command(after_help = "Example:
  tidewire secret delete shop")]
    Delete {
        /// Secret names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<SecretName>,
    },
}

// The flags of both servers. They serialize to keys of the configuration file.
#[derive(Debug, Args, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AllowListArgs {
    /// Files and directories that documents may read with `{file: PATH}`; `allowFiles` in the
    /// configuration file. Default: none with TLS or --allow-env, otherwise all.
    #[arg(
        long = "allow-file",
        value_delimiter = ',',
        value_name = "PATH,…",
        env = "TIDEWIRE_ALLOW_FILES"
    )]
    allow_files: Option<Vec<PathBuf>>,
    /// Variables that documents may read with `{env: NAME}`, as names or `PREFIX*`. Default: none
    /// with TLS or --allow-file, otherwise all.
    #[arg(long, value_delimiter = ',', value_name = "NAME,…", env = "TIDEWIRE_ALLOW_ENV")]
    allow_env: Option<Vec<String>>,
}
