//! Reads small tables whole, many in one transaction.
//!
//! If a table cannot be read this way, it gets no chunk. It is then read by itself, which also
//! reveals the cause.

use std::collections::{HashMap, VecDeque};

use futures::future::join_all;
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkLimits, scan_key};
use tidewire_cdc::values::facts::TableFacts;
use tidewire_shared::{Fault, ScanRange, TableOid, TableScan};
use tokio::time::timeout;

use super::{CHUNK_TIMEOUT, TableReader};
use crate::row::{RowAccess, oid_array};
use crate::snapshot::definition::{PublishedDefinition, RelationVersion};
use crate::snapshot::transaction::{ChunkFailure, QueryResponse, RowQuery, run_all, with_filter};
use crate::wire::WireConnection;
use crate::{Sql, quote};

/// The largest size of a small table, including its TOAST table.
const MAX_TABLE_BYTES: usize = 256 << 10;
/// The minimum number of bytes that a row occupies in a heap page.
const MIN_ROW_BYTES: usize = 28;
/// A small table must have fewer rows than this, because all its records are delivered in one
/// batch.
const MAX_ROWS: usize = 2_000;
/// The most tables in a transaction, which locks each of them and their indexes.
const MAX_GROUP_TABLES: usize = 50;

/// Limits the wait for each lock, because the transaction holds other locks meanwhile. It gives up
/// long before the default `deadlock_timeout`, so that a deadlock does not make a migration fail.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '50ms'";

/// Selects the sizes of the tables `$1`. Locked tables are omitted, because measuring them would
/// wait.
const SIZES: &str = "SELECT oid, pg_relation_size(oid) + coalesce(pg_relation_size(reltoastrelid), 0) \
     FROM pg_class WHERE oid = ANY ($1::oid[]) AND oid <> ALL (ARRAY(SELECT relation FROM pg_locks \
       WHERE locktype = 'relation' AND mode = 'AccessExclusiveLock'))";

/// The small tables that have yet to be read.
#[derive(Debug, Default)]
pub struct SmallTables(VecDeque<SmallTable>);

#[derive(Debug)]
struct SmallTable {
    definition: PublishedDefinition,
    bytes: usize,
}

impl SmallTables {
    /// Returns the OIDs of the tables.
    #[must_use]
    pub fn oids(&self) -> Vec<TableOid> {
        self.0.iter().map(|table| table.definition.version.oid).collect()
    }

    /// Whether no table is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of tables in each of the next transactions.
    fn group_sizes(&self, limits: ChunkLimits) -> impl Iterator<Item = usize> {
        let mut tables = self.0.iter().peekable();
        std::iter::from_fn(move || {
            let mut bytes = tables.next()?.bytes;
            let mut count = 1;
            while count < MAX_GROUP_TABLES
                && let Some(table) =
                    tables.next_if(|table| bytes + table.bytes <= group_bytes(limits))
            {
                bytes += table.bytes;
                count += 1;
            }
            Some(count)
        })
    }
}

impl SmallTable {
    fn key(&self) -> &[String] {
        let definition = &self.definition;
        let key = scan_key(&definition.shape.facts, |name| definition.position(name).is_some());
        key.map_or(&[], |key| &key.columns)
    }

    /// Builds the query that reads the heap and sorts it by the key. Sampling keeps the planner
    /// from using an index instead.
    fn query(&self, row_limit: usize) -> Result<String, Fault> {
        let definition = &self.definition;
        let columns = with_filter(
            &definition.select_list(|_| true, row_limit)?,
            definition.row_filter.as_deref(),
        );
        let table = quote::only(&definition.version.name)?;
        let rows =
            format!("SELECT {columns} FROM {table} t TABLESAMPLE SYSTEM (100) LIMIT {MAX_ROWS}");
        if self.key().is_empty() {
            return Ok(rows);
        }
        let positions = self.key().iter().filter_map(|name| definition.position(name));
        let order = positions.map(|at| (at + 1).to_string()).collect::<Vec<_>>().join(", ");
        Ok(format!("SELECT * FROM ({rows}) AS heap ORDER BY {order}"))
    }

    /// Converts a response to the table's chunk. Returns `None` unless the response has the whole
    /// table.
    fn chunk(&self, response: QueryResponse) -> Option<Chunk> {
        let RelationVersion { oid, file, .. } = self.definition.version;
        let key = self.key().to_vec();
        let range = ScanRange { relation: oid, file_of: oid, file, key, ..ScanRange::default() };
        let scan = TableScan { range, scanned: true, ..TableScan::default() };
        let is_whole = !response.is_cut && response.rows.examined() < MAX_ROWS;
        is_whole.then(|| response.into_chunk(&self.definition.shape, ChunkKind::Table, &scan))
    }
}

impl TableReader {
    /// Returns those of `tables` that [`Self::read_small`] can read, in the same order.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection fails.
    pub async fn find_small(
        &mut self,
        tables: &[TableOid],
        limits: ChunkLimits,
    ) -> Result<SmallTables, Fault> {
        let sizes = sizes(&self.sql, tables).await?;
        let unlocked: Vec<_> = sizes.keys().copied().collect();
        let mut definitions =
            PublishedDefinition::read(&mut self.sql, &unlocked, &self.publications).await?;

        let mut small = SmallTables::default();
        for oid in tables {
            let Some(definition) = definitions.remove(oid) else { continue };
            let bytes = sizes[oid];
            if bytes <= MAX_TABLE_BYTES.min(group_bytes(limits))
                && is_plain(&definition.shape.facts)
            {
                small.0.push_back(SmallTable { definition, bytes });
            } else if definition.row_filter.is_none() && !definition.shape.facts.has_column_list {
                // Cache the definition for the table's own scan. A definition with a row filter or
                // a column list is not cached, because its `version` would not reveal a change of
                // either.
                self.definitions.insert(*oid, definition);
            }
        }
        Ok(small)
    }

    /// Removes one group of tables for each connection from the front of `tables`, and reads the
    /// groups concurrently.
    ///
    /// # Errors
    /// See [`Source::connect`](crate::SourceConnector::connect).
    pub async fn read_small(
        &mut self,
        tables: &mut SmallTables,
        limits: ChunkLimits,
    ) -> Result<Vec<Chunk>, Fault> {
        let sizes: Vec<_> = tables.group_sizes(limits).collect();
        let mut wires = self.connections.take_many(sizes.len()).await?;
        let groups: Vec<Vec<_>> =
            sizes.iter().take(wires.len()).map(|size| tables.0.drain(..*size).collect()).collect();
        let reads =
            groups.iter().zip(&mut wires).map(|(group, wire)| read_group(wire, group, limits));
        let results = join_all(reads.map(|read| timeout(CHUNK_TIMEOUT, read))).await;

        let mut chunks = Vec::new();
        for ((group, wire), result) in groups.iter().zip(wires).zip(results) {
            let Ok(Ok(responses)) = result else { continue };
            if !responses.iter().any(|response| response.is_cut) {
                self.connections.put(wire);
            }
            chunks.extend(
                group.iter().zip(responses).filter_map(|(table, response)| table.chunk(response)),
            );
        }
        Ok(chunks)
    }
}

/// Returns the largest total size of tables whose rows are sure to stay within `limits`.
fn group_bytes(limits: ChunkLimits) -> usize {
    limits.bytes.min(limits.rows.saturating_mul(MIN_ROW_BYTES))
}

/// Whether a table has its own heap, and the role may read all of it.
fn is_plain(table: &TableFacts) -> bool {
    !table.kind.has_partitions() && table.selectable && table.reachable && !table.row_security
}

async fn sizes(sql: &Sql, tables: &[TableOid]) -> Result<HashMap<TableOid, usize>, Fault> {
    let mut sizes = HashMap::new();
    for row in sql.all(SIZES, &[&oid_array(tables)]).await? {
        // A table that has just been dropped has no size.
        if let Some(bytes) = row.value::<Option<i64>>(1)? {
            sizes.insert(row.table_oid(0)?, usize::try_from(bytes).unwrap_or(usize::MAX));
        }
    }
    Ok(sizes)
}

async fn read_group(
    wire: &mut WireConnection,
    group: &[SmallTable],
    limits: ChunkLimits,
) -> Result<Vec<QueryResponse>, ChunkFailure> {
    let versions: Vec<_> = group.iter().map(|table| &table.definition.version).collect();
    let names =
        versions.iter().map(|table| quote::only(&table.name)).collect::<Result<Vec<_>, _>>()?;
    let lock = format!("{LOCK_TIMEOUT}; LOCK TABLE {} IN ACCESS SHARE MODE", names.join(", "));

    let texts = group.iter().map(|table| table.query(wire.row_limit));
    let texts = texts.collect::<Result<Vec<_>, _>>()?;
    let queries: Vec<_> = group
        .iter()
        .zip(&texts)
        .map(|(table, text)| RowQuery {
            has_filter: table.definition.row_filter.is_some(),
            ..RowQuery::plain(text, limits.bytes)
        })
        .collect();
    run_all(wire, &lock, &RelationVersion::are_current(versions)?, &queries).await
}
