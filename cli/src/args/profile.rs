//! Arguments of `tidewire profile`.

use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Create or update a profile from the connection flags.
    ///
    /// Stores --endpoint, --ca, --token, --token-file, --cert, --key and --insecure, and keeps the
    /// settings that are not given. The first profile becomes the current one.
    #[command(after_help = "Examples:
  tidewire profile set prod --from cluster/admin/profile.yaml
  tidewire profile set staging --endpoint https://c1.example:7400 --ca ca.crt --token-file - < my.token")]
    Set {
        /// Profile name.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Start from the profile.yaml that `tidewire cluster init` wrote.
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
    },
    /// Choose the profile for commands that name none.
    #[command(after_help = "Example:
  tidewire profile use prod")]
    Use {
        /// Profile name.
        name: String,
    },
    /// List the profiles, without their tokens.
    #[command(after_help = "Example:
  tidewire profile list")]
    List,
    /// Delete a profile; its token stays valid.
    #[command(after_help = "Example:
  tidewire profile delete staging")]
    Delete {
        /// Profile name.
        name: String,
    },
}
