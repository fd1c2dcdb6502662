//! Arguments of `tidewire token`.

use clap::Subcommand;
use tidewire_shared::TokenName;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenSubcommand {
    /// Create an API token and print it; it cannot be shown again.
    #[command(after_help = "Examples:
  tidewire token create alice --role operator --ttl 30d
  tidewire token create dashboard --role viewer --ttl never -o json")]
    Create {
        /// Token name, which identifies its holder in the audit log.
        name: TokenName,
        /// A viewer reads status, an operator also manages tasks, and an admin also manages the
        /// cluster.
        #[arg(long, value_parser = ["viewer", "operator", "admin"], ignore_case = true)]
        role: String,
        /// Time until the token expires, or `never`.
        #[arg(long, value_name = "DURATION", default_value = "90d")]
        ttl: String,
    },
    /// List API tokens and join tokens; their secrets are never shown.
    #[command(after_help = "Example:
  tidewire token list -o json")]
    List,
    /// Revoke an API token or a join token, and end the streams that use it.
    #[command(after_help = "Example:
  tidewire token revoke alice")]
    Revoke {
        /// Token names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<TokenName>,
    },
    /// Generate an admin token offline, with the hash to set as the coordinators' adminTokenHash.
    #[command(after_help = "Example: get a first admin token, or replace a lost one
  tidewire token generate -o json")]
    Generate,
}
