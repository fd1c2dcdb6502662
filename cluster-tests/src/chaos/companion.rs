//! Additional tasks that run alongside the main task of a chaos round. They replicate the same
//! changes in other formats on the same nodes, so most faults affect them too.

use anyhow::{Result, ensure};
use tidewire_testbed::oracle::Format;
use tidewire_testbed::wait;

use super::round::CATCH_UP_TIMEOUT;
use super::source::Source;
use crate::cdc::CdcTask;

/// A task that replicates the round's tables in another format.
#[derive(Debug)]
pub(super) struct Companion {
    pub(super) format: Format,
    /// The name of the task and its topic.
    pub(super) name: String,
}

impl Companion {
    pub(super) fn start(main: &CdcTask, format: Format) -> Result<Self> {
        let name = format!("{}-{}", main.name, format.name().replace('_', "-"));
        main.start_sibling(&name, format, &Source::extra_objects(&name))?;
        Ok(Self { format, name })
    }

    /// Waits until the task is streaming, resuming it if it has failed.
    pub(super) fn ensure_streaming(&self, main: &CdcTask) -> Result<()> {
        wait::until(&format!("task {} is streaming", self.name), || {
            let status = main.cluster.task(&self.name)?;
            if status["phase"] == "Failed" {
                main.cluster.cli_ok(&["task", "resume", &self.name])?;
            }
            ensure!(status["phase"] == "Synchronizing", "{status}");
            Ok(true)
        })
    }

    /// Waits until the task has caught up.
    pub(super) fn wait_caught_up(&self, main: &CdcTask) -> Result<()> {
        self.ensure_streaming(main)?;
        main.cluster.wait(&self.name, "caught-up", CATCH_UP_TIMEOUT)
    }
}
