//! Keeps the stream of a standby on one timeline.
//!
//! The walsender of a standby continues without notice when that standby or another is promoted.
//! With each position, a task stores the timeline on which it started, so it has to start again
//! before it reads past the switch. Otherwise its next start would mistake the changes of the new
//! timeline for lost changes of the old timeline.

use tidewire_shared::{Fault, FaultKind, Lsn};

use crate::{ReplicationClient, SourceConnector};

/// Asks a standby for its timeline, which only a replication connection can do.
#[derive(Debug)]
pub struct TimelineGuard {
    standby: SourceConnector,
    timeline: u32,
    client: Option<Box<ReplicationClient>>,
    /// The WAL up to here is known to be on `timeline`.
    pub(super) verified: Lsn,
}

impl TimelineGuard {
    /// Creates a guard for a stream that has started on `timeline`.
    #[must_use]
    pub fn new(standby: SourceConnector, timeline: u32) -> Self {
        Self { standby, timeline, client: None, verified: Lsn::ZERO }
    }

    /// Checks that the standby is still on the timeline, and marks the WAL up to at least
    /// `received` as verified. The standby must already have sent that WAL.
    pub(super) async fn verify(&mut self, received: Lsn) -> Result<(), Fault> {
        // Try twice, because the server may have ended the idle session.
        let (replayed, timeline) = match self.position().await {
            Ok(position) => position,
            Err(_) => self.position().await?,
        };
        if timeline != self.timeline {
            let message = format!("switched from timeline {} to {timeline}", self.timeline);
            return Err(Fault::new(FaultKind::SourceBusy, "source server", message));
        }
        self.verified = replayed.max(received);
        Ok(())
    }

    async fn position(&mut self) -> Result<(Lsn, u32), Fault> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Box::new(self.standby.replicate().await?),
        };
        let replayed = client.replayed().await?;
        let timeline = client.server().await?.timeline;
        self.client = Some(client);
        Ok((replayed, timeline))
    }
}
