//! Arguments of `tidewire secret`.

use std::path::PathBuf;

use clap::Subcommand;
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
    /// Delete an unused secret.
    #[command(after_help = "Example:
  tidewire secret delete shop")]
    Delete {
        /// Secret name.
        name: SecretName,
    },
}
