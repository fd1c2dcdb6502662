//! Arguments of `tidewire alert`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use tidewire_shared::{ChannelName, TaskName};

#[derive(Debug, Subcommand)]
pub(crate) enum AlertCommand {
    /// Create or update an alert channel.
    #[command(after_help = CHANNEL_EXAMPLE)]
    Apply {
        /// Channel document; `-` reads stdin.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// List all channels and the state of every task's alerts.
    #[command(after_help = "Examples:
  tidewire alert list
  tidewire alert list -o wide")]
    List,
    /// Show a channel, with secrets redacted.
    #[command(after_help = "Example:
  tidewire alert get ops -o yaml")]
    #[command(visible_alias = "describe")]
    Get {
        /// Channel names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<ChannelName>,
    },
    /// Delete a channel that no alert uses.
    #[command(after_help = "Example:
  tidewire alert delete ops")]
    Delete {
        /// Channel names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<ChannelName>,
    },
    /// Show sent alerts and their delivery status.
    #[command(after_help = "Examples:
  tidewire alert history
  tidewire alert history --task orders -o json")]
    History {
        /// Show only this task's alerts.
        #[arg(long, value_name = "NAME")]
        task: Option<TaskName>,
        /// Show only the N most recent alerts.
        #[arg(long, value_name = "N", default_value_t = 100)]
        last: usize,
    },
    /// Send a test message to a channel and show its delivery status.
    #[command(after_help = "Examples:
  tidewire alert test ops
  tidewire alert test -f ops.yaml -o json")]
    Test(ChannelTestArgs),
}

const CHANNEL_EXAMPLE: &str = "Example:
  tidewire alert apply -f ops.yaml

A webhook channel, which task alerts reference with `to: [ops]`:
  apiVersion: tidewire/v2
  kind: webhook_channel
  name: ops
  url: {env: OPS_HOOK}         # https://…; read by the leading coordinator
  shape: dingtalk              # plain, slack, dingtalk, feishu, wecom
  sign: {env: OPS_SIGN}        # for dingtalk, feishu and plain

An email channel:
  apiVersion: tidewire/v2
  kind: mail_channel
  name: ops-mail
  server: smtp.example.com:587
  security: starttls           # starttls, tls, none
  user: tidewire
  password: {env: SMTP_PASSWORD}
  from: Tidewire <tidewire@example.com>
  to: [ops@example.com]";

#[derive(Debug, ClapArgs)]
#[group(required = true, multiple = false)]
pub(crate) struct ChannelTestArgs {
    /// Name of a registered channel.
    pub(crate) name: Option<ChannelName>,
    /// Channel document; `-` reads stdin.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}
