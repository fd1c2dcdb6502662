//! Uses a counting allocator to verify that decoding and encoding perform no per-row heap
//! allocation.

#![allow(unsafe_code)]

#[path = "records/stream.rs"]
mod stream;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell as Counter;

use stream::{Cell, Stream, described, facts, name, options, primary_key, text};
use tidewire_cdc::decode::{ChangeDecoder, DecoderOptions};
use tidewire_cdc::encode::{EncodeConfig, EncodedBatch, Encoder};
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_shared::TableOid;
use tidewire_shared::documents::spec::{
    Format, FormatKind, KeyChange, PartitionPolicy, RecordKey, TimestampUnit,
};

thread_local! {
    static ALLOCATIONS: Counter<u64> = const { Counter::new(0) };
}

struct CountingAllocator;

fn count() {
    // The counter is unavailable during thread teardown, which is not measured.
    let _ignored = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
}

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count();
        // SAFETY: the caller upholds the contract of `realloc`.
        unsafe { System.realloc(at, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const OID: TableOid = TableOid(16_385);
const TRANSACTIONS: u64 = 1_000;
const ROWS: u64 = 100;

/// Builds a stream of 100,000 inserts, updates and deletes that covers each kind of value encoder.
fn stream() -> Stream {
    let types = [
        ("id", 20),
        ("amount", 1700),
        ("note", 25),
        ("at", 1184),
        ("day", 1082),
        ("ratio", 701),
        ("body", 3802),
        ("raw", 17),
        ("ok", 16),
    ];
    let columns: Vec<_> = types.map(|(name, oid)| described(name == "id", name, oid)).into();
    let mut stream = Stream::default();
    stream.relation(OID, ("public", "orders"), 'd', &columns);
    for transaction in 0..TRANSACTIONS {
        let lsn = 1_000 + transaction * 1_000;
        stream.begin(lsn, 1_786_342_560_000_000, 7);
        for row in 0..ROWS {
            change(&mut stream, transaction * ROWS + row);
        }
        stream.commit(lsn, lsn + 500);
    }
    stream
}

fn change(stream: &mut Stream, number: u64) {
    let id = text(&number.to_string());
    let values = [
        id.clone(),
        text("12.50"),
        text("a \"quoted\" ü note that is longer than one word of the scanner"),
        text("2026-08-10 06:16:00.123456+00"),
        text("2026-08-10"),
        text("0.1"),
        text("{\"a\": 1}"),
        text("\\x00ff"),
        Cell::Null,
    ];
    let mut key = [const { Cell::Null }; 9];
    key[0] = id;
    match number % 4 {
        0 | 1 => stream.insert(OID, &values),
        2 => stream.update(OID, None, &values),
        _ => stream.delete(OID, b'K', &key),
    };
}

fn encoder(kind: FormatKind) -> Encoder {
    let format = Format {
        kind,
        key: RecordKey::Json,
        identity_headers: true,
        source_timestamp_unit: TimestampUnit::Milliseconds,
        ..Format::default()
    };
    Encoder::new(EncodeConfig {
        format,
        database: "shop".to_owned(),
        server_version: "15.18".to_owned(),
        partition: PartitionPolicy::ByPrimaryKey,
        key_change: KeyChange::Split,
        partitions: vec![4],
        record_bytes: 1 << 20,
        next_ordinal: 1,
        snapshot_marker: Default::default(),
        dead_letters: None,
        context: Default::default(),
    })
    .expect("encoder")
}

/// Processes the stream with one pair of reused batches. Returns the record and allocation counts.
fn run(
    stream: &Stream,
    hold: bool,
    encoder: &mut Encoder,
    reused: &mut (ChangeBatch, EncodedBatch),
) -> (u64, u64) {
    let mut decoder =
        ChangeDecoder::new(DecoderOptions { hold, ..options(&[("public", "orders", "orders")]) });
    let described = facts(OID, name("public", "orders"), &[], vec![primary_key(&["id"])]);
    decoder.provide(OID, Some(described));
    let (batch, out) = reused;
    let (mut at, mut records) = (0, 0);
    let before = ALLOCATIONS.get();
    while at < stream.bytes.len() {
        batch.clear();
        let outcome = decoder.feed(&stream.bytes[at..], batch).expect("decodes");
        at += outcome.consumed;
        encoder.encode(batch, 1_786_342_560_000_000, out).expect("encodes");
        records += out.counters.records;
    }
    (records, ALLOCATIONS.get() - before)
}

#[test]
fn rows_do_not_allocate() {
    let stream = stream();
    for (kind, hold) in [
        (FormatKind::DtsAvro, false),
        (FormatKind::ShareplexJson, true),
        (FormatKind::CanalJson, false),
        (FormatKind::DebeziumJson, false),
    ] {
        let mut encoder = encoder(kind);
        let mut reused = (ChangeBatch::new(), EncodedBatch::new());
        // The first run grows the batches to their final capacity.
        run(&stream, hold, &mut encoder, &mut reused);
        let (records, allocations) = run(&stream, hold, &mut encoder, &mut reused);
        // Every fourth change is a delete, which is followed by a tombstone.
        let tombstones = if kind == FormatKind::DebeziumJson { ROWS / 4 } else { 0 };
        assert_eq!(records, TRANSACTIONS * (ROWS + tombstones));
        // Only the new decoder's relation, plan and catalog entry allocate; rows and batches do
        // not.
        assert!(allocations < 400, "{kind:?}: {allocations} allocations");
    }
}
