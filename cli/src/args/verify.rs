//! Arguments of `tidewire task verify` and `tidewire task dismiss`.

use clap::Args;
use tidewire_shared::TaskName;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// A table of the task, as TABLE or SCHEMA.TABLE; can be repeated. Defaults to all tables.
    #[arg(long = "table", value_name = "TABLE")]
    pub(crate) tables: Vec<String>,
    /// A source topic of a copy task; can be repeated. Defaults to all topics.
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',')]
    pub(crate) topics: Vec<String>,
    /// Show up to 10 keys each of missing, extra, different and unverified rows.
    #[arg(long)]
    pub(crate) show_keys: bool,
    /// Write the records that make the topics match: the current row for each missing or different
    /// key, and a delete for each extra one. The task continues if the command is interrupted.
    #[arg(long, conflicts_with_all = ["topics", "show_keys"])]
    pub(crate) repair: bool,
    /// Repair without asking for confirmation.
    #[arg(short, long, requires = "repair")]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DismissArgs {
    /// Task name.
    pub(crate) name: TaskName,
    /// A table of the task, as TABLE or SCHEMA.TABLE; or a source topic of a copy; can be repeated.
    /// Defaults to all.
    #[arg(long = "table", visible_alias = "topic", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
}
