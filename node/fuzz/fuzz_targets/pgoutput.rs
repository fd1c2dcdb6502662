//! Decodes arbitrary bytes as a replication stream and encodes the result. Every table lookup
//! reports a dropped table.

#![no_main]

use libfuzzer_sys::fuzz_target;
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_shared::Lsn;
use tidewire_shared::documents::spec::{
    Format, FormatKind, KeyChange, ObjectRule, PartitionPolicy, RecordKey, TableName, TimestampUnit,
};

fn encoder(kind: FormatKind) -> Encoder {
    Encoder::new(EncodeConfig {
        context: Default::default(),
        format: Format {
            kind,
            key: RecordKey::Json,
            identity_headers: false,
            source_timestamp_unit: TimestampUnit::Milliseconds,
            ..Format::default()
        },
        database: "d".to_owned(),
        server_version: "18".to_owned(),
        partition: PartitionPolicy::ByPrimaryKey,
        key_change: KeyChange::Split,
        partitions: vec![3],
        record_bytes: 1 << 20,
        next_ordinal: 1,
        snapshot_marker: Default::default(),
        dead_letters: None,
    })
    .expect("configuration is valid")
}

fuzz_target!(|bytes: &[u8]| {
    let table = TableName { schema: "s".to_owned(), table: "t".to_owned() };
    let rule = ObjectRule { tables: vec![table], topic: "t".to_owned(), ..ObjectRule::default() };
    let tables = TaskTables::new(&[rule]).expect("rules are valid");
    let mut decoder = ChangeDecoder::new(DecoderOptions::new(tables, Lsn::ZERO));
    let mut batch = ChangeBatch::new();
    let mut rest = bytes;
    while let Ok(fed) = decoder.feed(rest, &mut batch) {
        rest = &rest[fed.consumed..];
        let mut out = EncodedBatch::new();
        for kind in [FormatKind::DtsAvro, FormatKind::ShareplexJson] {
            let _refused = encoder(kind).encode(&batch, 0, &mut out).is_err();
        }
        batch.clear();
        match fed.need {
            DecoderNeed::Table(need) => decoder.provide(need.oid, None),
            DecoderNeed::NextBatch => {}
            _ => break,
        }
    }
});
