//! Finds the leaders of the partitions that have batches, and adds those partitions to the
//! transaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use tidewire_delivery::send_queue::ProducerPartition;
use tidewire_shared::Fault;
use tokio::sync::Mutex;

use super::coordinator::{AttemptError, TransactionCoordinator};
use super::link;
use super::state::SharedProducerState;
use crate::connection::is_transient;

/// Time for a new topic to reach the metadata of all brokers.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

struct Router {
    shared: Arc<SharedProducerState>,
    /// The brokers that have a link.
    links: BTreeSet<i32>,
    /// Since when every routing attempt has found an unknown topic.
    unknown_since: Option<Instant>,
}

/// Runs until the producer is dropped.
pub(super) async fn run(
    shared: Arc<SharedProducerState>,
    coordinator: Arc<Mutex<TransactionCoordinator>>,
) {
    let mut router =
        Router { shared: Arc::clone(&shared), links: BTreeSet::new(), unknown_since: None };
    loop {
        // Wait until a partition needs a leader, and then back off if a request has failed.
        let pause = shared
            .next_work(|state| {
                let has_unrouted = !state.queue.unrouted().is_empty();
                has_unrouted.then(|| state.take_pause())
            })
            .await;
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
            // Errors that occurred during this pause do not cause another pause.
            shared.lock().take_pause();
        }
        match router.route(&mut *coordinator.lock().await).await {
            Ok(()) => shared.work.notify_waiters(),
            Err(AttemptError::Retry(fault)) => shared.lock().retry_after(fault),
            Err(AttemptError::Fail(fault)) => shared.fail(fault),
        }
    }
}

impl Router {
    /// Hands each unrouted partition that has a leader to the link of that broker, which is started
    /// if necessary. Under transactions v1, first adds the partitions to the transaction.
    async fn route(
        &mut self,
        coordinator: &mut TransactionCoordinator,
    ) -> Result<(), AttemptError> {
        // Stop if the producer has failed or aborted. After an abort, adding a partition would
        // begin another transaction.
        self.shared.check().map_err(AttemptError::Fail)?;
        self.refresh_metadata(coordinator).await?;
        let leaders = self.leaders().map_err(AttemptError::Fail)?;
        let session = self.shared.lock().session;
        if !session.is_v2 && !leaders.is_empty() {
            let topics: Vec<_> = leaders
                .chunk_by(|(a, _), (b, _)| a.topic == b.topic)
                .map(|of_topic| {
                    let (first, _) = &of_topic[0];
                    AddPartitionsToTxnTopic::default()
                        .with_name(self.shared.lock().topics[first.topic].clone())
                        .with_partitions(of_topic.iter().map(|(to, _)| to.partition).collect())
                })
                .collect();
            coordinator.add_partitions(session.producer, topics).await?;
        }
        let mut state = self.shared.lock();
        for (to, broker) in leaders {
            state.queue.route(to, broker);
            if self.links.insert(broker) {
                tokio::spawn(link::run(Arc::clone(&self.shared), broker));
            }
        }
        Ok(())
    }

    async fn refresh_metadata(
        &self,
        coordinator: &mut TransactionCoordinator,
    ) -> Result<(), Fault> {
        let stale = self.shared.lock().stale_topics.clone();
        if stale.is_empty() {
            return Ok(());
        }
        let names = stale.iter().map(|topic| self.shared.lock().topics[*topic].clone()).collect();
        let metadata = coordinator.cluster.metadata(names).await?;
        let mut state = self.shared.lock();
        state.metadata.update(metadata);
        state.stale_topics.retain(|topic| !stale.contains(topic));
        Ok(())
    }

    /// Returns the unrouted partitions that have a leader. The other partitions wait for the next
    /// attempt. Fails with a permanent error, or once a topic has been unknown for longer than
    /// [`PROPAGATION_TIMEOUT`].
    fn leaders(&mut self) -> Result<Vec<(ProducerPartition, i32)>, Fault> {
        let state = &mut *self.shared.lock();
        let mut leaders = Vec::new();
        // The field stays `None` unless this attempt also finds an unknown topic.
        let unknown_since = self.unknown_since.take().unwrap_or_else(Instant::now);
        for to in state.queue.unrouted().clone() {
            match state.metadata.leader(&state.topics[to.topic], to.partition) {
                Ok(leader) => leaders.push((to, leader.broker)),
                Err(error) => {
                    let fault = state.partition_fault(to, 0, &error);
                    if error.is_unknown_topic() {
                        self.unknown_since = Some(unknown_since);
                    }
                    let is_overdue = self
                        .unknown_since
                        .is_some_and(|since| since.elapsed() > PROPAGATION_TIMEOUT);
                    if !is_transient(&fault) || is_overdue {
                        return Err(fault);
                    }
                    state.stale_topics.insert(to.topic);
                    state.retry_after(fault);
                }
            }
        }
        Ok(leaders)
    }
}
