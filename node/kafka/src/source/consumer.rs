//! The source consumer, which reads through a main client and a second one for busy partitions.
//!
//! The second client is only a throughput optimization. A partition moves once that client has
//! connected to its leader; on any failure, it stays where it is.

use std::ops::Range;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tidewire_shared::{Fault, FaultKind};

use super::fetched::Fetched;
use super::fetcher::Fetcher;
use super::{BusyPartitionPolicy, SourceLimits, SourcePartition, Unreachable};
use crate::config::Settings;

/// Period over which a partition's throughput is measured to classify it as busy.
const BUSY_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time to block on one client while the other may have records.
const POLL_TIMEOUT: Duration = Duration::from_millis(10);

/// A blocking consumer for partitions of one cluster, used by one thread at a time.
#[derive(Debug)]
pub struct Consumer {
    /// The next unused slot number.
    next_slot: usize,
    error: Option<Fault>,
    settings: Settings,
    limits: SourceLimits,
    quiet: Fetcher,
    /// The dedicated fetcher for busy partitions, if there are any.
    busy: Option<Fetcher>,
    /// Whether the busy fetcher is polled first. Alternates for fairness.
    busy_first: bool,
    promotion: Option<Promotion>,
    /// After a failed promotion, the earliest time to try again.
    retry_at: Option<Instant>,
    /// Metadata requests sent by clients that have been closed.
    requests_before: u64,
}

/// Partitions that move to the busy fetcher once it has connected to their leaders.
#[derive(Debug)]
struct Promotion {
    slots: Vec<usize>,
    prepared: JoinHandle<Result<(), Fault>>,
}

impl Consumer {
    /// Creates the consumer, which connects in the background.
    ///
    /// # Errors
    ///
    /// `Configuration`, naming the property that librdkafka rejects.
    pub fn open(settings: &Settings, limits: SourceLimits) -> Result<Self, Fault> {
        Ok(Self {
            next_slot: 0,
            error: None,
            settings: settings.clone(),
            limits,
            quiet: Fetcher::open(settings, limits)?,
            busy: None,
            busy_first: false,
            promotion: None,
            retry_at: None,
            requests_before: 0,
        })
    }

    /// Adds partitions to the assignment and returns their slots: consecutive indexes that are
    /// never reused. Reassigning a partition replaces its previous slot.
    ///
    /// # Errors
    ///
    /// `SourceBusy` for an unknown topic or partition, `SourceDenied` if the user is not
    /// authorized, and `SourceUnreachable` or `SourceLogin` if no broker responds in time.
    pub fn assign(
        &mut self,
        partitions: &[SourcePartition],
        timeout: Duration,
    ) -> Result<Range<usize>, Fault> {
        let slots = self.next_slot..self.next_slot + partitions.len();
        self.quiet.assign(partitions, &Vec::from_iter(slots.clone()), timeout)?;
        self.busy.iter_mut().for_each(|fetcher| fetcher.unassign(partitions));
        self.next_slot = slots.end;
        Ok(slots)
    }

    /// Stops consuming the given slots. [`Self::next`] returns no more items for them.
    pub fn remove(&mut self, slots: &[usize]) {
        self.busy.iter_mut().chain([&mut self.quiet]).for_each(|fetcher| fetcher.remove(slots));
    }

    /// Returns the next batch, or `None` if nothing arrives within `timeout`.
    ///
    /// # Errors
    ///
    /// `SourceHistory` for a deleted offset or a truncated log, `SourceState` for a deleted topic,
    /// `SourceDenied` or `SourceLogin` for revoked access, and `Decode` for a corrupt batch. An
    /// error ends the consumer: the partition's earlier records are returned before it, and no
    /// records after it.
    pub fn next(&mut self, timeout: Duration) -> Result<Option<Fetched>, Fault> {
        if let Some(fault) = &self.error {
            return Err(fault.clone());
        }
        let next = self.poll(timeout);
        self.error = next.as_ref().err().cloned();
        next
    }

    /// Returns the next batch from either fetcher.
    fn poll(&mut self, timeout: Duration) -> Result<Option<Fetched>, Fault> {
        if let Some(policy) = self.limits.busy_policy {
            self.demote_quiet(policy);
            self.promote_busy(policy);
        }
        let Some(busy) = self.busy.as_mut().filter(|busy| !busy.is_empty()) else {
            return self.quiet.next(timeout);
        };
        self.busy_first = !self.busy_first;
        let (first, second) = match self.busy_first {
            true => (&mut *busy, &mut self.quiet),
            false => (&mut self.quiet, &mut *busy),
        };
        if let Some(fetched) = first.next(Duration::ZERO)? {
            return Ok(Some(fetched));
        }
        if let Some(fetched) = second.next(Duration::ZERO)? {
            return Ok(Some(fetched));
        }
        busy.next(timeout.min(POLL_TIMEOUT))
    }

    /// Returns since when and why the source has been unreachable. librdkafka retries indefinitely,
    /// so the caller decides when to give up.
    #[must_use]
    pub fn unreachable(&self) -> Option<Unreachable> {
        longest(self.active().filter_map(Fetcher::unreachable))
    }

    /// Returns since when any one broker has had an overdue response. Disconnects are ignored: with
    /// a full queue, the consumer may send no request that would show a recovery.
    #[must_use]
    pub fn unresponsive(&self) -> Option<Unreachable> {
        longest(self.active().filter_map(Fetcher::unresponsive))
    }

    /// Returns whether the brokers respond promptly. If not, an empty queue does not prove that the
    /// consumer has caught up. Like [`Self::unreachable`], call it when no records arrive.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        self.active().all(Fetcher::is_responsive)
    }

    /// Returns a partition's log start offset and high watermark from the latest fetch response.
    #[must_use]
    pub fn watermarks(&self, slot: usize) -> Option<(i64, i64)> {
        let reported = self.fetchers().filter_map(|fetcher| fetcher.watermarks(slot));
        reported.reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))
    }

    /// Returns the total number of Metadata requests sent.
    ///
    /// librdkafka learns of a recreated topic only from metadata, and then silently reads the new
    /// topic from the old offset. Until then, Kafka 3.1 and later reject fetches for the old topic
    /// ID. So if this count has not changed since the topic IDs were checked, all records read
    /// since belong to those IDs.
    #[must_use]
    pub fn metadata_requests(&self) -> u64 {
        self.requests_before + self.fetchers().map(Fetcher::metadata_requests).sum::<u64>()
    }

    /// Returns the number of active librdkafka clients: two while busy partitions have a dedicated
    /// one, otherwise one.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.active().count()
    }

    fn fetchers(&self) -> impl Iterator<Item = &Fetcher> {
        self.busy.iter().chain([&self.quiet])
    }

    /// Returns the fetchers in use. One that is still connecting does not affect reachability.
    fn active(&self) -> impl Iterator<Item = &Fetcher> {
        self.busy.iter().filter(|busy| !busy.is_empty()).chain([&self.quiet])
    }

    /// Moves partitions that have been quiet for long enough back to the main fetcher.
    fn demote_quiet(&mut self, policy: BusyPartitionPolicy) {
        let Some(busy) = &mut self.busy else { return };
        let quiet_slots = busy.quiet(policy.quiet_period, policy.busy_bytes);
        if !quiet_slots.is_empty()
            && let Err(fault) = busy.hand_over(&quiet_slots, &mut self.quiet)
        {
            tracing::warn!(%fault, "cannot move quiet partitions back to the main consumer");
        }
        self.close_idle();
    }

    /// Moves busy partitions to the dedicated fetcher. A failure is retried later.
    fn promote_busy(&mut self, policy: BusyPartitionPolicy) {
        let busy = self.quiet.busy(BUSY_PERIOD, policy.busy_bytes);
        let outcome = match self.promotion.take() {
            Some(promotion) if promotion.prepared.is_finished() => self.finish_promotion(promotion),
            Some(promotion) => {
                self.promotion = Some(promotion);
                Ok(())
            }
            None if busy.is_empty() || self.retry_at.is_some_and(|it| Instant::now() < it) => {
                Ok(())
            }
            None => self.prepare(busy),
        };
        if let Err(fault) = outcome {
            tracing::warn!(%fault, "cannot move busy partitions to a dedicated consumer");
            self.retry_at = Some(Instant::now() + policy.quiet_period);
            self.close_idle();
        }
    }

    fn prepare(&mut self, slots: Vec<usize>) -> Result<(), Fault> {
        let busy = match self.busy.take() {
            Some(busy) => busy,
            None => Fetcher::open(&self.settings, self.limits.for_busy())?,
        };
        let partitions = slots.iter().filter_map(|slot| self.quiet.resume_point(*slot)).collect();
        let prepared = self.busy.insert(busy).prepare(partitions)?;
        self.promotion = Some(Promotion { slots, prepared });
        Ok(())
    }

    fn finish_promotion(&mut self, promotion: Promotion) -> Result<(), Fault> {
        let panicked = |_| {
            Err(Fault::new(
                FaultKind::Internal,
                "reader",
                "the thread connecting to partition leaders panicked",
            ))
        };
        promotion.prepared.join().unwrap_or_else(panicked)?;
        let Some(busy) = &mut self.busy else { return Ok(()) };
        self.quiet.hand_over(&promotion.slots, busy)?;
        tracing::info!(
            partitions = promotion.slots.len(),
            "moved busy partitions to a dedicated consumer"
        );
        Ok(())
    }

    /// Closes the busy fetcher if it has no partitions and no promotion is pending.
    fn close_idle(&mut self) {
        if self.promotion.is_none()
            && let Some(done) = self.busy.take_if(|busy| busy.is_empty())
        {
            self.requests_before += done.metadata_requests();
        }
    }
}

/// Returns the outage that started first.
fn longest(all: impl Iterator<Item = Unreachable>) -> Option<Unreachable> {
    all.min_by_key(|outage| outage.since)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_longest_outage() {
        let now = Instant::now();
        let outage = |seconds: u64| Unreachable {
            since: now + Duration::from_secs(seconds),
            fault: Fault::new(FaultKind::SourceUnreachable, "brokers", seconds.to_string()),
        };
        for both in [[1, 8], [8, 1]] {
            let reported = longest(both.into_iter().map(outage)).expect("one of them");
            assert_eq!((reported.since, reported.fault.message.as_str()), (outage(1).since, "1"));
        }
        assert!(longest(std::iter::empty()).is_none());
    }
}
