//! Checks that an index finds every row of the heap.
//!
//! An index on text is sorted by a library outside PostgreSQL. If that library changes its order, a
//! range scan skips rows without an error. A search finds every row only if the order still holds.

use tidewire_cdc::values::identifier::qualified;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Remedy, TableScan};

use super::activity::unreadable;
use super::page_range::PageRange;
use super::plan::ScanPlan;
use super::transaction::{ChunkFailure, RowQuery, run};
use crate::wire::WireConnection;
use crate::{Sql, partitions};

/// Checks that `index` finds the rows in one range of heap pages from `start` on, in every
/// partition. Returns the next page to check, or [`TableScan::CHECKED`] after the last page.
pub(super) async fn check_pages(
    wire: &mut WireConnection,
    plan: &ScanPlan,
    index: &str,
    start: u64,
    sql: &Sql,
) -> Result<u64, ChunkFailure> {
    let facts = &plan.shape.facts;
    let target = &plan.target;
    let pages = PageRange::starting_at(start);
    // A role that may not read `ctid` cannot select pages, and checks the whole table at once.
    let (heap, is_last) = if facts.may_read("ctid") {
        let table = format!("{}::oid", facts.oid);
        let is_last = format!(
            "(SELECT max(pg_relation_size(id)) FROM (SELECT {table} UNION {}) AS r(id)) \
             <= {} * current_setting('block_size')::int8",
            partitions::leaves(sql.timescale, &table),
            pages.end_page()
        );
        (format!("WHERE {}", pages.condition(sql.version_num())), is_last)
    } else {
        // Sampling keeps the planner from reading the index instead of the heap.
        ("TABLESAMPLE SYSTEM (100) WHERE true".to_owned(), "true".to_owned())
    };

    let same_key = plan.by_key(wire.raw_text).same_key();
    let text = &format!(
        "SELECT EXISTS (SELECT FROM {target} t {heap} \
         AND (SELECT true FROM {target} i WHERE {same_key} LIMIT 1) IS NULL), ({is_last}) IS NOT FALSE"
    );
    let response = run(wire, plan, RowQuery::unlimited(text)).await?;
    let result = response.last_key(&[0, 1]).ok_or_else(|| unreadable(&wire.host, "index check"))?;
    let misses_rows = result.0[0] == b"t";
    let is_last_range = result.0[1] == b"t";

    if misses_rows {
        let index =
            qualified(&TableName { schema: facts.name.schema.clone(), table: index.to_owned() });
        let message = format!(
            "index {index} does not find some of its rows: it is corrupt, or its collation sorts \
             differently since an operating system change"
        );
        let fault = Fault::new(FaultKind::SourceState, format!("table {}", facts.name), message);
        let remedy = Remedy::run("rebuild the index", format!("REINDEX INDEX {index};"));
        return Err(fault.remedy(remedy).into());
    }
    Ok(if is_last_range { TableScan::CHECKED } else { pages.end_page() })
}
