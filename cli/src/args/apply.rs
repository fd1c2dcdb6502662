//! Arguments of `tidewire apply`, and the options that it shares with `tidewire task`.

use std::path::PathBuf;

use clap::Args as ClapArgs;
use tidewire_proto::admin::v1 as pb;

use super::goal::WaitGoal;

#[derive(Debug, ClapArgs)]
pub(crate) struct ApplyArgs {
    /// File with one or more documents, directory of .yaml, .yml and .json files, or `-` for stdin.
    #[arg(short, long = "file", value_name = "PATH", required = true, num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
    /// Check the documents and their references, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Show how the documents differ from those in the cluster, and change nothing.
    #[arg(long)]
    pub(crate) diff: bool,
    /// Also delete every task, channel and connection of the cluster that the directory neither
    /// declares nor uses. Asks first.
    #[arg(long)]
    pub(crate) prune: bool,
    /// Confirm what --prune deletes, and edits that make hidden rows or columns visible.
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) tasks: TaskOptions,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct DeleteDocumentsArgs {
    /// File with one or more documents, directory of .yaml, .yml and .json files, or `-` for stdin.
    #[arg(short, long = "file", value_name = "PATH", required = true, num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
    /// Skip the confirmation prompt.
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct TaskOptions {
    /// Also start or resume each applied task.
    #[arg(long)]
    pub(crate) start: bool,
    /// Also start each applied task that has never run. Paused and failed tasks stay as they are.
    #[arg(long, conflicts_with = "start")]
    pub(crate) start_new: bool,
    /// Wait until each started task reaches a phase; defaults to Synchronizing.
    #[arg(long, value_name = "PHASE", num_args = 0..=1, require_equals = true, default_missing_value = "Synchronizing")]
    pub(crate) wait: Option<WaitGoal>,
    #[command(flatten)]
    pub(crate) waive: WaiveArgs,
}

/// Precheck waivers, which are stored with the task.
#[derive(Clone, Debug, Default, ClapArgs)]
pub(crate) struct WaiveArgs {
    /// Acknowledge the warning of this precheck item.
    #[arg(long, value_name = "ITEM")]
    pub(crate) ignore: Vec<String>,
    /// Allow the task to start even if this precheck item fails; the item must be overridable.
    #[arg(long = "override", value_name = "ITEM")]
    pub(crate) overrides: Vec<String>,
}

impl From<WaiveArgs> for pb::Waive {
    fn from(waive: WaiveArgs) -> Self {
        Self { ignore: waive.ignore, r#override: waive.overrides }
    }
}
