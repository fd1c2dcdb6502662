//! Finds out whether a table that has a key is better read in page order.

use tidewire_cdc::replication::publish::has_replica_identity;
use tidewire_cdc::snapshot::PageOrder;
use tidewire_cdc::values::facts::RelationKind;
use tidewire_shared::TableScan;

use super::activity::unreadable;
use super::plan::{ScanPlan, may_read_heap};
use super::transaction::{ChunkFailure, RowQuery, run};
use crate::wire::WireConnection;
use crate::{Sql, partitions};

/// The smallest heap for which page order is faster. A smaller heap stays in the server's cache
/// while it is read.
const MIN_HEAP_BYTES: u64 = 16 << 20;
/// How many rows are sampled to see whether key order follows page order. Statistics cannot tell,
/// because a restored table has none.
const SAMPLE_ROWS: usize = 500;

/// Returns whether to read in page order instead of with `plan`, which is for key order. A scan
/// that has begun keeps its order for as long as that is correct.
pub(super) async fn is_better(
    wire: &mut WireConnection,
    sql: &Sql,
    plan: &ScanPlan,
    conditions: PageOrder,
    begun: Option<&TableScan>,
) -> Result<bool, ChunkFailure> {
    let facts = &plan.shape.facts;
    let is_possible = !plan.key.is_empty()
        && begun.is_none_or(|scan| scan.range.key.is_empty())
        && has_replica_identity(facts)
        // Hypertables are excluded, because compression moves their rows without a change in the
        // stream.
        && facts.kind != RelationKind::Hypertable
        && may_read_heap(sql, facts).await?;
    if !is_possible {
        return Ok(false);
    }

    let is_large = format!("sum(pg_relation_size(oid)) >= {MIN_HEAP_BYTES}");
    let is_cheaper = if begun.is_some() || conditions.is_forced {
        "true".to_owned()
    } else if plan.checked_index.is_some() {
        // Key order would first have to check the index against the whole heap.
        is_large
    } else {
        let by_key = plan.by_key(wire.raw_text);
        // Page order is cheaper if the first rows by key are on many pages that are not adjacent.
        format!(
            "{is_large} AND (SELECT count(DISTINCT page) * 4 > count(*) \
               AND max(page) - min(page) > 2 * count(DISTINCT page) FROM ({}) AS sample(page))",
            by_key.first_pages(SAMPLE_ROWS)
        )
    };
    // Unless TOASTed values are allowed, the table must have none yet. A value that is TOASTed from
    // now on arrives in the stream.
    let is_correct = if conditions.allows_toast {
        "true"
    } else {
        "bool_and(reltoastrelid = 0 OR pg_relation_size(reltoastrelid) = 0)"
    };
    let table = format!("{}::oid", facts.oid);
    let text = format!(
        "SELECT (count(*) > 0 AND {is_correct} AND {is_cheaper}) IS TRUE FROM pg_class \
         WHERE oid = ANY (ARRAY(SELECT {table} UNION {}))",
        partitions::leaves(sql.timescale, &table)
    );
    let result = run(wire, plan, RowQuery::unlimited(&text)).await?.last_key(&[0]);
    Ok(result.ok_or_else(|| unreadable(&wire.host, "page sample"))?.0 == [b"t"])
}
