//! Passes fetched records and batches to the producer, and advances the position past them.

use std::ops::Range;
use std::time::{Duration, Instant};

use tidewire_copy::batch_read::{BatchPart, FetchStep, FetchSteps};
use tidewire_copy::pass_through::PassedBatch;
use tidewire_delivery::record_batch::{BatchError, BatchRecord};
use tidewire_kafka::{
    FetchedItem, FetchedRecords, ProducerHeaders, ProducerRecord, SourceRecord, Timestamp,
    WholeBatch, unreadable_batch,
};
use tidewire_shared::documents::spec::Compression;
use tidewire_shared::{Fault, FaultKind, PartitionPosition};

use super::{CopyWriter, unknown_slot};
use crate::copy::admission::RecordDecision;
use crate::runtime::delivery::{BatchOutcome, TransactionWriter};
use crate::target::sink::OutgoingRecord;

/// How far a producer's clock may be ahead of this node's. Later timestamps are ignored when
/// computing lag.
const MAX_CLOCK_SKEW_MS: i64 = 60_000;
/// How long to wait for the brokers to accept or reject a record that may be too large.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

impl CopyWriter {
    /// Copies what librdkafka has fetched, up to a record that stops the pipeline.
    pub(super) fn copy_records(
        &mut self,
        fetched: &FetchedRecords,
        writer: &mut TransactionWriter,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Fault> {
        self.checks.codecs.sample_pending(fetched, &self.slots, &self.telemetry);
        for item in fetched {
            match item {
                _ if self.stopped_by.is_some() => break,
                FetchedItem::Record(record) => {
                    let topic = self.slots.get(record.slot).ok_or_else(unknown_slot)?.target;
                    self.copy(&record, self.checks.codecs.get(topic), writer, outcome)?;
                }
                FetchedItem::EndOfPartition { slot, offset } => {
                    self.on_partition_end(slot, offset)?
                }
            }
        }
        Ok(())
    }

    /// Like [`Self::copy_records`], for the batch path.
    pub(super) fn copy_batches(
        &mut self,
        steps: &FetchSteps,
        writer: &mut TransactionWriter,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Fault> {
        for &(slot, ref step) in steps {
            match *step {
                _ if self.stopped_by.is_some() => break,
                FetchStep::Records(ref part) => {
                    match self.copy_batch(slot, part, writer, outcome) {
                        Err(fault) if fault.kind == FaultKind::Decode => {
                            self.stopped_by = Some(fault)
                        }
                        copied => copied?,
                    }
                }
                FetchStep::Skip(PartitionPosition { next, leader_epoch }) => {
                    self.admit(slot, next..next)?;
                    self.progress.accept(slot, next, leader_epoch)?;
                }
                FetchStep::End(offset) => self.on_partition_end(slot, offset)?,
            }
        }
        Ok(())
    }

    /// Sends a batch whole if the target accepts it as it is, and otherwise record by record.
    fn copy_batch(
        &mut self,
        slot: usize,
        part: &BatchPart,
        writer: &mut TransactionWriter,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Fault> {
        self.admit(slot, part.offsets.clone())?;
        let leader_epoch = part.batch.leader_epoch();

        let passed = self.checks.admission.pass(&mut self.slots[slot], part, self.batch_at);
        if let Some(PassedBatch { batch, bytes }) =
            passed.map_err(|error| self.unreadable(slot, part, error))?
        {
            outcome.rows += u64::from(batch.count());
            outcome.bytes += bytes;
            let batch =
                WholeBatch { partition: self.slots[slot].partition, records: batch, tag: slot };
            let topic = self.checks.bad_records.sink_topics() + self.slots[slot].target;
            writer.send_batch(topic, batch, bytes)?;
            self.on_sent(slot, part.offsets.clone(), bytes, part.batch.max_timestamp());
        } else {
            let codec = self.checks.admission.codec.unwrap_or_else(|| part.batch.codec());
            for record in
                part.batch.records().map_err(|error| self.unreadable(slot, part, error))?.iter()
            {
                let BatchRecord { offset, timestamp, key, value, headers } =
                    record.map_err(|error| self.unreadable(slot, part, error))?;
                if part.offsets.contains(&offset) {
                    let timestamp = Timestamp::Create(timestamp);
                    let headers = headers.into();
                    let record =
                        SourceRecord { slot, offset, leader_epoch, timestamp, key, value, headers };
                    self.copy(&record, Some(codec.into()), writer, outcome)?;
                }
                if self.stopped_by.is_some() {
                    return Ok(());
                }
            }
        }

        self.progress.accept(slot, part.offsets.end, leader_epoch)
    }

    fn unreadable(&self, slot: usize, part: &BatchPart, error: BatchError) -> Fault {
        let slot = &self.slots[slot];
        unreadable_batch(&slot.topic, slot.partition, part.offsets.start, error)
    }

    /// Checks that these offsets are new, and notes that their partition is not at its end. Call it
    /// before sending, because without transactions, a sent record cannot be rolled back.
    fn admit(&mut self, slot: usize, offsets: Range<i64>) -> Result<(), Fault> {
        self.progress.admit(slot, offsets.start)?;
        let slot = self.slots.get_mut(slot).ok_or_else(unknown_slot)?;
        if slot.at_end {
            slot.at_end = false;
            self.behind += 1;
            self.behind_since.get_or_insert_with(Instant::now);
        }
        slot.end = slot.end.max(offsets.end);
        self.progress_changed = true;
        Ok(())
    }

    /// Checks one record and sends it, unless it is rejected. A record whose `codec` is unknown is
    /// sent uncompressed, because every client can read that.
    fn copy(
        &mut self,
        record: &SourceRecord<'_>,
        codec: Option<Compression>,
        writer: &mut TransactionWriter,
        outcome: &mut BatchOutcome,
    ) -> Result<(), Fault> {
        let offsets = record.offset..record.offset + 1;
        self.admit(record.slot, offsets.clone())?;
        outcome.rows += 1;

        let slot = &mut self.slots[record.slot];
        let decision = self.checks.admission.check(slot, record, codec, self.batch_at)?;
        if let RecordDecision::Block(fault) = decision {
            self.checks.admission.stop_at(slot, &fault);
            self.stopped_by = Some(fault);
            return Ok(());
        }
        if let RecordDecision::Reject(fault) = decision {
            let counters = &mut self.pending.counters;
            let may_continue =
                self.checks.bad_records.handle(slot, record, &fault, writer, counters)?;
            if may_continue {
                writer.ensure_open()?;
                slot.recorder.skip(record.offset);
                self.progress.accept(record.slot, offsets.end, record.leader_epoch)?;
            } else {
                self.checks.admission.stop_at(slot, &fault);
                self.stopped_by = Some(fault);
            }
            return Ok(());
        }

        let stamp = record.timestamp.millis();
        let outgoing = OutgoingRecord {
            topic: self.checks.bad_records.sink_topics() + slot.target,
            record: ProducerRecord {
                partition: slot.partition,
                key: record.key,
                value: record.value,
                headers: ProducerHeaders::Of(record.headers),
                timestamp: Some(stamp),
                tag: Some(record.slot),
                compression: codec.or(Some(Compression::None)),
            },
        };
        writer.send(&outgoing)?;

        if matches!(decision, RecordDecision::Probe)
            && let Err(fault) = writer.sink.flush(PROBE_TIMEOUT)
        {
            if writer.sink.queue().oversized() == Some(outgoing.record.size()) {
                self.checks.admission.on_oversized(slot, record.offset);
            }
            return Err(fault);
        }

        self.progress.accept(record.slot, offsets.end, record.leader_epoch)?;
        let bytes = outgoing.record.size() as u64;
        outcome.bytes += bytes;
        self.pending.counters.restamped += u64::from(self.checks.admission.restamps(record));
        self.on_sent(record.slot, offsets, bytes, stamp);
        Ok(())
    }

    /// Counts the records that were sent for these consecutive source offsets. `timestamp` is the
    /// latest of their timestamps.
    fn on_sent(&mut self, slot: usize, offsets: Range<i64>, bytes: u64, timestamp: i64) {
        if timestamp <= self.batch_at.as_millis() + MAX_CLOCK_SKEW_MS {
            self.pending.newest_ms = self.pending.newest_ms.max(timestamp);
        }
        self.pending.counters.records += offsets.end.abs_diff(offsets.start);
        self.pending.counters.bytes += bytes;
        self.slots[slot].recorder.send(offsets, bytes.cast_signed());
    }

    fn on_partition_end(&mut self, slot: usize, offset: i64) -> Result<(), Fault> {
        self.progress.accept(slot, offset, None)?;
        let slot = self.slots.get_mut(slot).ok_or_else(unknown_slot)?;
        self.progress_changed |= offset > slot.end;
        slot.end = slot.end.max(offset);
        if !slot.at_end {
            slot.at_end = true;
            self.behind -= 1;
        }
        if self.behind == 0 {
            self.behind_since = None;
        }
        Ok(())
    }
}
