//! Limits the memory and threads that reads of a target take from replication.

use std::time::Duration;

use tidewire_shared::{Fault, FaultKind};
use tokio::sync::Semaphore;

use crate::runtime::blocking::blocking;

/// How long a request waits for a free reader.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits how many requests of one command run concurrently.
pub(super) struct ReaderLimit {
    pub(super) command: &'static str,
    pub(super) permits: Semaphore,
    /// What to do if the target denies a read. `None` keeps the error's own remedy.
    pub(super) acl_remedy: Option<&'static str>,
}

impl ReaderLimit {
    /// Runs `read` on a thread that may block.
    pub(super) async fn run<T: Send + 'static>(
        &'static self,
        read: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let Self { command, permits, acl_remedy } = self;
        let Ok(Ok(permit)) = tokio::time::timeout(QUEUE_TIMEOUT, permits.acquire()).await else {
            let remedy = format!("stop other `tidewire {command}` commands, or try again later");
            let busy = Fault::new(FaultKind::TargetBusy, *command, "too many concurrent requests");
            return Err(busy.remedy(remedy));
        };
        let result = blocking(move || {
            let _permit = permit;
            read()
        });
        result.await.map_err(|fault| match acl_remedy {
            Some(remedy) if fault.kind == FaultKind::TargetDenied => fault.remedy(*remedy),
            _ => fault,
        })
    }
}
