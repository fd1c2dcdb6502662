//! Runs the transaction of one or more chunks in a single round trip, and receives its rows.
//!
//! Rows arrive on a [`WireConnection`], because `tokio-postgres` offers text results only as
//! validated UTF-8, and values must be exactly those that the replication stream would carry.

use std::ops::Range;
use std::sync::Arc;

use postgres_protocol::message::backend::{DataRowBody, Message};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, TableShape};
use tidewire_cdc::values::oversized::{marker_for_substitute, omitted_bytes};
use tidewire_cdc::values::visibility::Visibility;
use tidewire_shared::{Fault, Lsn, RowKey, TableScan};
use tokio_postgres::fallible_iterator::FallibleIterator;

use super::activity::{parse_fence, unreadable};
use super::plan::ScanPlan;
use super::visibility::lower_bound;
use crate::fault::{ServerError, protocol_error};
use crate::wire::{BackendMessage, WireConnection};

/// A query for rows.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowQuery<'a> {
    pub(super) text: &'a str,
    /// Whether the table's columns are followed by the result of the publication's row filter.
    pub(super) has_filter: bool,
    /// Whether the last column is the `ctid` or `xmin`.
    pub(super) has_location: bool,
    /// The intended size of the transaction's rows. Receiving stops at twice that.
    pub(super) bytes: usize,
}

impl<'a> RowQuery<'a> {
    /// Creates a query without extra columns for the row filter or the row's location.
    pub(super) fn plain(text: &'a str, bytes: usize) -> Self {
        Self { text, has_filter: false, has_location: false, bytes }
    }

    /// Like [`Self::plain`], for a result that is never cut off. The limit can still be doubled.
    pub(super) fn unlimited(text: &'a str) -> Self {
        Self::plain(text, usize::MAX / 2)
    }
}

/// The result of a query.
#[derive(Clone, Default)]
pub(super) struct QueryResponse {
    pub(super) visibility: Visibility,
    pub(super) fence: Lsn,
    pub(super) read_at_us: i64,
    pub(super) rows: ChunkRows,
    /// The last row received, if the row filter rejected it.
    last_skipped: Option<ChunkRows>,
    /// The size of all rows received.
    pub(super) bytes: usize,
    /// Whether the server has more rows to send, which leaves the connection unusable.
    pub(super) is_cut: bool,
}

/// Why a transaction returned no chunk.
pub(super) enum ChunkFailure {
    /// The table's definition has changed.
    Outdated,
    /// The table is better read in page order. The connection is still usable.
    WrongOrder,
    Server(ServerError),
    Other(Fault),
}

impl From<Fault> for ChunkFailure {
    fn from(fault: Fault) -> Self {
        Self::Other(fault)
    }
}

/// Runs `query` in a transaction of its own.
pub(super) async fn run(
    wire: &mut WireConnection,
    plan: &ScanPlan,
    query: RowQuery<'_>,
) -> Result<QueryResponse, ChunkFailure> {
    let mut responses = run_all(wire, &lock(plan), &plan.is_current, &[query]).await?;
    Ok(responses.pop().ok_or_else(|| unreadable(&wire.host, "rows"))?)
}

/// Returns the statement that locks the table. LOCK needs a privilege on the whole table, so a role
/// without that privilege runs a query instead. The snapshot then precedes the lock, and
/// [`ScanPlan::is_current`] detects a rewrite in between.
pub(super) fn lock(plan: &ScanPlan) -> String {
    if plan.shape.facts.selectable {
        format!("LOCK TABLE {} IN ACCESS SHARE MODE", plan.target)
    } else {
        format!("SELECT FROM {} LIMIT 0", plan.target)
    }
}

/// Runs `queries` in one transaction. If a response is cut off, the later queries get no response.
///
/// The statements in `lock` precede the snapshot, because a table that was rewritten after a
/// snapshot appears empty to it.
pub(super) async fn run_all(
    wire: &mut WireConnection,
    lock: &str,
    is_current: &str,
    queries: &[RowQuery<'_>],
) -> Result<Vec<QueryResponse>, ChunkFailure> {
    let text = queries.iter().map(|query| query.text).collect::<Vec<_>>().join("; ");
    let transaction = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {lock}; \
         SELECT txid_current_snapshot(), pg_current_wal_insert_lsn(), \
           (extract(epoch FROM clock_timestamp()) * 1000000)::int8, ({is_current}) IS TRUE; \
         {text}; COMMIT"
    );

    loop {
        let bound =
            if wire.server.has_opaque_snapshots { Some(lower_bound(wire).await?) } else { None };
        wire.send_query(&transaction).await?;
        if let Some(responses) = receive(wire, queries, bound).await? {
            return Ok(responses);
        }

        // The server's snapshot does not list the running transactions. Repeat the transaction with
        // a lower bound, as all later ones on this connection will have.
        discard_rows(wire).await?;
        wire.server.has_opaque_snapshots = true;
    }
}

/// Skips the rest of a transaction's results.
async fn discard_rows(wire: &mut WireConnection) -> Result<(), ChunkFailure> {
    loop {
        match wire.receive().await? {
            BackendMessage::Message(Message::ErrorResponse(body)) => {
                return Err(ChunkFailure::Server(ServerError::from_response(&body)));
            }
            BackendMessage::Message(Message::ReadyForQuery(_)) => return Ok(()),
            _ => {}
        }
    }
}

/// Receives the results of a transaction. Stops with `None` if it is unknown which transactions the
/// read sees: the text of the MVCC snapshot cannot be trusted, and the caller has passed no `bound`
/// to use instead.
async fn receive(
    wire: &mut WireConnection,
    queries: &[RowQuery<'_>],
    mut bound: Option<Visibility>,
) -> Result<Option<Vec<QueryResponse>>, ChunkFailure> {
    // The first row describes the transaction, and yields the response without rows from which
    // each query starts. Every later RowDescription begins the response of the next query.
    let mut empty: Option<QueryResponse> = None;
    let mut responses = Vec::<QueryResponse>::new();
    let mut bytes = 0;
    let mut ranges = Vec::new();

    loop {
        let BackendMessage::Message(message) = wire.receive().await? else { continue };
        let current = queries.iter().zip(&mut responses).next_back();
        match (message, current) {
            (Message::ErrorResponse(body), _) => {
                return Err(ChunkFailure::Server(ServerError::from_response(&body)));
            }
            (Message::RowDescription(_), _) => responses.extend(empty.clone()),
            (Message::DataRow(row), None) => {
                empty = QueryResponse::begin(wire, &row, bound.take())?;
                if empty.is_none() {
                    return Ok(None);
                }
            }
            (Message::DataRow(_), Some((query, response))) if bytes >= query.bytes * 2 => {
                response.is_cut = true;
                return Ok(Some(responses));
            }
            (Message::DataRow(row), Some((query, response))) => {
                let pushed = response.push(&row, *query, &mut ranges);
                bytes += pushed.map_err(|error| protocol_error(&wire.host, error))?;
            }
            (Message::ReadyForQuery(_), _) => return Ok(Some(responses)),
            _ => {}
        }
    }
}

/// Adds the result of a publication's row filter to a select list. In the WHERE clause, the filter
/// would make a query examine more rows than its limit.
pub(super) fn with_filter(columns: &str, row_filter: Option<&str>) -> String {
    match row_filter {
        Some(filter) => format!("{columns}, ({filter}) IS TRUE"),
        None => columns.to_owned(),
    }
}

impl QueryResponse {
    /// Returns the rows as a chunk, after which the table's progress is `scan`.
    pub(super) fn into_chunk(
        self,
        shape: &Arc<TableShape>,
        kind: ChunkKind,
        scan: &TableScan,
    ) -> Chunk {
        let Self { visibility, fence, read_at_us, rows, .. } = self;
        let TableScan { scanned, checked_pages, .. } = *scan;
        let range = scan.range.clone();
        Chunk {
            shape: Arc::clone(shape),
            visibility,
            fence,
            read_at_us,
            range,
            kind,
            rows,
            scanned,
            checked_pages,
        }
    }

    /// Parses the row that describes the transaction. Returns `None` if it is unknown which
    /// transactions the snapshot sees.
    fn begin(
        wire: &WireConnection,
        row: &DataRowBody,
        bound: Option<Visibility>,
    ) -> Result<Option<Self>, ChunkFailure> {
        let columns = wire.columns(row)?;
        let column = |index: usize| columns.get(index)?.as_deref();
        let is_current = column(3) == Some("t");
        if !is_current {
            return Err(ChunkFailure::Outdated);
        }
        let Some(visibility) = bound.or_else(|| Visibility::parse(column(0)?)) else {
            return Ok(None);
        };

        let fence = column(1).and_then(parse_fence);
        let read_at_us = column(2).and_then(|text| text.parse::<i64>().ok());
        let Some((fence, read_at_us)) = fence.zip(read_at_us) else {
            return Err(unreadable(&wire.host, "snapshot").into());
        };
        Ok(Some(Self { visibility, fence, read_at_us, ..Self::default() }))
    }

    /// Adds a row, and returns the size in which it was sent. `ranges` is a buffer for the
    /// locations of its values.
    fn push(
        &mut self,
        row: &DataRowBody,
        query: RowQuery<'_>,
        ranges: &mut Vec<Option<Range<usize>>>,
    ) -> std::io::Result<usize> {
        ranges.clear();
        let mut columns = row.ranges();
        while let Some(range) = columns.next()? {
            ranges.push(range);
        }
        let value = |range: &Option<Range<usize>>| row.buffer().get(range.clone()?);
        // Remove the extra columns that follow those of the table.
        let location = ranges.pop_if(|_| query.has_location);
        let is_skipped =
            ranges.pop_if(|_| query.has_filter).is_some_and(|range| value(&range) != Some(b"t"));
        // Omitted values count towards the size, so that a chunk of oversized rows ends before its
        // timeout.
        let omitted: usize = ranges.iter().filter_map(|range| omitted_bytes(value(range)?)).sum();
        let bytes = row.buffer().len() + omitted;
        self.bytes += bytes;
        self.rows.skipped += usize::from(is_skipped);
        // A row that the filter rejects is stored apart, because the cursor still needs its key.
        self.last_skipped = is_skipped.then(ChunkRows::default);
        let rows = self.last_skipped.as_mut().unwrap_or(&mut self.rows);
        let marker = |range: &Option<Range<usize>>| marker_for_substitute(value(range)?);
        if ranges.iter().any(|range| marker(range).is_some()) {
            let markers: Vec<_> = ranges.iter().map(marker).collect();
            let columns = ranges.iter().zip(&markers);
            rows.push(columns.map(|(range, marker)| marker.as_deref().or_else(|| value(range))));
        } else {
            rows.push(ranges.iter().map(value));
        }
        if let Some(location) = location {
            rows.push_location(value(&location).unwrap_or_default());
        }
        Ok(bytes)
    }

    /// The values of the `key` columns of the last row received, or else its `ctid`.
    pub(super) fn last_key(&self, key: &[usize]) -> Option<RowKey> {
        let rows = self.last_skipped.as_ref().unwrap_or(&self.rows);
        rows.cursor(rows.len().checked_sub(1)?, key)
    }
}
