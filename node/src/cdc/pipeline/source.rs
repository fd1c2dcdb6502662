//! The source stage, which reads the replication stream and forwards complete frames.
//!
//! It receives no messages and runs until the stream fails or the pipeline stops. It does not read
//! while the next stage is busy, so backpressure reaches the socket. A separate Tokio task keeps
//! sending status updates.

use std::convert::Infallible;

use tidewire_postgres::{ChangeReader, Feedback};
use tidewire_shared::Fault;
use tokio_util::sync::CancellationToken;

use super::{DecodeInput, Fetcher};
use crate::cdc::backfill::TrackerLink;
use crate::runtime::exit::PipelineExit;
use crate::runtime::kill::KillSwitch;
use crate::runtime::stage::forward;

pub(super) struct SourceStage {
    pub(super) reader: ChangeReader,
    /// Set if the task fetches the TOAST values that updates omit.
    pub(super) fetcher: Option<Fetcher>,
    pub(super) feedback: Feedback,
    pub(super) kill: KillSwitch,
    /// After a requested stop, the connection stays open for the last status update, until this
    /// token is cancelled.
    pub(super) closed: CancellationToken,
}

impl SourceStage {
    pub(super) async fn run(mut self, link: TrackerLink) -> Result<(), Fault> {
        tokio::select! {
            Err(fault) = read(&mut self.reader, self.fetcher, link) => return Err(fault),
            () = self.kill.tripped() => {}
        }
        let has_failed = matches!(self.kill.exit(), Some(PipelineExit::Failed(_)));
        if self.feedback.is_closing() && !has_failed {
            self.closed.cancelled().await;
        }
        Ok(())
    }
}

async fn read(
    reader: &mut ChangeReader,
    fetcher: Option<Fetcher>,
    link: TrackerLink,
) -> Result<Infallible, Fault> {
    if let Some(fetcher) = fetcher {
        return Box::pin(fetcher.run(reader, link)).await;
    }
    loop {
        forward(&link.events, DecodeInput::Stream(reader.next().await?)).await;
    }
}
