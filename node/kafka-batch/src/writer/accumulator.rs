//! Collects single records into one open batch per partition.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use tidewire_delivery::record_batch::{BatchBuilder, Codec};
use tidewire_delivery::send_queue::ProducerPartition;
use tidewire_kafka::{KafkaSettings, ProducerHeaders, ProducerRecord};

/// Says which offsets to report to the producer's caller once the broker has acknowledged a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct OffsetLabel {
    /// The [`ProducerRecord::tag`] that all records of the batch share. The batch's offsets are
    /// reported under this tag.
    pub(super) tag: Option<usize>,
    /// The index of the batch's last record that was sent with `send_marked`. That record's offset
    /// is reported by `marked_offset`.
    pub(super) marked: Option<u32>,
}

#[derive(Debug)]
pub(super) struct OpenBatch {
    pub(super) to: ProducerPartition,
    pub(super) builder: BatchBuilder,
    pub(super) label: OffsetLabel,
    pub(super) largest_record: usize,
    /// The codec that its records ask for, if any.
    pub(super) codec: Option<Codec>,
}

#[derive(Debug)]
pub(super) struct BatchAccumulator {
    batches: BTreeMap<ProducerPartition, OpenBatch>,
    max_bytes: usize,
    max_records: u32,
    memory: usize,
    records: u32,
}

impl BatchAccumulator {
    pub(super) fn new(settings: &KafkaSettings) -> Self {
        Self {
            batches: BTreeMap::new(),
            max_bytes: usize::try_from(settings.batch_bytes()).unwrap_or(usize::MAX),
            max_records: settings.property("batch.num.messages").unwrap_or(u32::MAX).max(1),
            memory: 0,
            records: 0,
        }
    }

    /// Appends a record to its partition's batch. If the batch cannot take the record, removes and
    /// returns the batch instead.
    pub(super) fn append(
        &mut self,
        to: ProducerPartition,
        record: &ProducerRecord<'_>,
        is_marked: bool,
    ) -> Option<OpenBatch> {
        let batch = self.batches.entry(to).or_insert_with(|| {
            let builder = BatchBuilder::new(self.max_bytes);
            self.memory += builder.memory();
            OpenBatch {
                to,
                builder,
                label: OffsetLabel { tag: record.tag, marked: None },
                largest_record: 0,
                codec: None,
            }
        });

        let index = batch.builder.count();
        let memory = batch.builder.memory();
        if batch.label.tag != record.tag || index == self.max_records {
            return self.take(to);
        }
        let has_fitted = try_push(&mut batch.builder, record);
        if !has_fitted {
            return self.take(to);
        }

        if is_marked {
            batch.label.marked = Some(index);
        }
        batch.largest_record = batch.largest_record.max(record.size());
        // A record with another codec joins the open batch. The applications that write a copy's
        // source topic leave tiny batches uncompressed, so the codec can change at every source
        // batch. Starting a new batch at each change would keep the copy from combining small
        // source batches into large ones.
        let codec = record.compression.and_then(Codec::named);
        batch.codec = match codec {
            // An uncompressed record does not turn off the compression of the batch.
            Some(Codec::None) | None => batch.codec.or(codec),
            Some(_) => codec,
        };

        self.memory += batch.builder.memory() - memory;
        self.records += 1;
        None
    }

    pub(super) fn take(&mut self, to: ProducerPartition) -> Option<OpenBatch> {
        let batch = self.batches.remove(&to)?;
        self.memory -= batch.builder.memory();
        self.records -= batch.builder.count();
        Some(batch)
    }

    /// Removes the batches that have at least the average size.
    pub(super) fn take_largest(&mut self) -> Vec<OpenBatch> {
        let average = self.memory / self.batches.len().max(1);
        let largest = self.batches.values().filter(|batch| batch.builder.memory() >= average);
        let destinations: Vec<_> = largest.map(|batch| batch.to).collect();
        destinations.into_iter().filter_map(|to| self.take(to)).collect()
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = OpenBatch> + use<> {
        self.memory = 0;
        self.records = 0;
        std::mem::take(&mut self.batches).into_values()
    }

    pub(super) fn memory(&self) -> u64 {
        self.memory as u64
    }

    pub(super) fn records(&self) -> u32 {
        self.records
    }

    pub(super) fn partitions(&self) -> usize {
        self.batches.len()
    }
}

/// Adds a record to a batch. Returns `false` if the batch has no room for it.
fn try_push(builder: &mut BatchBuilder, record: &ProducerRecord<'_>) -> bool {
    let timestamp = record.timestamp.unwrap_or_else(now_ms);
    let key = record.key;
    let value = record.value;
    match record.headers {
        ProducerHeaders::None => builder.push(timestamp, key, value, std::iter::empty()),
        ProducerHeaders::Pairs(pairs) => builder.push(
            timestamp,
            key,
            value,
            pairs.iter().map(|(name, value)| (name.as_bytes(), *value)),
        ),
        ProducerHeaders::Of(list) => builder.push(timestamp, key, value, list.iter()),
    }
}

fn now_ms() -> i64 {
    i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(i64::MAX)
}
