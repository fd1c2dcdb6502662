//! Builds the queries that read a table in `ctid` order, a few pages at a time.

use tidewire_shared::{RowKey, TableOid};

/// The most pages in one query. The server sorts their rows in memory.
const MAX_PAGES: u64 = 512;

/// Selects the `ctid` at the start of the first page that the relation does not have.
pub(super) fn upper(relation: TableOid) -> String {
    format!(
        "SELECT '(' || pg_relation_size({relation}::oid) / current_setting('block_size')::int8 || ',0)'"
    )
}

/// A parsed `ctid`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HeapLocation {
    page: u64,
    /// Items count from 1, so 0 precedes every row of the page.
    item: u64,
}

/// The pages that one query reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PageRange {
    /// The cursor, after which the range begins.
    start: HeapLocation,
    /// The first page that is not read.
    end: u64,
}

impl PageRange {
    /// Up to `count` pages after `cursor`. Returns `None` if a key is not a `ctid`.
    pub(super) fn new(cursor: Option<&RowKey>, upper: &RowKey, count: usize) -> Option<Self> {
        let start = match cursor {
            Some(cursor) => parse(cursor)?,
            None => HeapLocation::default(),
        };
        let pages = parse(upper)?.page;
        Some(Self { start, end: pages.min(start.page + (count as u64).clamp(1, MAX_PAGES)) })
    }

    /// Returns the number of pages from the start of this range to `cursor`.
    pub(super) fn pages_until(self, cursor: &RowKey) -> Option<usize> {
        parse(cursor)?.page.checked_sub(self.start.page)?.try_into().ok()
    }

    /// Returns the largest range from page `start` on that one query may read.
    pub(super) fn starting_at(start: u64) -> Self {
        Self { start: HeapLocation { page: start, item: 0 }, end: start + MAX_PAGES }
    }

    /// Returns the number of the first page after this range.
    pub(super) fn end_page(self) -> u64 {
        self.end
    }

    /// The cursor after these pages.
    pub(super) fn end(self) -> RowKey {
        RowKey(vec![format!("({},0)", self.end).into_bytes()])
    }

    /// Selects up to `limit` rows, with the `ctid` as an additional column. `source` has the `FROM`
    /// and `WHERE` clauses.
    pub(super) fn rows(
        self,
        columns: &str,
        source: &str,
        limit: usize,
        version_num: u32,
    ) -> String {
        let separator = if columns.is_empty() { "" } else { ", " };
        let pages = self.condition(version_num);
        format!(
            "SELECT {columns}{separator}t.ctid {source} AND {pages} ORDER BY t.ctid LIMIT {limit}"
        )
    }

    /// The condition for the rows `t` in these pages.
    pub(super) fn condition(self, version_num: u32) -> String {
        let Self { start: HeapLocation { page, item }, end } = self;
        let pages = match version_num {
            140_000.. => format!("t.ctid < '({end},0)'"),
            // Older servers cannot scan a range, so list every item that a page can have. Its
            // header takes 24 bytes, and a row at least 28.
            _ => format!(
                "t.ctid = ANY (ARRAY(SELECT ('(' || p || ',' || i || ')')::tid \
                 FROM generate_series({page}, {end} - 1) p, \
                   generate_series(1, (current_setting('block_size')::int4 - 24) / 28) i))"
            ),
        };
        format!("t.ctid > '({page},{item})' AND {pages}")
    }
}

fn parse(key: &RowKey) -> Option<HeapLocation> {
    let text = std::str::from_utf8(key.0.first()?).ok()?;
    let (page, item) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    Some(HeapLocation { page: page.parse::<u32>().ok()?.into(), item: item.parse().ok()? })
}
