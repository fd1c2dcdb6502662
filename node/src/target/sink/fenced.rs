//! The exactly_once sink. Each Kafka transaction ends with a position record that covers its output
//! records.
//!
//! If a transaction does not end cleanly, the producer and the pipeline are discarded, and the
//! shard restarts from the position committed in the target.

use std::time::{Duration, Instant};

use tidewire_delivery::startup::PositionEntry;
use tidewire_delivery::transaction::{CallOutcome, EndKind, EndVerdict, TransactionEnd};
use tidewire_kafka::{EndReport, TopicHandle, TransactionalClient};
use tidewire_shared::status::report::PositionHint;
use tidewire_shared::{Fault, FaultKind};
use tidewire_supervisor::fault_point;

use crate::lease::Lease;
use crate::runtime::exit::PipelineExit;
use crate::runtime::kill::KillSwitch;
use crate::runtime::telemetry::ShardTelemetry;
use crate::target::positions::{PositionWriter, StoredPosition};
use crate::target::spare_producer::{ProducerOrigin, SpareProducer};
use crate::timing::TIMING;

/// The timeout of an abort. It is short, because aborting only unblocks consumers earlier than the
/// broker's timeout would.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

/// A transactional producer and its position writer.
pub(crate) struct FencedSink {
    pub(crate) producer: Box<dyn TransactionalClient>,
    /// The task's topics, in the encoder's index order.
    pub(crate) topics: Vec<TopicHandle>,
    pub(crate) positions: PositionWriter,
    pub(crate) telemetry: ShardTelemetry,
    pub(crate) lease: Lease,
    pub(crate) kill: KillSwitch,
    pub(crate) origin: ProducerOrigin,
    pub(crate) spare: SpareProducer,
}

impl FencedSink {
    pub(super) fn topic(&self, index: usize) -> Result<TopicHandle, Fault> {
        self.topics
            .get(index)
            .copied()
            .ok_or_else(|| Fault::new(FaultKind::Internal, "record", "has no topic"))
    }

    /// A shard that was stopped does not wait for brokers that are down. It would otherwise commit
    /// once they are back, although its document may by then hide those records.
    pub(super) fn wait_for_delivery(&mut self) -> Result<(), Fault> {
        let is_wanted = || !self.kill.is_stopped();
        self.producer.wait_for_delivery(TIMING.commit_timeout, &is_wanted)
    }

    pub(super) fn commit<P: StoredPosition>(
        &mut self,
        entry: &PositionEntry<P>,
    ) -> Result<Option<PositionHint>, Fault> {
        let started = Instant::now();
        self.wait_for_delivery()?;
        let remaining = TIMING.commit_timeout.saturating_sub(started.elapsed());
        fault_point::reach("before_end_txn");
        let end = self.producer.commit(remaining);
        fault_point::reach("after_end_txn");
        check_clean_end(&end)?;
        Ok(self.positions.committed_hint(&*self.producer, entry.serial))
    }

    /// Returns whether the next attempt may need the producer: the pipeline has stopped for a
    /// reason that leaves its output valid, and the restart may find no coordinator. A source can
    /// stay down for longer than the quorum lasts.
    pub(super) fn is_needed_after(&self, is_committed: bool) -> bool {
        if self.kill.is_stopped() {
            return false;
        }
        match self.kill.exit() {
            Some(PipelineExit::Failed(fault)) => {
                matches!(fault.kind, FaultKind::SourceUnreachable | FaultKind::SourceBusy)
            }
            Some(PipelineExit::Restart(_)) => is_committed || !self.lease.has_leader(),
            Some(PipelineExit::Stopped) | None => false,
        }
    }

    /// Writes a record, so that a fault test sees an abort request. The batch path keeps a small
    /// transaction in memory until the commit, so a stopping shard rarely has anything to abort.
    fn write_record_to_abort(&mut self) -> Result<(), Fault> {
        // A transaction may be open already.
        drop(self.producer.begin());
        self.producer.send(&self.topic(0)?, 0, Some(b"aborted"), b"aborted", &[])?;
        self.producer.flush(ABORT_TIMEOUT)
    }

    pub(super) fn abandon(&mut self) {
        if !self.producer.is_unusable() {
            if fault_point::is_enabled("always_abort") {
                drop(self.write_record_to_abort());
            }
            fault_point::reach("before_abort");
            let end = self.producer.abort(ABORT_TIMEOUT);
            tracing::debug!(?end, "discarded the producer");
        }
    }
}

/// Returns an error unless the transaction ended cleanly and the producer is safe to reuse.
fn check_clean_end(end: &EndReport) -> Result<(), Fault> {
    let outcome = if end.outcome.is_ok() { CallOutcome::Success } else { CallOutcome::Failed };
    let kind = EndKind::Commit;
    let end_requests = end.end_requests;
    let observed = TransactionEnd { kind, outcome, end_requests, produced: true };
    match (&end.outcome, observed.verdict()) {
        (Err(fault), _) => Err(fault.clone()),
        (Ok(()), EndVerdict::Clean) => Ok(()),
        (Ok(()), EndVerdict::DropProducer) => Err(Fault::new(
            FaultKind::TargetBusy,
            "producer",
            format!(
                "sent {end_requests} EndTxn requests for one transaction instead of one, so it \
                 cannot be reused safely"
            ),
        )),
    }
}
