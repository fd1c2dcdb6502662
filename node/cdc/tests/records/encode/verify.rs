//! Tests the comparison of source rows with delivered records, in every format.

use tidewire_cdc::compare::{
    BucketFold, Caveat, EncodedRows, EntryCollector, Mismatch, RowIdentity, TableTally,
    TableVerdict, TopicRecord,
};
use tidewire_cdc::values::facts::ReplicaIdentity;

use super::*;

const FORMATS: [FormatKind; 4] = [
    FormatKind::DtsAvro,
    FormatKind::ShareplexJson,
    FormatKind::CanalJson,
    FormatKind::DebeziumJson,
];

#[derive(Clone)]
struct Delivered {
    partition: u32,
    /// The number of the source change.
    sequence: u64,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

struct Fixture {
    config: EncodeConfig,
    table: TableFacts,
    partition_by: Vec<String>,
    /// The number of the first change in the window.
    window: u64,
}

impl Fixture {
    fn new(kind: FormatKind) -> Self {
        Self { config: config(kind), table: orders(), partition_by: Vec::new(), window: u64::MAX }
    }

    fn keyless(kind: FormatKind) -> Self {
        let table =
            TableFacts { unique_keys: Vec::new(), identity: ReplicaIdentity::Full, ..orders() };
        Self { table, ..Self::new(kind) }
    }

    fn batch(&self, build: impl FnOnce(&mut Stream)) -> ChangeBatch {
        let mut rules = rules(&[("public", "orders", "orders")]);
        rules[0].operations.truncate = true;
        rules[0].partition_by.clone_from(&self.partition_by);
        let identity = char::from(self.table.identity);
        let in_identity =
            |it: ColumnSpec| ColumnSpec { in_identity: it.in_identity || identity == 'f', ..it };
        let columns: Vec<_> = columns().into_iter().map(in_identity).collect();
        let mut stream = Stream::default();
        stream.begin(LSN, COMMIT_US, 741).relation(OID, ("public", "orders"), identity, &columns);
        build(&mut stream);
        stream.commit(LSN, LSN + 48);
        let options = DecoderOptions::new(TaskTables::new(&rules).expect("rules"), Lsn::ZERO);
        let mut decoder = ChangeDecoder::new(DecoderOptions { hold: true, ..options });
        decoder.provide(OID, Some(self.table.clone()));
        decode_all(&mut decoder, &stream.bytes).remove(0)
    }

    fn deliver(&self, build: impl FnOnce(&mut Stream)) -> Vec<Delivered> {
        let out = encode(self.config.clone(), &self.batch(build));
        let records = out.records.iter().map(|record| Delivered {
            partition: record.partition.unsigned_abs(),
            sequence: record.identity.sequence,
            key: out.key(record).map(<[u8]>::to_vec),
            value: (!record.tombstone).then(|| out.value(record).to_vec()),
        });
        records.collect()
    }

    /// Compares with the partitions read in ascending and in descending order, which must agree.
    fn compare(&self, source: &[[Cell; 3]], records: &[Delivered]) -> TableTally {
        let rows = self.batch(|stream| {
            for row in source {
                stream.insert(OID, row);
            }
        });
        let [ascending, descending] = [1, -1].map(|direction| {
            let EncodeConfig { format, partition, key_change, .. } = &self.config;
            let has_partition_by = !self.partition_by.is_empty();
            let identity = RowIdentity::of(format, *partition, *key_change, has_partition_by);
            let mut collector = EntryCollector::new(format, identity, true).showing_keys();
            let table = collector.add_table("shop", &rows.relations()[0]);
            let (mut entries, encoded) = (Vec::new(), &encode(self.config.clone(), &rows));
            let encoded = EncodedRows { changes: &rows, values: encoded, addresses: encoded };
            collector.add_rows(table, encoded, &mut entries);
            collector.finish_table(table);
            let mut records: Vec<_> = (0..).zip(records).collect();
            records.sort_by_key(|(_, record)| direction * i64::from(record.partition));
            for (offset, Delivered { partition, sequence, key, value }) in records {
                let (key, value) = (key.as_deref(), value.as_deref());
                let (partition, in_window) = (*partition, *sequence >= self.window);
                let record = TopicRecord {
                    partition,
                    offset,
                    timestamp: 0,
                    in_window,
                    key,
                    readable_key: key,
                    value,
                };
                collector.add_records(&[record], &mut entries);
            }
            let mut fold = BucketFold::new(collector);
            loop {
                entries.iter().cloned().for_each(|entry| fold.add(entry));
                fold.finish_bucket();
                if let Some(mut tallies) = fold.finish_pass() {
                    return tallies.remove(table);
                }
            }
        });
        assert_eq!(ascending, descending);
        ascending
    }

    /// Asserts the numbers of missing, extra, different and unverified rows.
    #[track_caller]
    fn expect(&self, source: &[[Cell; 3]], records: &[Delivered], counts: [u64; 4]) -> TableTally {
        let it = self.compare(source, records);
        let format = self.config.format.kind;
        assert_eq!([it.missing, it.extra, it.different, it.unverified], counts, "{format:?}");
        assert_eq!((it.rows, it.caveats.len()), (source.len() as u64, 0), "{format:?}");
        it
    }
}

fn toasted(id: &str, amount: &str) -> [Cell; 3] {
    [text(id), Cell::Unchanged, text(amount)]
}

#[test]
fn finds_missing_extra_and_different_rows() {
    let mut with_schemas = Fixture::new(FormatKind::DebeziumJson);
    with_schemas.config.format.debezium.schemas = true;
    let mut without_keys = Fixture::new(FormatKind::DebeziumJson);
    without_keys.config.format.key = RecordKey::None;
    for fixture in FORMATS.map(Fixture::new).into_iter().chain([with_schemas, without_keys]) {
        let records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "a", "1")).insert(OID, &row("2", "b", "2"));
            s.insert(OID, &row("3", "c", "3")).delete(OID, b'K', &key_only("3"));
            s.update(OID, None, &toasted("1", "1.5"));
        });
        let same = fixture.expect(&[row("1", "a", "1.5"), row("2", "b", "2")], &records, [0; 4]);
        assert_eq!(same.verdict(), (TableVerdict::Match, Vec::new()));

        let source = [row("1", "x", "1.5"), row("3", "c", "3")];
        let tally = fixture.expect(&source, &records, [1, 1, 1, 0]);
        assert_eq!(tally.verdict().0, TableVerdict::Differs);
        assert_eq!(Vec::from_iter(&tally.columns), ["note"]);
        let keys: Vec<_> = tally.keys.iter().map(|(kind, key)| (*kind, key.as_str())).collect();
        let expected =
            [(Mismatch::Missing, "id=3"), (Mismatch::Extra, "id=2"), (Mismatch::Different, "id=1")];
        assert_eq!(keys, expected);
    }
}

#[test]
fn accepts_every_state_in_the_window_and_no_earlier_one() {
    for fixture in FORMATS.map(|kind| Fixture { window: 3, ..Fixture::new(kind) }) {
        let records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "a", "1"));
            for amount in ["2", "3", "4"] {
                s.update(OID, None, &toasted("1", amount));
            }
            s.insert(OID, &row("2", "b", "1"));
        });
        for amount in ["2", "3", "4"] {
            fixture.expect(&[row("1", "a", amount)], &records, [0; 4]);
        }
        fixture.expect(&[row("1", "a", "1")], &records, [0, 0, 1, 0]);
        // A scan of the heap can miss a row that an update moves.
        fixture.expect(&[row("2", "b", "1")], &records, [0; 4]);
    }
}

#[test]
fn values_that_were_not_sent_follow_key_changes_unless_consumers_upsert_by_record_key() {
    for (kind, key_change) in
        FORMATS.iter().flat_map(|it| [(it, KeyChange::Split), (it, KeyChange::Keep)])
    {
        for partition in [PartitionPolicy::ByPrimaryKey, PartitionPolicy::ByTable] {
            let config = EncodeConfig { key_change, partition, ..config(*kind) };
            let fixture = Fixture { config, ..Fixture::new(*kind) };
            let records = fixture.deliver(|s| {
                s.insert(OID, &row("1", "large", "1"));
                for (old, new) in [("1", "2"), ("2", "3"), ("3", "7")] {
                    s.update(OID, Some((b'K', &key_only(old))), &toasted(new, "5"));
                }
            });

            let is_split = key_change == KeyChange::Split
                && (partition == PartitionPolicy::ByPrimaryKey
                    || *kind == FormatKind::DebeziumJson);
            let (if_equal, if_unequal) =
                if is_split { ([0, 0, 0, 1], [0, 0, 0, 1]) } else { ([0; 4], [0, 0, 1, 0]) };
            fixture.expect(&[row("7", "large", "5")], &records, if_equal);
            fixture.expect(&[row("7", "other", "5")], &records, if_unequal);
        }
    }
}

#[test]
fn value_that_was_never_delivered_matches_only_null() {
    for fixture in FORMATS.map(Fixture::new) {
        let records = fixture.deliver(|s| {
            s.update(OID, None, &toasted("1", "1"));
        });
        fixture.expect(&[[text("1"), Cell::Null, text("1")]], &records, [0; 4]);
        let tally = fixture.expect(&[row("1", "large", "1")], &records, [0, 0, 0, 1]);
        assert_eq!(tally.verdict(), (TableVerdict::Inconclusive, vec![Caveat::Unverified]));
    }
}

#[test]
fn row_that_moves_between_partitions_survives_a_replay() {
    for (kind, key_change) in
        FORMATS.iter().flat_map(|it| [(it, KeyChange::Split), (it, KeyChange::Keep)])
    {
        let fixture = Fixture {
            config: EncodeConfig { key_change, ..config(*kind) },
            table: TableFacts { identity: ReplicaIdentity::Full, ..orders() },
            partition_by: vec!["note".to_owned()],
            window: u64::MAX,
        };
        let versions = ["a", "b", "a", "c"].map(|note| row("1", note, "1"));
        let records = fixture.deliver(|s| {
            s.insert(OID, &versions[0]);
            for pair in versions.windows(2) {
                s.update(OID, Some((b'O', &pair[0])), &pair[1]);
            }
        });
        let replayed = [records.clone(), records].concat();
        let tally = fixture.compare(&versions[3..], &replayed);
        // These updates carry only the changed column, and the last partition has no earlier
        // record.
        let partial = *kind == FormatKind::ShareplexJson && key_change == KeyChange::Keep;
        let expected = if partial { TableVerdict::Inconclusive } else { TableVerdict::Match };
        assert_eq!(tally.verdict().0, expected, "{kind:?} {key_change:?}");
        assert_ne!(fixture.compare(&versions[..1], &replayed).verdict().0, TableVerdict::Match);
    }
}

#[test]
fn truncate_empties_the_table_unless_it_is_in_the_window() {
    for mut fixture in FORMATS.map(Fixture::new) {
        let records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "a", "1")).insert(OID, &row("2", "b", "2"));
            s.truncate(&[OID]).insert(OID, &row("2", "c", "3"));
        });
        let source = [row("2", "c", "3")];
        fixture.expect(&source, &records, [0; 4]);
        fixture.window = 3;
        let verdict = fixture.compare(&source, &records).verdict();
        assert_eq!(verdict, (TableVerdict::Inconclusive, vec![Caveat::Truncated]));
    }
}

#[test]
fn table_without_a_key_is_a_multiset() {
    for mut fixture in FORMATS.map(Fixture::keyless) {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|note| row("1", note, "1"));
        let records = fixture.deliver(|s| {
            s.insert(OID, &a).insert(OID, &a).insert(OID, &b).insert(OID, &d);
            s.delete(OID, b'O', &d).update(OID, Some((b'O', &b)), &c);
        });
        let rows = |rows: &[&[Cell; 3]]| rows.iter().map(|row| (*row).clone()).collect::<Vec<_>>();
        fixture.expect(&rows(&[&a, &a, &c]), &records, [0; 4]);
        let tally = fixture.expect(&rows(&[&a, &a, &a]), &records, [1, 1, 0, 0]);
        assert!(tally.keys.is_empty(), "whole rows must not be shown");
        fixture.expect(&rows(&[&a, &c]), &records, [0, 0, 0, 1]);
        fixture.window = 6;
        fixture.expect(&rows(&[&a, &a, &b]), &records, [0; 4]);
    }
}

#[test]
fn tombstone_deletes_its_key_after_compaction_removed_the_delete() {
    for schemas in [false, true] {
        let mut fixture = Fixture::new(FormatKind::DebeziumJson);
        fixture.config.format.debezium.schemas = schemas;
        let mut records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "a", "1")).delete(OID, b'K', &key_only("1"));
        });
        records.remove(1);
        fixture.expect(&[row("1", "a", "1")], &records, [1, 0, 0, 0]);
    }
}

#[test]
fn snapshot_markers_are_inserts() {
    for (kind, insert, snapshot) in [
        (FormatKind::DebeziumJson, r#""op":"c""#, r#""op":"r""#),
        (FormatKind::CanalJson, r#""type":"INSERT""#, r#""type":"INIT""#),
    ] {
        let fixture = Fixture::new(kind);
        let mut records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "a", "1"));
        });
        let value = String::from_utf8(records[0].value.take().expect("a value")).expect("UTF-8");
        assert!(value.contains(insert));
        records[0].value = Some(value.replace(insert, snapshot).into_bytes());
        fixture.expect(&[row("1", "a", "1")], &records, [0; 4]);
    }
}

#[test]
fn stray_record_is_counted_and_differs_only_if_it_replaces_a_row() {
    for fixture in FORMATS.map(Fixture::new) {
        let source = [row("1", "a", "1")];
        let mut records = fixture.deliver(|s| _ = s.insert(OID, &source[0]));
        let own = records[0].clone();
        let stray = Delivered { value: Some(b"hello".to_vec()), ..own.clone() };
        for key in [None, Some(b"other".to_vec())] {
            records.push(Delivered { key, ..stray.clone() });
        }
        assert_eq!(fixture.expect(&source, &records, [0; 4]).stray_records, 2);
        fixture.expect(&[row("1", "b", "1")], &records, [0, 0, 1, 0]);

        records.push(stray);
        fixture.expect(&source, &records, [0, 0, 1, 0]);
        records.push(own);
        assert_eq!(fixture.expect(&source, &records, [0; 4]).stray_records, 3);
    }
}

#[test]
fn record_that_may_be_the_tasks_own_prevents_a_match_if_it_cannot_be_parsed() {
    let fixture = Fixture::new(FormatKind::DtsAvro);
    let mut records = fixture.deliver(|s| _ = s.insert(OID, &row("1", "a", "1")));
    records.push(Delivered { value: Some(vec![0xff; 17 << 20]), ..records[0].clone() });
    let verdict = fixture.compare(&[row("1", "a", "1")], &records).verdict();
    assert_eq!(verdict, (TableVerdict::Inconclusive, vec![Caveat::Unreadable]));
}

#[test]
fn caveats_excuse_only_the_differences_that_they_can_cause() {
    for (caveat, missing, different, verdict) in [
        (Caveat::Retention, 0, 0, TableVerdict::Match),
        (Caveat::Retention, 1, 0, TableVerdict::Inconclusive),
        (Caveat::Retention, 1, 1, TableVerdict::Differs),
        (Caveat::OperationsFiltered, 0, 0, TableVerdict::Match),
        (Caveat::OperationsFiltered, 0, 1, TableVerdict::Inconclusive),
        (Caveat::KeyNotCarried, 0, 0, TableVerdict::Inconclusive),
    ] {
        let tally =
            TableTally { missing, different, caveats: [caveat].into(), ..TableTally::default() };
        assert_eq!(tally.verdict().0, verdict, "{caveat:?} {missing} {different}");
    }
}

#[test]
fn delete_without_a_key_leaves_the_row_under_its_former_key() {
    for kind in FORMATS {
        let [keyed, keyless] = [Fixture::new(kind), Fixture::keyless(kind)]
            .map(|it| Fixture { config: EncodeConfig { partitions: vec![1], ..it.config }, ..it });
        let mut records = keyed.deliver(|s| _ = s.insert(OID, &row("1", "a", "1")));
        keyless.expect(&[row("1", "a", "1")], &records, [0; 4]);

        records.extend(keyless.deliver(|s| {
            s.delete(OID, b'O', &row("1", "a", "1")).insert(OID, &row("2", "b", "2"));
        }));
        keyless.expect(&[row("2", "b", "2")], &records, [0, 0, 0, 1]);
    }
}

#[test]
fn state_that_the_records_describe_only_in_part_proves_no_difference() {
    // The window begins before or after the row has taken the key 2.
    for window in [2, 3] {
        let fixture = Fixture { window, ..Fixture::new(FormatKind::DebeziumJson) };
        let records = fixture.deliver(|s| {
            s.insert(OID, &row("1", "large", "1"));
            for (old, new) in [("1", "2"), ("2", "3")] {
                s.update(OID, Some((b'K', &key_only(old))), &toasted(new, "1"));
            }
        });
        let tally = fixture.compare(&[row("2", "large", "1")], &records);
        assert_eq!(
            tally.verdict(),
            (TableVerdict::Inconclusive, vec![Caveat::Unverified]),
            "{window}"
        );

        let tally = fixture.compare(&[row("2", "large", "9")], &records);
        assert_eq!(
            tally.verdict().0,
            TableVerdict::Differs,
            "a column that the records have differs"
        );
    }
}
