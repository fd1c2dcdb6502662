//! Property tests: valid streams decode losslessly, and invalid input never causes a panic.

use proptest::collection::vec;
use proptest::prelude::*;
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::values::change::{ChangeOperation, OldRow};
use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{
    Format, FormatKind, KeyChange, PartitionPolicy, RecordKey, TimestampUnit,
};

use crate::reader::RecordReader;
use crate::stream::{
    Cell, ColumnSpec, OwnedValue, Stream, described, facts, images, name, options, primary_key,
};

const TABLES: [(TableOid, &str); 3] =
    [(TableOid(16_385), "first"), (TableOid(16_390), "second"), (TableOid(16_400), "unwanted")];

/// A generated change to one of `TABLES`. Its rows have that table's column count.
#[derive(Clone, Debug)]
struct GeneratedChange {
    table: usize,
    operation: ChangeOperation,
    old: Option<(u8, Vec<Cell>)>,
    new: Vec<Cell>,
}

#[derive(Clone, Debug)]
struct Scenario {
    columns: Vec<usize>,
    transactions: Vec<Vec<GeneratedChange>>,
}

fn cell() -> impl Strategy<Value = Cell> {
    prop_oneof![
        1 => Just(Cell::Null),
        1 => Just(Cell::Unchanged),
        4 => ".{0,20}".prop_map(Cell::Text),
        1 => "[\"\\\\\u{0}-\u{1f}a]{0,20}".prop_map(Cell::Text),
    ]
}

/// Generates a row whose first column, the key, is always sent and never NULL.
fn row(width: usize) -> impl Strategy<Value = Vec<Cell>> {
    ("[a-z]{1,3}", vec(cell(), width - 1))
        .prop_map(|(key, rest)| std::iter::once(Cell::Text(key)).chain(rest).collect())
}

fn without_unchanged(cells: Vec<Cell>) -> Vec<Cell> {
    cells.into_iter().map(|c| if c == Cell::Unchanged { Cell::Null } else { c }).collect()
}

fn arbitrary_change(columns: Vec<usize>) -> impl Strategy<Value = GeneratedChange> {
    (0..TABLES.len(), 0..5_u8).prop_flat_map(move |(table, kind)| {
        let width = columns[table];
        (row(width), row(width)).prop_map(move |(old, new)| {
            let key_only = |row: &[Cell]| {
                let nulls = std::iter::repeat_n(Cell::Null, row.len() - 1);
                std::iter::once(row[0].clone()).chain(nulls).collect::<Vec<_>>()
            };
            let (operation, old, new) = match kind {
                0 => (ChangeOperation::Insert, None, without_unchanged(new)),
                1 => (ChangeOperation::Update, None, new),
                2 => (ChangeOperation::Update, Some((b'K', key_only(&old))), new),
                3 => (ChangeOperation::Update, Some((b'O', without_unchanged(old))), new),
                _ => (ChangeOperation::Delete, Some((b'K', key_only(&old))), vec![]),
            };
            GeneratedChange { table, operation, old, new }
        })
    })
}

fn scenario() -> impl Strategy<Value = Scenario> {
    vec(1..6_usize, TABLES.len()).prop_flat_map(|columns| {
        let transactions = vec(vec(arbitrary_change(columns.clone()), 0..12), 0..8);
        (Just(columns), transactions)
            .prop_map(|(columns, transactions)| Scenario { columns, transactions })
    })
}

fn columns(width: usize) -> Vec<ColumnSpec> {
    (0..width).map(|index| described(index == 0, &format!("c{index}"), 25)).collect()
}

fn lsn(transaction: usize) -> u64 {
    1_000 + 1_000 * transaction as u64
}

fn build_stream(scenario: &Scenario) -> Stream {
    let mut stream = Stream::default();
    for ((oid, table), width) in TABLES.iter().zip(&scenario.columns) {
        stream.relation(*oid, ("public", table), 'd', &columns(*width));
    }
    for (number, changes) in scenario.transactions.iter().enumerate() {
        stream.begin(lsn(number), 1_786_342_560_000_000, 7);
        for change in changes {
            let oid = TABLES[change.table].0;
            let old = change.old.as_ref().map(|(kind, cells)| (*kind, cells.as_slice()));
            match (change.operation, old) {
                (ChangeOperation::Insert, _) => stream.insert(oid, &change.new),
                (ChangeOperation::Update, old) => stream.update(oid, old, &change.new),
                (_, Some((kind, old))) => stream.delete(oid, kind, old),
                _ => unreachable!("deletes have an old row"),
            };
        }
        stream.commit(lsn(number), lsn(number) + 100).keepalive(lsn(number) + 200, false);
    }
    stream
}

/// An expected change: commit LSN, sequence, operation, old row kind and both images.
type Expected = (u64, u64, ChangeOperation, OldRow, Vec<OwnedValue>, Vec<OwnedValue>);

fn expected(scenario: &Scenario) -> Vec<Expected> {
    let mut all = Vec::new();
    for (number, changes) in scenario.transactions.iter().enumerate() {
        for (change, sequence) in changes.iter().zip(1..) {
            if change.table < 2 {
                let (old_row, old, new) = images_of(change);
                all.push((lsn(number), sequence, change.operation, old_row, old, new));
            }
        }
    }
    all
}

fn images_of(change: &GeneratedChange) -> (OldRow, Vec<OwnedValue>, Vec<OwnedValue>) {
    let plain = |cell: &Cell| match cell {
        Cell::Null => OwnedValue::Null,
        Cell::Text(text) => OwnedValue::Text(text.clone()),
        _ => OwnedValue::Missing,
    };
    let new: Vec<_> = change.new.iter().map(plain).collect();
    let Some((kind, cells)) = &change.old else { return (OldRow::Absent, vec![], new) };
    let old: Vec<_> = if *kind == b'O' {
        cells.iter().map(plain).collect()
    } else {
        cells
            .iter()
            .enumerate()
            .map(|(i, c)| if i == 0 { plain(c) } else { OwnedValue::Missing })
            .collect()
    };
    // An unchanged TOAST value is never NULL, so only text is copied from the old row.
    let fill = |(new, old): (OwnedValue, &OwnedValue)| match (new, old) {
        (OwnedValue::Missing, OwnedValue::Text(old)) => OwnedValue::Text(old.clone()),
        (new, _) => new,
    };
    let new = new.into_iter().zip(&old).map(fill).collect();
    (if *kind == b'O' { OldRow::Full } else { OldRow::Identity }, old, new)
}

fn task_options() -> DecoderOptions {
    options(&[("public", "first", "one"), ("public", "second", "two")])
}

fn decoder(scenario: &Scenario, options: DecoderOptions) -> ChangeDecoder {
    let mut decoder = ChangeDecoder::new(options);
    for ((oid, table), width) in TABLES.iter().zip(&scenario.columns) {
        let facts =
            facts(*oid, name("public", table), &columns(*width), vec![primary_key(&["c0"])]);
        decoder.provide(*oid, Some(facts));
    }
    decoder
}

fn collect_changes(batch: &ChangeBatch, all: &mut Vec<Expected>) {
    for change in batch.changes() {
        let transaction = &batch.transactions()[change.transaction as usize];
        let (old, new) = images(batch, change);
        let position = (transaction.final_lsn.0, change.sequence);
        all.push((position.0, position.1, change.operation, change.old_row, old, new));
    }
}

/// Decodes input that arrives in chunks of the sizes in `steps`. If `restart` is set, resumes with
/// a new decoder after the first full batch.
fn decoded(
    scenario: &Scenario,
    steps: &[usize],
    options: &DecoderOptions,
    restart: bool,
) -> Vec<Expected> {
    let bytes = build_stream(scenario).bytes;
    let mut decoder = decoder(scenario, options.clone());
    let (mut batch, mut all) = (ChangeBatch::new(), Vec::new());
    let (mut at, mut available) = (0, 0);
    let mut steps = steps.iter().cycle();
    while at < bytes.len() {
        let outcome = decoder.feed(&bytes[at..available], &mut batch).expect("decodes");
        at += outcome.consumed;
        if outcome.need != DecoderNeed::NextBatch {
            available = bytes.len().min(available + steps.next().expect("cycle"));
            continue;
        }
        collect_changes(&batch, &mut all);
        if restart {
            let end = batch.end;
            let resumed = DecoderOptions { start: end.lsn, resume: end.inside, ..options.clone() };
            let decoder = self::decoder(scenario, resumed);
            // The server sends only the transactions from the resume point onward.
            return [all, decode_after_reconnect(scenario, decoder, &bytes, end.lsn.0)].concat();
        }
        batch.clear();
    }
    collect_changes(&batch, &mut all);
    all
}

/// Simulates a reconnect: resends the Relation messages, then the transactions from `start` onward.
fn decode_after_reconnect(
    scenario: &Scenario,
    mut decoder: ChangeDecoder,
    bytes: &[u8],
    start: u64,
) -> Vec<Expected> {
    let done = scenario.transactions.iter().enumerate().filter(|(n, _)| lsn(*n) < start).count();
    let described = Scenario { transactions: vec![], ..scenario.clone() };
    let skipped = Scenario {
        transactions: scenario.transactions[..done].to_vec(),
        columns: scenario.columns.clone(),
    };
    let mut rest = build_stream(&described).bytes;
    rest.extend_from_slice(&bytes[build_stream(&skipped).bytes.len()..]);
    let (mut batch, mut all, mut at) = (ChangeBatch::new(), Vec::new(), 0);
    loop {
        let outcome = decoder.feed(&rest[at..], &mut batch).expect("decodes");
        at += outcome.consumed;
        collect_changes(&batch, &mut all);
        batch.clear();
        if outcome.need != DecoderNeed::NextBatch {
            return all;
        }
    }
}

fn encoder(kind: FormatKind) -> Encoder {
    Encoder::new(EncodeConfig {
        format: Format {
            kind,
            key: RecordKey::Json,
            identity_headers: true,
            source_timestamp_unit: TimestampUnit::Milliseconds,
            ..Format::default()
        },
        database: "shop".to_owned(),
        server_version: "15.18".to_owned(),
        partition: PartitionPolicy::ByPrimaryKey,
        key_change: KeyChange::Split,
        partitions: vec![4, 7],
        record_bytes: 1 << 20,
        next_ordinal: 1,
        snapshot_marker: Default::default(),
        dead_letters: None,
        context: Default::default(),
    })
    .expect("encoder")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn decoding_is_lossless(scenario in scenario(), steps in vec(1..300_usize, 1..6)) {
        prop_assert_eq!(decoded(&scenario, &steps, &task_options(), false), expected(&scenario));
    }

    #[test]
    fn batch_size_does_not_affect_changes(scenario in scenario(), size in 1..5_usize, hold: bool) {
        let options = DecoderOptions { batch_changes: size, hold, ..task_options() };
        prop_assert_eq!(decoded(&scenario, &[usize::MAX / 2], &options, false), expected(&scenario));
    }

    #[test]
    fn resume_neither_loses_nor_duplicates(scenario in scenario(), size in 1..9_usize) {
        let options = DecoderOptions { batch_changes: size, ..task_options() };
        prop_assert_eq!(decoded(&scenario, &[usize::MAX / 2], &options, true), expected(&scenario));
    }

    #[test]
    fn every_record_is_parseable(scenario in scenario()) {
        let bytes = build_stream(&scenario).bytes;
        let reader = RecordReader::published();
        for kind in [FormatKind::DtsAvro, FormatKind::ShareplexJson, FormatKind::CanalJson] {
            let mut batch = ChangeBatch::new();
            let mut out = EncodedBatch::new();
            let outcome = decoder(&scenario, task_options()).feed(&bytes, &mut batch).expect("decodes");
            prop_assert_eq!(outcome.consumed, bytes.len());
            encoder(kind).encode(&batch, 0, &mut out).expect("encodes");
            prop_assert!(out.records.len() >= batch.changes().len());
            for record in &out.records {
                prop_assert!(record.partition < [4, 7][usize::from(record.topic)]);
                let key: serde_json::Value =
                    serde_json::from_slice(out.key(record).expect("key")).expect("JSON");
                prop_assert!(key["c0"].is_string());
                if kind == FormatKind::DtsAvro {
                    prop_assert_eq!(reader.read(out.value(record)).1, 0);
                } else {
                    let value: serde_json::Value =
                        serde_json::from_slice(out.value(record)).expect("JSON");
                    let row = if kind == FormatKind::CanalJson {
                        &value["data"][0]
                    } else {
                        &value["data"]
                    };
                    prop_assert!(row.is_object());
                }
            }
        }
    }

    #[test]
    fn damaged_streams_never_panic(
        scenario in scenario(),
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..6),
    ) {
        let mut bytes = build_stream(&scenario).bytes;
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        let mut batch = ChangeBatch::new();
        if decoder(&scenario, task_options()).feed(&bytes, &mut batch).is_ok() {
            let mut out = EncodedBatch::new();
            // Errors are acceptable; panics are not.
            let _refused = encoder(FormatKind::DtsAvro).encode(&batch, 0, &mut out).is_err();
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..300), framed: bool) {
        let mut stream = Stream::default();
        if framed {
            stream.payload(&bytes);
        } else {
            stream.bytes = bytes;
        }
        let outcome = ChangeDecoder::new(task_options()).feed(&stream.bytes, &mut ChangeBatch::new());
        if let Ok(outcome) = outcome {
            prop_assert!(outcome.consumed <= stream.bytes.len());
        }
    }
}
