//! Runs the lookahead against a model of a table with two large columns, in random orders of
//! writes, arrivals and lookups. A delivered value must be the one that the row had at that change.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use tidewire_cdc::decode::{ChangeDecoder, Lookahead, LookupShortfall, ValueRequest};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, TableShape};
use tidewire_cdc::values::facts::{POLARDB_ROWID, TableFacts};
use tidewire_cdc::values::visibility::Visibility;
use tidewire_delivery::memory::MemoryBudget;
use tidewire_shared::{Lsn, ScanRange, TableOid};

use crate::stream::{
    Cell, ColumnSpec, OwnedValue, Stream, column_facts, decode_all, described, facts, images, name,
    options, primary_key, seen, text,
};

const TABLE: TableOid = TableOid(7);
const KEYS: u32 = 4;
/// Leaves each cache its minimum of 2 MiB.
static BUDGET: MemoryBudget = MemoryBudget::new(0);

fn columns() -> [ColumnSpec; 3] {
    [described(true, "id", 23), described(false, "a", 25), described(false, "b", 25)]
}

fn table() -> TableFacts {
    facts(TABLE, name("public", "t"), &columns(), vec![primary_key(&["id"])])
}

#[derive(Clone, Copy, Debug)]
enum Write {
    /// Inserts the row, or else sets some of its values and moves it to a free key.
    Upsert {
        id: u32,
        sets: [bool; 2],
        to: Option<u32>,
    },
    Delete(u32),
    Truncate,
}

fn touch(id: u32) -> Write {
    Write::Upsert { id, sets: [false; 2], to: None }
}

#[derive(Clone, Debug)]
enum Action {
    Commit(Vec<Write>),
    /// This many frames arrive.
    Receive(usize),
    /// The fetcher takes its next step.
    Fetch,
}

fn action() -> impl Strategy<Value = Action> {
    let upsert = (0..KEYS, any::<[bool; 2]>(), proptest::option::of(0..KEYS));
    let write = prop_oneof![
        30 => (0..KEYS).prop_map(touch),
        15 => upsert.prop_map(|(id, sets, to)| Write::Upsert { id, sets, to }),
        5 => (0..KEYS).prop_map(Write::Delete),
        1 => Just(Write::Truncate),
    ];
    prop_oneof![
        1 => vec(write, 1..5).prop_map(Action::Commit),
        2 => (1..6_usize).prop_map(Action::Receive),
        3 => Just(Action::Fetch),
    ]
}

struct Row {
    values: [String; 2],
    xmin: u32,
}

#[derive(Default)]
struct Source {
    rows: BTreeMap<u32, Row>,
    last_xid: u32,
    value_bytes: usize,
    /// Whether the table begins with a row ID, which only lookups return.
    has_rowid: bool,
    /// The frames that have not arrived.
    frames: VecDeque<Vec<u8>>,
    /// The values after each insert and update.
    versions: Vec<[String; 2]>,
}

impl Source {
    fn end(&self) -> u64 {
        u64::from(self.last_xid + 10) * 100
    }

    fn send(&mut self, frame: &Stream) {
        self.frames.push_back(frame.bytes.clone());
    }

    fn commit(&mut self, writes: impl IntoIterator<Item = Write>) {
        self.last_xid += 1;
        let end = self.end();
        self.send(Stream::default().begin(end - 50, 0, self.last_xid));
        writes.into_iter().for_each(|write| self.write(write));
        self.send(Stream::default().commit(end - 50, end));
    }

    fn write(&mut self, write: Write) {
        let key = |id: u32| [text(&id.to_string()), Cell::Null, Cell::Null];
        let (id, sets, to) = match write {
            Write::Upsert { id, sets, to } => {
                (id, sets, to.filter(|to| !self.rows.contains_key(to)))
            }
            Write::Delete(id) => {
                self.rows.remove(&id);
                return self.send(Stream::default().delete(TABLE, b'K', &key(id)));
            }
            Write::Truncate => {
                self.rows.clear();
                return self.send(Stream::default().truncate(&[TABLE]));
            }
        };

        let before = self.rows.remove(&id);
        let mut new = key(to.unwrap_or(id));
        let values = [0, 1].map(|at| {
            let kept = before.as_ref().filter(|_| !sets[at]).map(|row| row.values[at].clone());
            let fresh = format!("{at} {}{}", self.versions.len(), " ".repeat(self.value_bytes));
            new[at + 1] = if kept.is_some() { Cell::Unchanged } else { text(&fresh) };
            kept.unwrap_or(fresh)
        });
        let old = to.is_some().then(|| key(id));
        match before {
            Some(_) => self.send(Stream::default().update(
                TABLE,
                old.as_ref().map(|it| (b'K', &it[..])),
                &new,
            )),
            None => self.send(Stream::default().insert(TABLE, &new)),
        }
        self.versions.push(values.clone());
        self.rows.insert(to.unwrap_or(id), Row { values, xmin: self.last_xid });
    }

    fn look_up(&self, request: &ValueRequest) -> Chunk {
        let mut rows = ChunkRows::default();
        for id in request.keys.iter().map(|key| str::from_utf8(&key.0[0]).unwrap()) {
            if let Some(Row { values: [a, b], xmin }) = self.rows.get(&id.parse().unwrap()) {
                let wanted =
                    |name, value| request.columns.contains(name).then_some(String::as_bytes(value));
                let values = [None, Some(id.as_bytes()), wanted("a", a), wanted("b", b)];
                rows.push(values.into_iter().skip(usize::from(!self.has_rowid)));
                rows.push_location(xmin.to_string().as_bytes());
            }
        }

        let mut facts = table();
        if self.has_rowid {
            facts.columns.insert(0, column_facts(POLARDB_ROWID, 20, 'b'));
        }
        Chunk {
            shape: Arc::new(TableShape { columns: facts.columns.clone(), facts }),
            visibility: Visibility::parse(&format!("{0}:{0}:", self.last_xid + 1)).unwrap(),
            fence: Lsn(self.end()),
            read_at_us: 0,
            range: ScanRange::default(),
            kind: ChunkKind::Lookup(request.keys.clone()),
            rows,
            scanned: false,
            checked_pages: 0,
        }
    }
}

struct World {
    source: Source,
    lookahead: Lookahead,
    spool: VecDeque<Bytes>,
    lookup: Option<(ValueRequest, Chunk)>,
    rows_read: usize,
    output: Vec<u8>,
}

impl World {
    fn new() -> Self {
        let mut source = Source::default();
        source.send(Stream::default().relation(TABLE, ("public", "t"), 'd', &columns()));
        let lookahead = Lookahead::new(&options(&[("public", "t", "t")]), BUDGET.share());
        Self {
            source,
            lookahead,
            spool: VecDeque::new(),
            lookup: None,
            rows_read: 0,
            output: Vec::new(),
        }
    }

    fn receive(&mut self, frames: usize) {
        let batch =
            Vec::from_iter(self.source.frames.drain(..frames.min(self.source.frames.len())))
                .concat();
        self.lookahead.observe(&batch);
        self.spool.push_back(batch.into());
    }

    /// Returns `false` if it needs more of the stream.
    fn fetch(&mut self) -> bool {
        if let Some((request, response)) = &self.lookup {
            if self.lookahead.supply(request, response) == Some(LookupShortfall::StreamBehind) {
                return false;
            }
            self.lookup = None;
        } else if let Some(frames) = self.lookahead.pop() {
            self.output.extend_from_slice(&frames);
        } else if let Some(request) = self.lookahead.request() {
            let response = self.source.look_up(&request);
            self.rows_read += response.len();
            self.lookup = Some((request, response));
        } else if self.lookahead.wants_batch()
            && let Some(batch) = self.spool.pop_front()
        {
            self.lookahead.push(&batch);
        } else {
            return false;
        }
        true
    }

    /// Delivers the rest, checks every value, and returns the number of placeholders.
    fn finish(&mut self) -> usize {
        while self.fetch() {}
        while !self.source.frames.is_empty() {
            assert!(!self.lookahead.is_full());
            self.receive(100);
            while self.fetch() {}
        }

        let mut decoder = ChangeDecoder::new(options(&[("public", "t", "t")]));
        decoder.provide(TABLE, Some(table()));
        let batches = decode_all(&mut decoder, &self.output);
        let rows =
            batches.iter().flat_map(|batch| batch.changes().iter().map(|it| images(batch, it).1));
        let values = Vec::from_iter(rows.flat_map(|row| row.into_iter().skip(1)));
        assert_eq!(values.len(), self.source.versions.len() * 2);
        for (value, expected) in values.iter().zip(self.source.versions.as_flattened()) {
            assert!(
                *value == OwnedValue::Missing || *value == seen(expected),
                "{value:?} for {expected}"
            );
        }
        values.iter().filter(|value| **value == OwnedValue::Missing).count()
    }
}

proptest! {
    #[test]
    fn no_change_gets_a_value_that_its_row_did_not_have(actions in vec(action(), 0..300)) {
        let mut world = World::new();
        for action in actions {
            match action {
                Action::Commit(writes) => world.source.commit(writes),
                Action::Receive(frames) => world.receive(frames),
                Action::Fetch => drop(world.fetch()),
            }
        }
        world.finish();
    }
}

#[test]
fn value_is_read_once_until_a_change_sets_it() {
    let mut world = World::new();
    for _ in 0..5 {
        world.source.commit((0..10).map(touch));
        assert_eq!(world.finish(), 0);
    }
    assert_eq!(world.rows_read, 10);

    world.source.commit([
        Write::Upsert { id: 3, sets: [true, false], to: None },
        touch(3),
        touch(4),
    ]);
    assert_eq!((world.finish(), world.rows_read), (0, 11));
    world.lookahead.forget_values(TABLE);
    world.source.commit([touch(4)]);
    assert_eq!((world.finish(), world.rows_read), (0, 12));
}

#[test]
fn full_cache_still_serves_some_rows() {
    let mut world = World::new();
    world.source.value_bytes = 20_000;
    for _ in 0..3 {
        world.source.commit((0..100).map(touch));
        assert_eq!(world.finish(), 0);
    }
    assert!((140..200).contains(&world.rows_read), "{}", world.rows_read);
}

#[test]
fn values_are_fetched_although_the_stream_lacks_the_row_id() {
    let mut world = World::new();
    world.source.has_rowid = true;
    world.source.commit((0..10).map(touch));
    world.finish();

    world.source.commit((0..10).map(touch));
    assert_eq!((world.finish(), world.rows_read), (0, 10));
}
