//! The Actix threads that run the pipeline stages of all shards on this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use actix::prelude::{Arbiter, ArbiterHandle};
use tidewire_supervisor::MemberSupervisor;

/// A fixed set of arbiters, assigned round-robin. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Arbiters(Arc<Set>);

#[derive(Debug)]
struct Set {
    arbiters: Vec<Arbiter>,
    next: AtomicUsize,
}

impl Arbiters {
    /// Starts two arbiters per core. Each shard uses two consecutive ones, so a busy shard can use
    /// two cores.
    pub(crate) fn start(supervisor: &MemberSupervisor) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let arbiters: Vec<_> = (0..cores * 2).map(|_| Arbiter::new()).collect();

        // Run a supervised idle task on each arbiter to detect a blocked thread. A stage that
        // blocks its thread stalls this task, and also the stages of other shards on that thread.
        for arbiter in &arbiters {
            arbiter.spawn(supervisor.watch("pipeline-thread", std::future::pending()));
        }
        Self(Arc::new(Set { arbiters, next: AtomicUsize::new(0) }))
    }

    pub(crate) fn next(&self) -> ArbiterHandle {
        let turn = self.0.next.fetch_add(1, Ordering::Relaxed);
        match self.0.arbiters.get(turn % self.0.arbiters.len().max(1)) {
            Some(arbiter) => arbiter.handle(),
            None => Arbiter::current(),
        }
    }
}
