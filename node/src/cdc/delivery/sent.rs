//! Counts the records of the open transaction, so that its position can say where their logs end
//! without waiting for the brokers.

use tidewire_cdc::encode::EncodedRecord;

#[derive(Default)]
pub(super) struct SentRecords {
    /// The number of records, by the index of the topic and by partition.
    counts: Vec<Vec<u32>>,
    /// The topics and partitions that have any.
    written: Vec<(usize, u32)>,
}

impl SentRecords {
    pub(super) fn add(&mut self, records: &[EncodedRecord]) {
        for record in records {
            let topic = usize::from(record.topic);
            let partition = record.partition.unsigned_abs();
            let count = slot(slot(&mut self.counts, topic), partition as usize);
            if *count == 0 {
                self.written.push((topic, partition));
            }
            *count += 1;
        }
    }

    /// Passes each topic and partition to `accept` with its number of records, and starts over.
    pub(super) fn drain(&mut self, mut accept: impl FnMut(usize, u32, u32)) {
        for (topic, partition) in self.written.drain(..) {
            accept(topic, partition, std::mem::take(&mut self.counts[topic][partition as usize]));
        }
    }
}

/// Returns the item at `index`, and adds default items as necessary.
fn slot<T: Default>(items: &mut Vec<T>, index: usize) -> &mut T {
    if index >= items.len() {
        items.resize_with(index + 1, T::default);
    }
    &mut items[index]
}
