//! Arguments of `tidewire drill`.

use clap::{Args, Subcommand};
use tidewire_shared::status::drill::DrillFault;
use tidewire_shared::{Period, TaskName};

#[derive(Debug, Subcommand)]
pub(crate) enum DrillCommand {
    /// Inject a real fault, measure the interruption and verify the target; exits 1 if the drill
    /// fails.
    #[command(after_help = "Examples:
  tidewire drill run --fault drain-node
  tidewire drill run --fault kill-node --task orders --max-interruption 5s --yes -o json")]
    Run(RunDrillArgs),
    /// List the last 100 drills.
    #[command(after_help = "Example:
  tidewire drill list")]
    List,
    /// Show a drill's progress or report.
    #[command(after_help = "Example:
  tidewire drill get 3 -o json")]
    #[command(visible_alias = "describe")]
    Get {
        /// Drill ID; defaults to the latest drill.
        id: Option<String>,
        /// Wait for the drill to finish, and exit 1 if it fails.
        #[arg(long)]
        wait: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RunDrillArgs {
    /// One of kill-node, freeze-node, isolate-node, drain-node and kill-leader. Except for
    /// drain-node, the victim must run with --allow-drills.
    #[arg(long)]
    pub(crate) fault: DrillFault,
    /// Task to measure; defaults to the first by name for which the drill is possible.
    #[arg(long, value_name = "NAME")]
    pub(crate) task: Option<TaskName>,
    /// Fail if delivery is interrupted for longer; defaults to 5s, 12s for at_least_once tasks, and
    /// 30s for isolate-node.
    #[arg(long, value_name = "DURATION")]
    pub(crate) max_interruption: Option<Period>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    pub(crate) yes: bool,
}
