use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const CODECS: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

/// Returns a batch as a broker stores it at offset 0.
fn build(codec: Codec, key: Option<&[u8]>, values: &[Vec<u8>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(usize::MAX);
    for (value, timestamp) in values.iter().zip(1_000..) {
        assert!(builder.push(timestamp, key, Some(value), [(&b"h"[..], None)].into_iter()));
    }
    let mut batch = builder.finish(codec).unwrap().0;
    alter(&mut batch, field::BASE_OFFSET, 0_i64.to_be_bytes());
    batch
}

/// Overwrites some bytes of a batch, and corrects its checksum.
fn alter<const N: usize>(batch: &mut [u8], at: usize, value: [u8; N]) {
    write(batch, at, value);
    write(batch, field::CRC, checksum(batch));
}

#[test]
fn gzip_has_any_number_of_members_and_may_be_padded() {
    let mut body = Vec::new();
    for member in [b"one", b"two"] {
        Codec::Gzip.compress(member, codec::GzipEffort::Fast, &mut body).unwrap();
    }
    assert_eq!(Codec::Gzip.decompress(&body[..body.len() - 1]), Err(BatchError::Malformed));
    body.extend([0; 20]);
    assert_eq!(Codec::Gzip.decompress(&body).unwrap(), &b"onetwo"[..]);
}

#[test]
fn decompression_is_bounded() {
    let frame = zstd::bulk::compress(&vec![0; 8 << 20], 1).unwrap();
    assert_eq!(Codec::Zstd.decompress(&frame.repeat(1_000)).err(), Some(BatchError::TooLarge));
    assert_eq!(
        Codec::Snappy.decompress(&[255, 255, 255, 127, 0]).err(),
        Some(BatchError::Malformed)
    );
}

proptest! {
    #[test]
    fn built_batch_reads_back(codec in prop::sample::select(&CODECS[..]), values in vec(vec(0..3_u8, 0..300), 1..9)) {
        let mut stored = build(codec, None, &values);
        alter(&mut stored, field::BASE_OFFSET, 7_i64.to_be_bytes());
        let batch = RecordBatch::take(&mut stored.into()).unwrap().unwrap();
        let records = batch.records().unwrap();
        let read = records.iter().map(Result::unwrap).map(|it| (it.value.unwrap(), it.offset));
        prop_assert!(read.eq(values.iter().map(Vec::as_slice).zip(7..)));
    }

    #[test]
    fn altered_batch_yields_its_count_or_an_error(
        codec in prop::sample::select(&CODECS[..]),
        changes in vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let mut stored = build(codec, Some(b"k"), &vec![vec![7; 30]; 3]);
        for (index, byte) in changes {
            let at = index.index(stored.len());
            alter(&mut stored, at, [byte]);
        }
        if let Ok(Some(batch)) = RecordBatch::take(&mut stored.into()) && let Ok(records) = batch.records() {
            let is_complete = records.iter().count() == batch.count() as usize;
            prop_assert!(is_complete || records.size().is_err());
        }
    }
}
