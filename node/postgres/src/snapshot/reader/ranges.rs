//! Reads the rows after the cursor: one range of them, or consecutive ranges on several
//! connections.
//!
//! A scan has one cursor, so a range is used only if all earlier ranges were read to their end.

use std::time::Duration;

use futures::future::join_all;
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkLimits};
use tidewire_shared::{Fault, RowKey, TableScan};
use tokio::time::{Instant, timeout};

use super::{CHUNK_TIMEOUT, GROWTH_FACTOR, TableReader};
use crate::snapshot::activity::unreadable;
use crate::snapshot::page_range::PageRange;
use crate::snapshot::plan::ScanPlan;
use crate::snapshot::transaction::{
    ChunkFailure, QueryResponse, RowQuery, lock, run, run_all, with_filter,
};
use crate::wire::WireConnection;

/// Chunks shrink if they take longer than this, as on a table that is not cached.
const SLOW_CHUNK: Duration = Duration::from_secs(1);

/// The rows that one transaction reads.
struct Range {
    after: Option<RowKey>,
    last: RowKey,
    /// The pages of the range, if the scan is in page order.
    pages: Option<PageRange>,
    limits: ChunkLimits,
    /// A query for the keys that end the following ranges.
    split_query: Option<String>,
}

/// The result of reading one [`Range`].
struct Rows {
    response: QueryResponse,
    duration: Duration,
    split_keys: Vec<RowKey>,
}

impl Range {
    async fn read(&self, wire: &mut WireConnection, plan: &ScanPlan) -> Result<Rows, ChunkFailure> {
        let ChunkLimits { rows, bytes } = self.limits;
        let columns = with_filter(&plan.columns, plan.row_filter.as_deref());
        let text = &match self.pages {
            Some(pages) => pages.rows(&columns, &plan.source, rows, wire.server.version_num),
            None => {
                plan.by_key(wire.raw_text).rows(&columns, self.after.as_ref(), &self.last, rows)
            }
        };
        let has_filter = plan.row_filter.is_some();
        let mut queries =
            vec![RowQuery { text, has_filter, has_location: self.pages.is_some(), bytes }];
        queries.extend(self.split_query.iter().map(|text| RowQuery::unlimited(text)));

        let started = Instant::now();
        let mut responses =
            run_all(wire, &lock(plan), &plan.is_current, &queries).await?.into_iter();
        Ok(Rows {
            response: responses.next().ok_or_else(|| unreadable(&wire.host, "rows"))?,
            duration: started.elapsed(),
            split_keys: responses.flat_map(|response| keys_in(&response, plan)).collect(),
        })
    }
}

impl TableReader {
    /// Reads one chunk. Also returns whether the connection has unread rows.
    pub(super) async fn read_next_rows(
        &mut self,
        wire: &mut WireConnection,
        plan: &ScanPlan,
        scan: TableScan,
        limits: ChunkLimits,
    ) -> Result<(Chunk, bool), ChunkFailure> {
        let range = match scan.range.upper.clone() {
            Some(last) if !plan.key.is_empty() => {
                let limits =
                    ChunkLimits { rows: self.rows_per_chunk.min(limits.rows).max(1), ..limits };
                Some(Range {
                    after: scan.cursor.clone(),
                    last,
                    pages: None,
                    limits,
                    split_query: None,
                })
            }
            _ => self.page_ranges(&scan, 1, limits).pop(),
        };
        let range = range.ok_or_else(|| unreadable(&wire.host, "row location"))?;
        let rows = range.read(wire, plan).await?;
        let is_cut = rows.response.is_cut;
        Ok((self.accept(plan, scan, &range, rows), is_cut))
    }

    /// Reads a range on each connection. Returns no chunk unless the scan is under way and its
    /// first range succeeds. The caller then reads a single chunk, which reveals any error.
    pub(super) async fn read_ranges(&mut self, limits: ChunkLimits) -> Result<Vec<Chunk>, Fault> {
        let Some(scan) = self.scan.clone().filter(|scan| scan.cursor.is_some()) else {
            return Ok(Vec::new());
        };
        let Some(plan) = self.plan.take_if(|plan| plan.continues(&scan.range)) else {
            return Ok(Vec::new());
        };
        let ranges = if plan.key.is_empty() {
            self.page_ranges(&scan, self.connections.limit, limits)
        } else {
            self.key_ranges(&plan, &scan, limits).await?
        };
        let mut wires = self.connections.take_many(ranges.len()).await?;
        let reads = ranges.iter().zip(&mut wires).map(|(range, wire)| range.read(wire, &plan));
        let results = join_all(reads.map(|read| timeout(CHUNK_TIMEOUT, read))).await;

        let mut chunks = Vec::new();
        for ((range, wire), result) in ranges.iter().zip(wires).zip(results) {
            let Ok(Ok(rows)) = result else { continue };
            if !rows.response.is_cut {
                self.connections.put(wire);
            }
            // Use a range only if it begins at the cursor, which `accept` then advances.
            if let Some(scan) = self.scan.take_if(|scan| scan.cursor == range.after) {
                chunks.push(self.accept(&plan, scan, range, rows));
            }
        }
        self.keep(plan);
        Ok(chunks)
    }

    /// Returns the target number of rows in a range, and limits that allow 50% more rows.
    fn range_size(&self, limits: ChunkLimits) -> (usize, ChunkLimits) {
        let most = (self.rows_per_chunk * 3 / 2 + 1).min(limits.rows).max(1);
        ((most * 2 / 3).max(1), ChunkLimits { rows: most, ..limits })
    }

    /// Returns up to `count` consecutive ranges of pages after the cursor.
    fn page_ranges(&self, scan: &TableScan, count: usize, limits: ChunkLimits) -> Vec<Range> {
        let (rows, limits) = self.range_size(limits);
        let range_after = |after: Option<RowKey>| {
            let upper = scan.range.upper.as_ref()?;
            let pages = PageRange::new(after.as_ref(), upper, rows / self.rows_per_page)?;
            Some(Range { after, last: pages.end(), pages: Some(pages), limits, split_query: None })
        };
        let ranges = std::iter::successors(range_after(scan.cursor.clone()), |before| {
            let is_last = scan.range.upper.as_ref() == Some(&before.last);
            if is_last { None } else { range_after(Some(before.last.clone())) }
        });
        ranges.take(count).collect()
    }

    /// Returns the next ranges in key order. The last range also selects the end keys of the
    /// following ranges, which saves a round trip.
    async fn key_ranges(
        &mut self,
        plan: &ScanPlan,
        scan: &TableScan,
        limits: ChunkLimits,
    ) -> Result<Vec<Range>, Fault> {
        let Some(upper) = &scan.range.upper else { return Ok(Vec::new()) };
        let (rows, limits) = self.range_size(limits);
        let count = self.connections.limit;
        let mut wire = self.connections.take().await?;
        let by_key = plan.by_key(wire.raw_text);
        let split_query = |after: Option<&RowKey>| by_key.split_keys(after, upper, rows, count);

        let mut ends = std::mem::take(&mut self.split_keys);
        if ends.is_empty() {
            let text = split_query(scan.cursor.as_ref());
            let split = run(&mut wire, plan, RowQuery::unlimited(&text));
            let Ok(Ok(response)) = timeout(CHUNK_TIMEOUT, split).await else {
                return Ok(Vec::new());
            };
            ends = keys_in(&response, plan);
        }
        self.connections.put(wire);
        // Too few end keys mean that the table ends soon, so a last range reaches to its upper key.
        if ends.len() < count && ends.last() != Some(upper) {
            ends.push(upper.clone());
        }

        let mut cursor = scan.cursor.clone();
        let ranges = ends.into_iter().zip(1..).map(|(last, number)| Range {
            after: cursor.replace(last.clone()),
            split_query: (number == count).then(|| split_query(Some(&last))),
            last,
            pages: None,
            limits,
        });
        Ok(ranges.collect())
    }

    /// Moves the cursor past the rows of a range, and adapts the size of the next one.
    fn accept(&mut self, plan: &ScanPlan, mut scan: TableScan, range: &Range, rows: Rows) -> Chunk {
        let Rows { response, duration, split_keys } = rows;
        let ChunkLimits { rows: limit, bytes } = range.limits;
        let examined = response.rows.examined();
        let is_range_complete = examined < limit && !response.is_cut;
        if is_range_complete {
            scan.cursor = Some(range.last.clone());
            self.split_keys = split_keys;
        } else if examined > 0 {
            scan.cursor = response.last_key(&plan.key_indexes);
        }

        if examined > 0 {
            // Halve a slow chunk, and otherwise grow it as far as rows of this size fit into
            // `bytes`.
            let most = if duration > SLOW_CHUNK { examined / 2 } else { limit * GROWTH_FACTOR };
            self.rows_per_chunk = most.min(bytes / response.bytes.div_ceil(examined).max(1));
        }
        if let Some(pages) = range.pages.and_then(|pages| pages.pages_until(scan.cursor.as_ref()?))
        {
            self.rows_per_page = examined.div_ceil(pages.max(1)).max(1);
        }

        let kind = ChunkKind::Rows(scan.cursor.clone());
        let is_exhausted = scan.cursor == scan.range.upper;
        response.into_chunk(&plan.shape, kind, self.advance(plan, scan, is_exhausted))
    }
}

/// Returns the result of a split query.
fn keys_in(response: &QueryResponse, plan: &ScanPlan) -> Vec<RowKey> {
    let columns: Vec<_> = (0..plan.key.len()).collect();
    (0..response.rows.len()).filter_map(|row| response.rows.cursor(row, &columns)).collect()
}
