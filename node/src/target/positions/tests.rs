//! Writes positions into a log in memory, and reads them back from its ranges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_kafka::positions::{PositionParts, close_detail_ranges, parse_part_key};
use tidewire_kafka::producer::ProducerLifecycle;
use tidewire_shared::{
    CatalogEntry, CatalogRow, Epoch, Lsn, PartitionPosition, PublicationMark, TableOid,
    TopicPosition, Xid,
};

use super::*;

const KEY: &str = "cluster/k3v9/0";

/// A partition of the positions topic, and the writer of one shard.
struct Partition {
    writer: PositionWriter,
    records: Vec<(String, Option<Vec<u8>>)>,
}

impl Partition {
    fn new() -> Self {
        let writer = PositionWriter {
            topic: ProducerLifecycle::new("fake").handle(0),
            topic_id: TopicId::UNKNOWN,
            partition: 0,
            key: KEY.to_owned(),
            task: "shop".parse().unwrap(),
            node: "node-1".parse().unwrap(),
            lineage: None,
            details: DetailLog::default(),
            splitter: Default::default(),
            logs: Default::default(),
            provenance: WriterProvenance::default(),
            changed_pins: Default::default(),
        };
        Self { writer, records: Vec::new() }
    }

    /// Commits a position, and returns the size of the keys and values that were written for it.
    fn commit<P: StoredPosition>(&mut self, entry: &PositionEntry<P>, changed: &[&str]) -> usize {
        let changed_topics = &changed.iter().map(ToString::to_string).collect();
        let before = self.records.len();
        let value = self.writer.encode(
            &SealedPosition { entry, changed_topics },
            None,
            &mut |key, value| {
                self.records.push((key.to_owned(), value.map(<[u8]>::to_vec)));
                Ok(())
            },
        );
        self.writer.details.committed(self.records.len().try_into().unwrap());
        self.records.push((KEY.to_owned(), Some(value.unwrap())));
        let written = self.records[before..].iter();
        written.map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum()
    }

    fn last_record(&self) -> pb::PositionRecord {
        let mut record =
            pb::PositionRecord::decode(self.records.last().unwrap().1.as_deref().unwrap()).unwrap();
        let offset = i64::try_from(self.records.len()).unwrap() - 1;
        close_detail_ranges(&mut record.catalog_ranges, offset);
        record
    }

    /// Returns the offsets that a startup reads.
    fn listed_offsets(&self) -> Vec<usize> {
        let offsets = self.last_record().catalog_ranges.into_iter().flat_map(|r| r.start..r.end);
        offsets.map(|offset| usize::try_from(offset).unwrap()).collect()
    }

    /// Reads the last position, once as it was written and once after compaction.
    fn read(&self) -> pb::PositionRecord {
        let latest: BTreeMap<_, _> =
            self.records.iter().enumerate().map(|(offset, (key, _))| (key, offset)).collect();
        let [whole, compacted] = [false, true].map(|is_compacted| {
            let mut parts = PositionParts::default();
            for offset in self.listed_offsets() {
                let (key, value) = &self.records[offset];
                let is_removed = is_compacted && (latest[key] != offset || value.is_none());
                if let Some((_, name)) = parse_part_key(key).filter(|_| !is_removed) {
                    parts.load(name, value.clone());
                }
            }
            assert!(parts.belong_to(&self.last_record()));
            parts.join(self.last_record()).unwrap()
        });
        assert_eq!(whole, compacted);
        whole
    }

    fn assert_holds<P: StoredPosition>(&self, expected: &PositionEntry<P>) {
        assert!(entry::<P>(self.read(), KEY).unwrap() == *expected);
    }
}

fn topic(number: u32) -> String {
    format!("shop.public.table_{number:05}")
}

fn with_pins<P>(position: P, count: u32) -> PositionEntry<P> {
    let pin =
        |number| TopicPin { name: topic(number), id: TopicId(7, number.into()), partitions: 1 };
    let topics = (0..count).map(pin).collect();
    PositionEntry { serial: 1, epoch: Epoch(1), claim: false, position, topics }
}

fn postgres_entry(count: u32) -> PositionEntry<PgPosition> {
    let oids = || (0..count).map(|number| 16_384 + 7 * number);
    let rows = || oids().map(|oid| (oid, CatalogRow { name: oid, oid: oid + 1, xmin: Xid(9) }));
    let mark = PublicationMark {
        oid: 5,
        xmin: Xid(8),
        tables: rows().collect(),
        schemas: rows().take(3).collect(),
        places: rows().step_by(3).collect(),
    };
    let empty_mark = PublicationMark { oid: 6, ..PublicationMark::default() };
    let tables = TablePositions {
        known: Arc::new(oids().map(|oid| (TableOid(oid), oid)).collect()),
        pending: oids().map(TableOid).collect(),
        incomplete: oids().step_by(5).map(TableOid).collect(),
        joining: oids().step_by(9).map(|oid| (TableOid(oid), Lsn(3))).collect(),
        topic_origins: Arc::new((0..count).step_by(2).map(|n| (topic(n), n.into())).collect()),
        last_request: 4,
        ..TablePositions::default()
    };
    let position = PgPosition {
        publications: Arc::new(vec![mark, empty_mark]),
        tables: Some(Arc::new(tables)),
        ..PgPosition::try_from(pb::PgPosition { lsn: 10, ..Default::default() }).unwrap()
    };
    with_pins(position, count)
}

fn copy_entry(count: u32) -> PositionEntry<KafkaPosition> {
    let partitions = BTreeMap::from([(0, PartitionPosition { next: 0, leader_epoch: None })]);
    let position = TopicPosition { partitions, ..TopicPosition::default() };
    let topics = (0..count).map(|number| (topic(number), position.clone())).collect();
    let cluster = Some("source".to_owned());
    with_pins(KafkaPosition { topics, cluster, clearing: Vec::new() }, count)
}

fn advance(entry: &mut PositionEntry<KafkaPosition>, name: &str) {
    entry.position.topics.get_mut(name).unwrap().partitions.get_mut(&0).unwrap().next += 1;
}

#[test]
fn commit_among_many_tables_writes_only_the_end_offsets_of_its_topics() {
    let mut entry = postgres_entry(10_000);
    let mut partition = Partition::new();
    let logs = partition.writer.logs.clone();
    logs.lock().watch(&entry.topics);
    partition.commit(&entry, &[]);

    entry.position.lsn = Lsn(20);
    logs.lock().acknowledge(&topic(42), 0, 5..8);
    assert!(partition.commit(&entry, &[]) < 500);
    partition.assert_holds(&entry);
    assert_eq!(partition.read().topics[42].end_offsets, [(0, 8)].into());
}

#[test]
fn finished_snapshot_and_dropped_tables_rewrite_only_their_pages() {
    let mut entry = postgres_entry(10_000);
    let mut partition = Partition::new();
    let first_bytes = partition.commit(&entry, &[]);

    Arc::make_mut(entry.position.tables.as_mut().unwrap()).pending.pop_first();
    assert!(partition.commit(&entry, &[]) < first_bytes / 100);
    partition.assert_holds(&entry);

    entry.position = postgres_entry(9_000).position;
    partition.commit(&entry, &[]);
    partition.assert_holds(&entry);
}

#[test]
fn commit_of_a_copy_writes_only_its_topics_and_a_startup_reads_a_bounded_range() {
    let mut entry = copy_entry(500);
    let mut partition = Partition::new();
    partition.commit(&entry, &[]);

    let commits = 20_000;
    let mut bytes = 0;
    for number in 0..commits {
        let name = topic(number % 50);
        advance(&mut entry, &name);
        bytes += partition.commit(&entry, &[&name]);
    }
    assert!(bytes / (commits as usize) < 300, "{bytes}");
    assert!(partition.listed_offsets().len() < 10_000);
    partition.assert_holds(&entry);
}

#[test]
fn next_writer_removes_the_parts_that_a_rewind_has_dropped() {
    let mut partition = Partition::new();
    partition.commit(&copy_entry(200), &[]);

    partition.writer.splitter = Default::default();
    partition.commit(&copy_entry(2), &[]);
    assert!(partition.last_record().split.is_some());
    partition.assert_holds(&copy_entry(2));
}

#[test]
fn small_position_stays_in_one_record() {
    let entry = postgres_entry(100);
    let mut partition = Partition::new();
    partition.commit(&entry, &[]);

    let keys: BTreeSet<_> = partition.records.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!((keys, partition.last_record().split), ([KEY].into(), None));
    partition.assert_holds(&entry);
}

#[test]
fn only_changed_catalog_entries_are_written() {
    let mut entry = postgres_entry(3);
    let mut partition = Partition::new();
    let mut commit = |catalog: &[(u32, bool)]| {
        let entries = catalog.iter().map(|&(table, is_checked)| {
            (TableOid(table), Arc::new(CatalogEntry { is_checked, ..CatalogEntry::default() }))
        });
        Arc::make_mut(entry.position.tables.as_mut().unwrap()).catalog =
            Arc::new(entries.collect());
        let before = partition.records.len();
        partition.commit(&entry, &[]);
        let written = partition.records[before..].iter().filter_map(|(key, value)| {
            Some((key.split_once("/table/")?.1.parse::<u32>().unwrap(), value.is_some()))
        });
        written.collect::<Vec<_>>()
    };
    assert_eq!(commit(&[(7, false), (8, false), (9, false)]).len(), 3);
    assert_eq!(commit(&[(7, false), (8, false), (9, false)]), []);
    assert_eq!(commit(&[(8, true), (9, false)]), [(7, false), (8, true)]);
}

#[test]
fn outdated_part_is_detected() {
    let mut entry = copy_entry(200);
    let mut partition = Partition::new();
    partition.commit(&entry, &[]);
    let outdated = partition.writer.details.parts.clone();

    advance(&mut entry, &topic(3));
    partition.commit(&entry, &[&topic(3)]);
    assert!(!outdated.belong_to(&partition.last_record()));
}
