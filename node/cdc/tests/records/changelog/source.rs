//! A table with `REPLICA IDENTITY FULL`, and its WAL.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, KeyInterval, TableShape, TaskTable};
use tidewire_cdc::values::facts::{ReplicaIdentity, TableFacts};
use tidewire_cdc::values::visibility::Visibility;
use tidewire_shared::{Lsn, RowKey, ScanRange, TableOid, Xid};

use crate::stream::{ColumnSpec, Stream, described, facts, name, primary_key, text};

pub(super) const TABLE: TableOid = TableOid(7);
pub(super) const KEYS: u32 = 24;
/// The WAL that each transaction takes.
pub(super) const STEP: u64 = 100;

/// The value of `n` by `id`.
pub(super) type Rows = BTreeMap<u32, u32>;

pub(super) fn columns() -> [ColumnSpec; 2] {
    [described(true, "id", 23), described(true, "n", 23)]
}

pub(super) fn table() -> TableFacts {
    let table = facts(TABLE, name("public", "t"), &columns(), vec![primary_key(&["id"])]);
    TableFacts { identity: ReplicaIdentity::Full, ..table }
}

pub(super) fn task_table() -> TaskTable {
    let TableFacts { oid, name, unique_keys: keys, .. } = table();
    TaskTable { oid, name, topic: "t".into(), inserts: true, is_outbox: false, keys }
}

pub(super) fn key(id: u32) -> RowKey {
    RowKey(vec![id.to_string().into()])
}

/// The place of a key in the server's order, which is neither that of numbers nor that of text.
pub(super) fn rank(key: &RowKey) -> u32 {
    str::from_utf8(&key.0[0]).unwrap().parse::<u32>().unwrap() * 7 % KEYS
}

pub(super) fn is_within(key: &RowKey, interval: &KeyInterval) -> bool {
    interval.after.as_ref().map(rank) < Some(rank(key)) && rank(key) <= rank(&interval.last)
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Write {
    Upsert(u32),
    Delete(u32),
    Move(u32, u32),
    Truncate,
}

pub(super) struct Source {
    pub(super) rows: Rows,
    pub(super) file: u32,
    /// If set, reads know only a lower bound, without the transaction that is this many commits
    /// old.
    pub(super) doubtful_age: Option<u32>,
    /// The frames of each transaction.
    wal: Vec<Vec<u8>>,
    last_value: u32,
    /// The value of `n` in each insert and update. No two are equal.
    pub(super) written: Vec<u32>,
}

impl Source {
    pub(super) fn new() -> Self {
        let ids = (0..KEYS).filter(|id| id % 3 != 1 && rank(&key(*id)) < KEYS - 4);
        Self {
            rows: ids.map(|id| (id, 0)).collect(),
            file: 0,
            doubtful_age: None,
            wal: Vec::new(),
            last_value: 0,
            written: Vec::new(),
        }
    }

    pub(super) fn end(&self) -> Lsn {
        Lsn(STEP * (self.wal.len() as u64 + 1))
    }

    pub(super) fn transaction_at(&self, lsn: Lsn) -> &[u8] {
        self.wal.get(usize::try_from(lsn.0 / STEP - 1).unwrap()).map_or(&[], Vec::as_slice)
    }

    fn next_xid(&self) -> u32 {
        u32::try_from(self.wal.len()).unwrap() + 10
    }

    pub(super) fn commit(&mut self, writes: &[Write]) {
        let Lsn(start) = self.end();
        let mut stream = Stream { lsn: self.end(), ..Stream::default() };
        stream.begin(start + 48, 0, self.next_xid());
        writes.iter().for_each(|write| self.write(*write, &mut stream));
        stream.commit(start + 48, start + STEP);
        self.wal.push(stream.bytes);
    }

    fn write(&mut self, write: Write, stream: &mut Stream) {
        let (old, new) = match write {
            Write::Move(from, to) if !self.rows.contains_key(&to) => (from, Some(to)),
            Write::Upsert(id) | Write::Move(id, _) => (id, Some(id)),
            Write::Delete(id) => (id, None),
            Write::Truncate => {
                self.rows.clear();
                self.file += 1;
                stream.truncate(&[TABLE]);
                return;
            }
        };
        self.last_value += 1;
        let (old, new) = (self.rows.remove_entry(&old), new.map(|id| (id, self.last_value)));
        self.rows.extend(new);
        self.written.extend(new.map(|(_, n)| n));

        let cells = |(id, n): (u32, u32)| [text(&id.to_string()), text(&n.to_string())];
        match (old.map(cells), new.map(cells)) {
            (Some(old), Some(new)) => stream.update(TABLE, Some((b'O', &old)), &new),
            (Some(old), None) => stream.delete(TABLE, b'O', &old),
            (None, Some(new)) => stream.insert(TABLE, &new),
            (None, None) => stream,
        };
    }

    /// The range of a scan that begins now.
    pub(super) fn range(&self) -> ScanRange {
        ScanRange {
            relation: TABLE,
            file: self.file,
            key: vec!["id".into()],
            upper: self.rows.keys().copied().map(key).max_by_key(rank),
            ..ScanRange::default()
        }
    }

    pub(super) fn visibility(&self) -> Visibility {
        let next = self.next_xid();
        match self.doubtful_age {
            Some(age) => Visibility::lower_bound(Xid(next), vec![Xid(next - age)]),
            None => Visibility::parse(&format!("{next}:{next}:")).unwrap(),
        }
    }

    /// Reads the rows that have these IDs now.
    pub(super) fn chunk(&self, kind: ChunkKind, ids: impl IntoIterator<Item = u32>) -> Chunk {
        let mut rows = ChunkRows::default();
        for (id, n) in ids.into_iter().filter_map(|id| self.rows.get_key_value(&id)) {
            rows.push([id.to_string(), n.to_string()].iter().map(|it| Some(it.as_bytes())));
        }
        Chunk {
            shape: Arc::new(TableShape { columns: table().columns, facts: table() }),
            visibility: self.visibility(),
            fence: self.end(),
            read_at_us: 0,
            range: self.range(),
            kind,
            rows,
            scanned: false,
            checked_pages: 0,
        }
    }
}
