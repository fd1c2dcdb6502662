//! Carries table sets from their owner to the stages, and the stages' needs back.

use std::sync::Arc;

use tidewire_cdc::decode::UnresolvedTable;
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_shared::Fault;
use tokio::sync::{mpsc, watch};

use crate::cdc::state::CdcState;

/// The decode stage and the encode stage each have at most one need at a time.
const MAX_NEEDS: usize = 2;

/// What a stage cannot continue without.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StreamNeed {
    Table(UnresolvedTable),
    /// The topic that an outbox row names, and the error if a new set does not resolve it either.
    Topic(String, Box<Fault>),
    /// The plan under which the publications were last altered.
    Plan,
}

/// The stages' end of the link.
#[derive(Clone)]
pub(crate) struct TableSetLink {
    sets: watch::Receiver<Arc<TableSet>>,
    /// Each need has the version of the newest set that its stage has tried.
    needs: mpsc::Sender<(StreamNeed, u64)>,
}

impl TableSetLink {
    /// Returns the newest set.
    pub(crate) fn newest(&self) -> Arc<TableSet> {
        Arc::clone(&self.sets.borrow())
    }

    /// Returns the newest set, unless this handle has returned it before.
    pub(crate) fn take_new(&mut self) -> Option<Arc<TableSet>> {
        let is_new = self.sets.has_changed().unwrap_or(false);
        is_new.then(|| Arc::clone(&self.sets.borrow_and_update()))
    }

    /// Returns a set that is newer than the one with `version`, and asks for one if necessary. If
    /// the owner has stopped, waits until the pipeline cancels the caller.
    pub(crate) async fn request(&mut self, need: StreamNeed, version: u64) -> Arc<TableSet> {
        if self.newest().version <= version {
            drop(self.needs.send((need, version)).await);
        }
        let newer = self.sets.wait_for(|set| set.version > version).await;
        match newer.map(|set| Arc::clone(&set)) {
            Ok(set) => set,
            Err(_) => std::future::pending().await,
        }
    }
}

/// The owner's end of the link.
pub(crate) struct TableSetOutlet {
    sets: watch::Sender<Arc<TableSet>>,
    needs: mpsc::Receiver<(StreamNeed, u64)>,
    /// The needs that have been received, and that no round has begun to serve.
    received: Vec<StreamNeed>,
    /// The needs that the last awaited round has served.
    served: Vec<StreamNeed>,
}

impl TableSetOutlet {
    /// Creates both ends for a pipeline that starts with `set`.
    pub(crate) fn new(set: Arc<TableSet>) -> (Self, TableSetLink) {
        let (sets, set_receiver) = watch::channel(set);
        let (need_sender, needs) = mpsc::channel(MAX_NEEDS);
        let outlet = Self { sets, needs, received: Vec::new(), served: Vec::new() };
        (outlet, TableSetLink { sets: set_receiver, needs: need_sender })
    }

    pub(super) fn send(&self, set: Arc<TableSet>) {
        self.sets.send_replace(set);
    }

    /// Waits until a stage has a need that no newer set may have met.
    pub(super) async fn wait_for_need(&mut self) {
        while self.received.is_empty() {
            match self.needs.recv().await {
                Some(need) => self.receive(need),
                None => std::future::pending().await,
            }
        }
    }

    fn receive(&mut self, (need, version): (StreamNeed, u64)) {
        if version == self.sets.borrow().version {
            self.received.push(need);
        }
    }

    /// Adds the topics that the stages need to the shard's demand. Returns whether a stage waits
    /// for the next set, or the error of a need that a round has not met.
    pub(super) fn take_needs(&mut self, state: &CdcState) -> Result<bool, Fault> {
        while let Ok(need) = self.needs.try_recv() {
            self.receive(need);
        }
        if self.received.is_empty() {
            return Ok(false);
        }

        let needs = std::mem::take(&mut self.received);
        let demand = &mut state.lock().demand;
        for need in &needs {
            match need {
                StreamNeed::Table(table) if self.served.contains(need) => return Err(table.fault()),
                StreamNeed::Topic(_, fault) if self.served.contains(need) => {
                    return Err(Fault::clone(fault));
                }
                StreamNeed::Table(UnresolvedTable { table, needs_topic: true, .. }) => {
                    demand.streamed.insert(table.clone());
                }
                StreamNeed::Table(_) | StreamNeed::Plan => {}
                StreamNeed::Topic(topic, _) => drop(demand.routed.insert(topic.clone())),
            }
        }
        self.served = needs;
        Ok(true)
    }
}
