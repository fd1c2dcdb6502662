//! Measures delivery latency and gaps with a consumer on a background thread.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use crate::oracle::dts_avro::DtsAvro;
use crate::reader::Reader;
use crate::servers::Kafka;
use anyhow::Result;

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

/// A shared handle to the arrival times recorded so far.
#[derive(Clone, Debug)]
pub struct LatencyMonitor(Arc<Mutex<Vec<Receipt>>>);

/// The window for the current delay, in microseconds.
const RECENT_WINDOW_MICROS: i64 = 1_000_000;

impl LatencyMonitor {
    /// Starts consuming `dts_avro` records. The thread stops when all handles are dropped.
    pub fn start(kafka: &Kafka, topics: &[&str]) -> Result<Self> {
        Ok(Self::follow(Reader::follow(kafka, topics)?, RecordKind::Changes))
    }

    /// Starts consuming copied records, which keep their source timestamps.
    pub fn start_copies(kafka: &Kafka, topics: &[&str]) -> Result<Self> {
        Ok(Self::follow(Reader::follow(kafka, topics)?, RecordKind::Copies))
    }

    fn follow(mut reader: Reader, kind: RecordKind) -> Self {
        let live = Self(Arc::default());
        let receipts = Arc::downgrade(&live.0);
        thread::spawn(move || -> Result<()> {
            let avro = DtsAvro::new()?;
            let decoder = avro.decoder()?;
            while let Some(receipts) = receipts.upgrade() {
                let Some(record) = reader.next_within(Duration::from_millis(200))? else {
                    continue;
                };
                let value = record.value.as_deref().unwrap_or_default();
                let committed = match kind {
                    RecordKind::Changes => decoder.decode(value)?.source_timestamp,
                    RecordKind::Copies => record.timestamp,
                };
                let (partition, received) = (record.partition, record.received_at_micros);
                let receipt = Receipt { partition, received, committed: committed * 1_000 };
                receipts.lock().unwrap_or_else(PoisonError::into_inner).push(receipt);
            }
            Ok(())
        });
        live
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

    /// Returns the time from a kill to the new owner's first record. The old owner's committed
    /// records may arrive just after the kill, so this is the record that ends the longest gap.
    #[must_use]
    pub fn takeover(&self, kill: i64) -> Option<Duration> {
        self.longest_after(kill, |_| true)
    }

    /// Like [`LatencyMonitor::takeover`], but only for `partitions`. Others may belong to a
    /// surviving node.
    #[must_use]
    pub fn takeover_of(&self, kill: i64, partitions: &BTreeSet<u32>) -> Option<Duration> {
        self.longest_after(kill, |receipt| partitions.contains(&receipt.partition))
    }

    fn longest_after(&self, kill: i64, counts: impl Fn(&Receipt) -> bool) -> Option<Duration> {
        let receipts = self.receipts();
        let after = receipts.iter().filter(|receipt| receipt.received > kill && counts(receipt));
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

    /// Returns the longest gap between consecutive records.
    #[must_use]
    pub fn longest_gap(&self) -> Option<Duration> {
        let receipts = self.receipts();
        let gap = receipts.windows(2).map(|pair| match pair {
            [before, after] => after.received - before.received,
            _ => 0,
        });
        gap.max().and_then(|micros| Some(Duration::from_micros(u64::try_from(micros).ok()?)))
    }

    fn receipts(&self) -> MutexGuard<'_, Vec<Receipt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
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
        let live = LatencyMonitor(Arc::new(Mutex::new(receipts.to_vec())));
        assert_eq!(live.takeover(1_000), Some(Duration::from_micros(4_000)));
        assert_eq!(live.takeover(6_000), None);
        assert_eq!(live.takeover_of(1_000, &[1].into()), Some(Duration::from_micros(4_000)));
        assert_eq!(live.takeover_of(1_000, &[0, 2].into()), None);
        assert_eq!(live.median_delay(), Duration::from_micros(7));
    }
}
