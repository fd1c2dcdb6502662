//! Measures delivery latency and gaps with a consumer on a background thread.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread;
use std::time::{Duration, SystemTime};

use crate::oracle::dts_avro::DtsAvro;
use crate::reader::Reader;
use crate::servers::Kafka;
use anyhow::{Result, bail};

/// One received record. Times are in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct Receipt {
    partition: u32,
    received: i64,
    /// The commit time at the source.
    committed: i64,
}

/// The kind of record, which determines where its source timestamp is stored.
#[derive(Clone, Copy)]
enum RecordKind {
    Changes,
    Copies,
}

/// The arrival times recorded so far. Dropping it stops the consumer.
#[derive(Debug, Default)]
pub struct LatencyMonitor(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    receipts: Mutex<Vec<Receipt>>,
    /// Why the consumer has stopped.
    error: OnceLock<anyhow::Error>,
}

/// The window for the current delay, in microseconds.
const RECENT_WINDOW_MICROS: i64 = 1_000_000;

impl LatencyMonitor {
    /// Starts consuming `dts_avro` records.
    pub fn start(kafka: &Kafka, topics: &[&str]) -> Result<Self> {
        Ok(Self::follow(Reader::follow(kafka, topics)?, RecordKind::Changes))
    }

    /// Starts consuming copied records, which keep their source timestamps.
    pub fn start_copies(kafka: &Kafka, topics: &[&str]) -> Result<Self> {
        Ok(Self::follow(Reader::follow(kafka, topics)?, RecordKind::Copies))
    }

    fn follow(mut reader: Reader, kind: RecordKind) -> Self {
        let live = Self::default();
        let shared = Arc::downgrade(&live.0);
        thread::spawn(move || {
            if let Err(error) = consume(&mut reader, kind, &shared)
                && let Some(shared) = shared.upgrade()
            {
                shared.error.get_or_init(|| error);
            }
        });
        live
    }

    /// Fails if the consumer has stopped.
    pub fn check(&self) -> Result<()> {
        match self.0.error.get() {
            Some(error) => bail!("the consumer failed: {error:#}"),
            None => Ok(()),
        }
    }

    /// Returns whether a record has arrived that was written after `micros`, in one of
    /// `partitions`.
    #[must_use]
    pub fn has_record_after(&self, micros: i64, partitions: &BTreeSet<u32>) -> bool {
        self.receipts().iter().any(|it| it.committed > micros && partitions.contains(&it.partition))
    }

    /// Returns the number of records received.
    #[must_use]
    pub fn received(&self) -> usize {
        self.receipts().len()
    }

    /// The median delay of the records received in the last second.
    #[must_use]
    pub fn delay_now(&self) -> Option<Duration> {
        let since = now_micros() - RECENT_WINDOW_MICROS;
        let receipts = self.receipts();
        let recent: Vec<_> =
            receipts.iter().rev().take_while(|receipt| receipt.received > since).copied().collect();
        median(&recent)
    }

    /// The median delay of all records so far.
    #[must_use]
    pub fn median_delay(&self) -> Duration {
        median(&self.receipts()).unwrap_or_default()
    }

    /// Returns the time from a kill to the new owner's first record in the `partitions` that moved.
    /// The old owner's committed records may arrive just after the kill, so this is the record that
    /// ends the longest gap.
    #[must_use]
    pub fn takeover(&self, kill: i64, partitions: &BTreeSet<u32>) -> Option<Duration> {
        let receipts = self.receipts();
        let after =
            receipts.iter().filter(|it| it.received > kill && partitions.contains(&it.partition));
        let after = after.map(|receipt| receipt.received);
        let mut last = kill;
        let mut longest = None;
        for time in after {
            if longest.is_none_or(|(gap, _)| time - last > gap) {
                longest = Some((time - last, time));
            }
            last = time;
        }
        let (_, first) = longest?;
        Some(Duration::from_micros(u64::try_from(first - kill).ok()?))
    }

    fn receipts(&self) -> MutexGuard<'_, Vec<Receipt>> {
        self.0.receipts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn consume(reader: &mut Reader, kind: RecordKind, shared: &Weak<Shared>) -> Result<()> {
    let avro = DtsAvro::new()?;
    let decoder = avro.decoder()?;
    while let Some(shared) = shared.upgrade() {
        let Some(record) = reader.next_within(Duration::from_millis(200))? else { continue };
        let value = record.value.as_deref().unwrap_or_default();
        let committed_ms = match kind {
            RecordKind::Changes => decoder.decode(value)?.source_timestamp,
            RecordKind::Copies => record.timestamp,
        };
        shared.receipts.lock().unwrap_or_else(PoisonError::into_inner).push(Receipt {
            partition: record.partition,
            received: record.received_at_micros,
            committed: committed_ms * 1_000,
        });
    }
    Ok(())
}

fn median(receipts: &[Receipt]) -> Option<Duration> {
    let mut delays: Vec<i64> =
        receipts.iter().map(|receipt| (receipt.received - receipt.committed).max(0)).collect();
    delays.sort_unstable();
    let middle = *delays.get(delays.len() / 2)?;
    Some(Duration::from_micros(u64::try_from(middle).ok()?))
}

/// Returns microseconds since the Unix epoch, the clock that the consumer process also uses.
#[must_use]
pub fn now_micros() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.as_micros()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takeover_ends_longest_gap_after_kill() {
        let receipts = [900, 1_010, 1_020, 5_000, 5_050, 5_100].map(|received| Receipt {
            partition: 1,
            received,
            committed: received - 7,
        });
        let live = LatencyMonitor::default();
        live.receipts().extend(receipts);
        assert_eq!(live.takeover(6_000, &[1].into()), None);
        assert_eq!(live.takeover(1_000, &[1].into()), Some(Duration::from_micros(4_000)));
        assert_eq!(live.takeover(1_000, &[0, 2].into()), None);
        assert_eq!(live.median_delay(), Duration::from_micros(7));
    }
}
