//! The source stage, which reads the replication stream and forwards complete frames unchanged.
//!
//! It receives no messages and runs until the stream fails or the pipeline stops. It does not read
//! while the next stage is busy, so backpressure reaches the socket. A separate Tokio task keeps
//! sending status updates.

use actix::prelude::*;
use tidewire_postgres::StreamReader;

use super::DecodeInput;
use crate::runtime::kill::{KillSwitch, PanicGuard};
use crate::runtime::stage::{Batch, forward};

pub(super) struct SourceActor {
    reader: Option<StreamReader>,
    next: Recipient<Batch<DecodeInput>>,
    kill: KillSwitch,
    _guard: PanicGuard,
}

impl SourceActor {
    pub(super) fn start(
        arbiter: &ArbiterHandle,
        kill: &KillSwitch,
        reader: StreamReader,
        next: Recipient<Batch<DecodeInput>>,
    ) {
        let guard = kill.guard("source");
        let kill = kill.clone();
        Self::start_in_arbiter(arbiter, move |_| Self {
            reader: Some(reader),
            next,
            kill,
            _guard: guard,
        });
    }
}

impl Actor for SourceActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let Some(mut reader) = self.reader.take() else { return };
        let (next, kill) = (self.next.clone(), self.kill.clone());
        let read = async move {
            let flow = async {
                loop {
                    let batch = reader.next().await?;
                    forward(&next, DecodeInput::Stream(batch)).await;
                }
            };
            tokio::select! {
                outcome = flow => {
                    let Err::<std::convert::Infallible, _>(fault) = outcome;
                    kill.trip(fault);
                }
                () = kill.tripped() => {}
            }
        };
        ctx.spawn(read.into_actor(self).map(|(), _, ctx: &mut Context<Self>| ctx.stop()));
    }
}
