//! The parts that feed the decode stage: the replication stream, and the ticks of an idle stream.
//!
//! The stream is not read while the next stage is busy, so backpressure reaches the socket. A
//! separate Tokio task keeps sending status updates.

use std::time::Duration;

use actix::prelude::Recipient;
use tidewire_postgres::{ChangeReader, Feedback};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{DecodeInput, ValueFetcher};
use crate::cdc::snapshot::TrackerLink;
use crate::runtime::exit::{PartResult, PipelineExit};
use crate::runtime::kill::KillSwitch;
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::stage::{BatchMessage, forward};

pub(super) struct SourceStage {
    pub(super) reader: ChangeReader,
    /// Set if the task fetches the TOAST values that updates omit.
    pub(super) fetcher: Option<ValueFetcher>,
    pub(super) link: TrackerLink,
    pub(super) feedback: Feedback,
    pub(super) kill: KillSwitch,
    /// After a requested stop, the connection stays open for the last status update, until this
    /// token is cancelled.
    pub(super) closed: CancellationToken,
}

impl RepeatingPart for SourceStage {
    async fn step(&mut self) -> PartResult {
        let batch = match &mut self.fetcher {
            Some(fetcher) => Box::pin(fetcher.next(&mut self.reader, &self.link)).await?,
            None => self.reader.next().await?,
        };
        forward(&self.link.events, DecodeInput::Stream(batch)).await;
        Ok(None)
    }

    async fn close(self) {
        drop(self.fetcher);
        let has_failed = matches!(self.kill.exit(), Some(PipelineExit::Failed(_)));
        if self.feedback.is_closing() && !has_failed {
            self.closed.cancelled().await;
        }
    }
}

/// Sends an empty input at each interval, so that an idle stream still reaches the encoder.
pub(super) struct Ticker {
    pub(super) interval: Duration,
    pub(super) decode: Recipient<BatchMessage<DecodeInput>>,
}

impl RepeatingPart for Ticker {
    async fn step(&mut self) -> PartResult {
        let next = Instant::now() + self.interval;
        forward(&self.decode, DecodeInput::Tick).await;
        sleep_until(next).await;
        Ok(None)
    }
}
