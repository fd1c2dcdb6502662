//! Reads arbitrary bytes as a partition's fetched data, and again as the content of a batch with a
//! valid length and checksum.

#![no_main]

use libfuzzer_sys::fuzz_target;
use tidewire_copy::batch_read::{FetchStep, divide, read_steps};
use tidewire_delivery::record_batch::{BatchBuilder, CommittedFilter};
use tidewire_shared::PartitionPosition;

fn copy(data: Vec<u8>) {
    let mut position = PartitionPosition { next: 0, leader_epoch: None };
    let (steps, _outcome) = read_steps(data.into(), CommittedFilter::new(vec![]), &mut position);
    for step in &steps {
        let FetchStep::Records(part) = step else { continue };
        let Ok(records) = part.batch.records() else { continue };
        let mut builder = BatchBuilder::new(usize::MAX);
        for it in records.iter().flatten() {
            assert!(builder.push(it.timestamp, it.key, it.value, it.headers.iter()));
        }
        assert!(builder.count() == part.batch.count() || records.size().is_err());
    }
    assert!(!divide(steps.into_iter().map(|step| (0, step)).collect(), Some(2), None).is_empty());
}

fuzz_target!(|bytes: &[u8]| {
    copy(bytes.to_vec());
    let length = u32::try_from(bytes.len() + 9).unwrap_or(0).to_be_bytes();
    let crc = crc32c::crc32c(bytes).to_be_bytes();
    copy([&[0; 8][..], &length, &[0, 0, 0, 0, 2], &crc, bytes].concat());
});
