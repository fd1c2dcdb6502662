//! Runs a drill's [`DrillWatch`] on a thread of its own, which keeps reading while there is no
//! leader.

use std::time::{Duration, Instant};

use tidewire_proto::node::v1::{DrillStepDone, ReportedPositions, WatchTarget};
use tidewire_shared::{ClusterId, Fault, FaultKind};
use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{mpsc, oneshot, watch};

use super::watch::DrillWatch;
use crate::runtime::blocking::blocking;

/// The time after which a watch ends if no leader has stopped it. It is longer than any drill.
const WATCH_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Debug)]
pub(super) enum ObserverRequest {
    Begin(ReportedPositions),
    Verify(ReportedPositions),
}

type Call = (ObserverRequest, oneshot::Sender<Result<DrillStepDone, Fault>>);

/// The current drill and the queue of its thread, which ends when the queue is dropped.
#[derive(Debug, Default)]
pub(super) struct DrillObserver(watch::Sender<Option<(String, mpsc::Sender<Call>)>>);

impl DrillObserver {
    /// Starts to read the target, replacing the watch of any earlier drill.
    pub(super) async fn start(
        &self,
        drill: String,
        cluster: ClusterId,
        target: WatchTarget,
    ) -> Result<(), Fault> {
        let opened = blocking(move || DrillWatch::open(&cluster, target)).await?;
        let (calls, queue) = mpsc::channel(1);
        std::thread::Builder::new()
            .name("drill".to_owned())
            .spawn(move || serve(opened, queue))
            .map_err(|error| Fault::new(FaultKind::Internal, "drill thread", error))?;
        self.0.send_replace(Some((drill, calls)));
        Ok(())
    }

    pub(super) async fn request(
        &self,
        drill: &str,
        request: ObserverRequest,
    ) -> Result<DrillStepDone, Fault> {
        let current = self.0.borrow().clone();
        let (_, calls) = current.filter(|(id, _)| id == drill).ok_or_else(not_watching)?;
        let (reply, response) = oneshot::channel();
        calls.send((request, reply)).await.map_err(|_| not_watching())?;
        response.await.map_err(|_| not_watching())?
    }

    /// Ends the watch of `drill`, unless another drill has replaced it.
    pub(super) fn stop(&self, drill: &str) {
        self.0.send_modify(|current| {
            if current.as_ref().is_some_and(|(id, _)| id == drill) {
                *current = None;
            }
        });
    }
}

fn not_watching() -> Fault {
    Fault::new(FaultKind::NodeState, "the process", "restarted or stopped reading the target")
        .remedy("run the drill again")
}

/// Reads until the findings or an error are final, then repeats them to any leader that asks.
fn serve(mut watch: DrillWatch, mut queue: mpsc::Receiver<Call>) {
    let deadline = Instant::now() + WATCH_TIMEOUT;
    let outcome = loop {
        if let Err(fault) = watch.poll() {
            break Err(fault);
        }
        match queue.try_recv() {
            Ok((ObserverRequest::Begin(reported), reply)) => {
                let outcome = watch
                    .begin(&reported)
                    .map(|begun| DrillStepDone { pending: !begun, ..Default::default() });
                drop(reply.send(outcome));
            }
            Ok((ObserverRequest::Verify(reported), reply)) => {
                let outcome = watch
                    .verify(&reported)
                    .map(|findings| DrillStepDone { findings, ..Default::default() });
                drop(reply.send(outcome.clone()));
                break outcome;
            }
            Err(TryRecvError::Empty) if Instant::now() < deadline => {}
            Err(_) => return,
        }
    };
    drop(watch);
    while let Some((_, reply)) = queue.blocking_recv() {
        drop(reply.send(outcome.clone()));
    }
}
