//! Runs the planner and the decoder against a model of a source whose tables are created, renamed,
//! dropped and excluded. The node can die between each two steps of the owner of the tables.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestRunner};
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, DecoderOptions};
use tidewire_cdc::plan::{TableListing, TablePlanner};
use tidewire_cdc::snapshot::TaskTable;
use tidewire_cdc::stream::batch::{BatchEnd, ChangeBatch};
use tidewire_cdc::stream::table_set::{JoinSettings, TableSet};
use tidewire_cdc::tables::objects::{ListedTable, TopicNames};
use tidewire_shared::documents::spec::{NamePattern, ObjectRule, SnapshotMode, TablePattern};
use tidewire_shared::{Lsn, PgPosition, TableOid, TablePositions};

use crate::stream::{
    ColumnSpec, OwnedValue, Stream, described, facts, images, name, primary_key, published, text,
};

/// The distance between the LSNs of two transactions.
const STEP: u64 = 100;
/// The only topic of the task.
const TOPIC: &str = "all";

#[derive(Clone, Copy, Debug)]
enum Action {
    Create,
    /// These choose among the existing tables by their number.
    Insert(usize),
    Rename(usize),
    Drop(usize),
    /// The user excludes the table, whatever its number of renames.
    Exclude(usize),
    /// The owner takes the next step of its round.
    Step,
    /// The task receives the next transaction.
    Stream,
    Commit,
    Kill,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => Just(Action::Create),
        20 => (0..8_usize).prop_map(Action::Insert),
        3 => (0..8_usize).prop_map(Action::Rename),
        1 => (0..8_usize).prop_map(Action::Drop),
        1 => (0..8_usize).prop_map(Action::Exclude),
        20 => Just(Action::Step),
        30 => Just(Action::Stream),
        8 => Just(Action::Commit),
        3 => Just(Action::Kill),
    ]
}

fn columns() -> [ColumnSpec; 1] {
    [described(true, "id", 23)]
}

fn glob(table: &str) -> TablePattern {
    let schema = NamePattern::Exact("public".into());
    TablePattern { schema, table: NamePattern::Glob(table.into()) }
}

/// A published insert. Its index in the WAL is the ID of its row.
struct Insert {
    table: TableOid,
    name: String,
}

#[derive(Default)]
struct Source {
    tables: BTreeMap<TableOid, String>,
    published: BTreeSet<TableOid>,
    /// One entry for each transaction. `None` stands for DDL, or an unpublished change.
    wal: Vec<Option<Insert>>,
}

impl Source {
    fn end(&self) -> Lsn {
        Lsn((self.wal.len() as u64 + 1) * STEP)
    }

    fn choose(&self, number: usize) -> Option<TableOid> {
        self.tables.keys().nth(number.checked_rem(self.tables.len())?).copied()
    }

    /// Gives a table a name that no table has had.
    fn name_table(&mut self, table: TableOid) {
        self.tables.insert(table, format!("t{}_{}", table.0, self.wal.len()));
        self.wal.push(None);
    }
}

/// How far the owner has come in its round.
#[derive(Default)]
enum Round {
    #[default]
    Idle,
    Planned(TableSet),
    Published(TableSet),
}

#[derive(Clone, Default)]
struct Position {
    end: BatchEnd,
    tables: Arc<TablePositions>,
    records: usize,
}

struct World {
    source: Source,
    excluded: BTreeSet<TableOid>,
    round: Round,
    last_set: Arc<TableSet>,
    decoder: ChangeDecoder,
    /// The names under which the replication connection has described the tables.
    described: HashMap<TableOid, String>,
    accepted: Position,
    durable: Position,
    /// The IDs in the topic.
    topic: Vec<usize>,
    /// The tables that were excluded by the last set that has reached the decoder.
    hidden: BTreeSet<TableOid>,
    waits_for_sets: u32,
}

impl World {
    fn new() -> Self {
        let end = BatchEnd { lsn: Lsn(STEP), ..BatchEnd::default() };
        let mut world = Self {
            source: Source::default(),
            excluded: BTreeSet::new(),
            round: Round::Idle,
            last_set: Arc::default(),
            decoder: ChangeDecoder::new(DecoderOptions::new(TableSet::default(), end.lsn)),
            described: HashMap::new(),
            accepted: Position::default(),
            durable: Position { end, ..Position::default() },
            topic: Vec::new(),
            hidden: BTreeSet::new(),
            waits_for_sets: 0,
        };
        world.restart();
        world
    }

    fn act(&mut self, action: Action) {
        let source = &mut self.source;
        match action {
            Action::Create => source.name_table(TableOid(u32::try_from(source.end().0).unwrap())),
            Action::Insert(number) => {
                let table = source.choose(number).filter(|oid| source.published.contains(oid));
                let insert = |table| Insert { table, name: source.tables[&table].clone() };
                source.wal.push(table.map(insert));
            }
            Action::Rename(number) => {
                source.choose(number).into_iter().for_each(|table| source.name_table(table));
            }
            Action::Drop(number) => {
                let dropped = source.choose(number);
                source.tables.retain(|table, _| Some(*table) != dropped);
                source.wal.push(None);
            }
            Action::Exclude(number) => self.excluded.extend(source.choose(number)),
            Action::Step => self.step(),
            Action::Stream => self.stream(),
            Action::Commit => self.durable = self.accepted.clone(),
            Action::Kill => self.restart(),
        }
    }

    fn plan(&self) -> TableSet {
        let mut task = tidewire_samples::postgres_task();
        task.snapshot.mode = SnapshotMode::NewTables;
        let rule = ObjectRule {
            patterns: vec![glob("*")],
            exclude: self.excluded.iter().map(|table| glob(&format!("t{}_*", table.0))).collect(),
            topic: TOPIC.into(),
            ..ObjectRule::default()
        };
        let listed = self.source.tables.iter().map(|(oid, table)| ListedTable {
            name: name("public", table),
            oid: *oid,
            ancestors: Vec::new(),
            is_partitioned: false,
        });
        let planner = TablePlanner {
            task: &task,
            rules: &Arc::from([rule]),
            stored: Some(&self.durable.tables),
            topic_names: &TopicNames::default(),
            earlier: &self.last_set,
            listing: &TableListing { tables: listed.collect(), ..TableListing::default() },
            keys: &HashMap::new(),
            published: &self.last_set.names,
            deferred: &[],
        };
        let mut rules = planner.plan().unwrap().tables;
        rules.add_topic(TOPIC).unwrap();

        let tables = self.source.tables.iter().map(|(oid, table)| TaskTable {
            topic: TOPIC.into(),
            ..published(*oid, table, vec![primary_key(&["id"])])
        });
        let tables: Arc<[_]> = tables.filter(|table| rules.rule(&table.name).is_some()).collect();
        TableSet {
            revision: self.excluded.len() as u64,
            listed_at: self.source.end(),
            settings: JoinSettings::of(&task),
            names: Arc::new(tables.iter().map(|table| (table.oid, table.name.clone())).collect()),
            is_managed: true,
            tables,
            ..rules.into()
        }
    }

    fn publish(&mut self, set: &TableSet) {
        let planned = set.names.keys().copied().collect();
        if std::mem::replace(&mut self.source.published, planned) != self.source.published {
            self.source.wal.push(None);
        }
    }

    fn step(&mut self) {
        self.round = match std::mem::take(&mut self.round) {
            Round::Idle => Round::Planned(self.plan()),
            Round::Planned(set) => {
                self.publish(&set);
                Round::Published(set)
            }
            Round::Published(set) => {
                self.note_sent(TableSet { version: self.last_set.version + 1, ..set });
                self.decoder.queue_tables(Arc::clone(&self.last_set));
                self.feed(&[]);
                Round::Idle
            }
        };
    }

    fn note_sent(&mut self, set: TableSet) {
        if set.revision == self.excluded.len() as u64 {
            self.hidden = self.excluded.clone();
        }
        self.last_set = Arc::new(set);
    }

    /// Discards what is not durable, and starts a new pipeline.
    fn restart(&mut self) {
        self.topic.truncate(self.durable.records);
        self.accepted = self.durable.clone();
        self.round = Round::Idle;
        self.last_set = Arc::default();
        self.described.clear();

        let set = self.plan();
        self.publish(&set);
        let Position { end, tables, .. } = self.durable.clone();
        let position =
            PgPosition { lsn: end.lsn, tables: Some(tables), ..tidewire_samples::position(0) };
        self.accepted.tables = Arc::clone(set.resume(&position).stored());
        self.decoder = ChangeDecoder::new(DecoderOptions {
            table_positions: Arc::clone(&self.accepted.tables),
            ..DecoderOptions::new(set.clone(), end.lsn)
        });
        self.note_sent(set);
    }

    fn stream(&mut self) {
        let id = usize::try_from(self.accepted.end.lsn.0 / STEP).unwrap() - 1;
        let end = self.accepted.end.lsn.0 + STEP;
        let mut stream = Stream::default();
        match self.source.wal.get(id) {
            None => {}
            Some(None) => drop(stream.keepalive(end, false)),
            Some(Some(Insert { table, name })) => {
                stream.begin(end - 1, 0, u32::try_from(end).unwrap());
                if self.described.insert(*table, name.clone()).as_ref() != Some(name) {
                    stream.relation(*table, ("public", name), 'd', &columns());
                }
                stream.insert(*table, &[text(&id.to_string())]).commit(end - 1, end);
            }
        }
        self.feed(&stream.bytes);
    }

    /// Does what the decode stage does with its input.
    fn feed(&mut self, mut bytes: &[u8]) {
        let mut batch = ChangeBatch::new();
        loop {
            let fed = self.decoder.feed(bytes, &mut batch).unwrap();
            bytes = &bytes[fed.consumed..];
            match fed.need {
                DecoderNeed::Table(lookup) => {
                    let table = self.source.tables.get(&lookup.oid).map(|table| {
                        let keys = vec![primary_key(&["id"])];
                        facts(lookup.oid, name("public", table), &columns(), keys)
                    });
                    self.decoder.provide(lookup.oid, table);
                }
                DecoderNeed::Tables(unresolved) => {
                    assert!(matches!(self.round, Round::Published(_)), "{unresolved:?} hangs");
                    let Round::Published(set) = std::mem::take(&mut self.round) else { return };
                    self.note_sent(TableSet { version: self.last_set.version + 1, ..set });
                    self.decoder.queue_tables(Arc::clone(&self.last_set));
                    self.waits_for_sets += 1;
                }
                DecoderNeed::NextBatch => self.deliver(&std::mem::take(&mut batch)),
                _ => return self.deliver(&batch),
            }
        }
    }

    fn deliver(&mut self, batch: &ChangeBatch) {
        for change in batch.changes() {
            let [OwnedValue::Text(id)] = &images(batch, change).1[..] else { panic!("{change:?}") };
            let id: usize = id.parse().unwrap();
            let table = self.source.wal[id].as_ref().unwrap().table;
            assert!(!self.hidden.contains(&table), "row {id} of an excluded table is revealed");
            self.topic.push(id);
        }
        self.accepted.end.lsn = self.accepted.end.lsn.max(batch.end.lsn);
        self.accepted.records = self.topic.len();
        if let Some(tables) = &batch.tables {
            self.accepted.tables = Arc::clone(tables);
        }
    }

    /// Lets the task finish undisturbed, and compares the result with the source.
    fn check(&mut self) {
        (0..6).for_each(|_| self.step());
        for _ in 0..=self.source.wal.len() {
            self.stream();
        }

        let is_selected = |id: &usize| {
            self.source.wal[*id].as_ref().is_some_and(|it| !self.excluded.contains(&it.table))
        };
        let delivered: Vec<_> = self.topic.iter().copied().filter(is_selected).collect();
        assert_eq!(delivered, Vec::from_iter((0..self.source.wal.len()).filter(is_selected)));
        assert!(self.topic.is_sorted_by(|a, b| a < b), "{:?}", self.topic);

        // Rows from before a table's publication are left to its snapshot.
        let selected = self.source.tables.keys().filter(|table| !self.excluded.contains(table));
        let selected: BTreeSet<_> = selected.copied().collect();
        let TablePositions { known, pending, .. } = &*self.accepted.tables;
        assert_eq!(BTreeSet::from_iter(known.keys().copied()), selected);
        assert_eq!(BTreeSet::from_iter(pending.iter().copied()), selected);
    }
}

#[test]
fn nothing_is_lost_repeated_or_revealed_while_tables_change() {
    let config = ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() };
    let waits_for_sets = Cell::new(0);
    let result = TestRunner::new(config).run(&vec(action(), 0..300), |actions| {
        let mut world = World::new();
        actions.into_iter().for_each(|action| world.act(action));
        world.check();
        waits_for_sets.set(waits_for_sets.get() + world.waits_for_sets);
        Ok(())
    });
    result.unwrap();
    assert!(waits_for_sets.get() > 0, "no change has overtaken the set of its table");
}
