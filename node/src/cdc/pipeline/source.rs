//! The source stage, which reads the replication stream and forwards complete frames.
//!
//! It receives no messages and runs until the stream fails or the pipeline stops. It does not read
//! while the next stage is busy, so backpressure reaches the socket. A separate Tokio task keeps
//! sending status updates.

use std::convert::Infallible;

use actix::prelude::*;
use tidewire_postgres::{ChangeReader, Feedback};
use tidewire_shared::Fault;
use tokio_util::sync::CancellationToken;

use super::{DecodeInput, Fetcher};
use crate::cdc::backfill::MergerLink;
use crate::runtime::kill::{KillSwitch, PanicGuard};
use crate::runtime::stage::forward;

/// The replication connection.
pub(super) struct Stream {
    pub(super) reader: ChangeReader,
    pub(super) feedback: Feedback,
    /// After a requested stop, the connection stays open for the last status update, until this
    /// token is cancelled.
    pub(super) closed: CancellationToken,
}

pub(super) struct SourceActor {
    _guard: PanicGuard,
}

impl SourceActor {
    pub(super) fn start(
        arbiter: &ArbiterHandle,
        kill: &KillSwitch,
        stream: Stream,
        fetcher: Option<Fetcher>,
        link: MergerLink,
    ) {
        let guard = kill.guard("source");
        let kill = kill.clone();
        let read = async move {
            let Stream { mut reader, feedback, closed } = stream;
            tokio::select! {
                Err(fault) = read(&mut reader, fetcher, link) => kill.trip(fault),
                () = kill.tripped() => {}
            }
            if feedback.is_closing() && kill.fault().is_none() {
                closed.cancelled().await;
            }
        };
        Self::start_in_arbiter(arbiter, move |ctx| {
            let actor = Self { _guard: guard };
            ctx.spawn(read.into_actor(&actor).map(|(), _, ctx: &mut Context<Self>| ctx.stop()));
            actor
        });
    }
}

impl Actor for SourceActor {
    type Context = Context<Self>;
}

async fn read(
    reader: &mut ChangeReader,
    fetcher: Option<Fetcher>,
    link: MergerLink,
) -> Result<Infallible, Fault> {
    if let Some(fetcher) = fetcher {
        return Box::pin(fetcher.run(reader, link)).await;
    }
    loop {
        forward(&link.events, DecodeInput::Stream(reader.next().await?)).await;
    }
}
