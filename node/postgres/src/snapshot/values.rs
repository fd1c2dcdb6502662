//! Reads the rows that have given keys, for the TOAST values that their updates omitted.

use std::collections::BTreeSet;

use tidewire_cdc::snapshot::{Chunk, ChunkKind};
use tidewire_shared::{Fault, FaultKind, RowKey, ScanRange, TableOid, TableScan};

use super::definition::select_item;
use super::key_range::KeyRange;
use super::plan::ScanPlan;
use super::transaction::{ChunkFailure, QueryResponse, RowQuery, run};
use crate::wire::WireConnection;

/// A request for rows of one table, identified by their replica identity.
#[derive(Clone, Copy, Debug)]
pub struct ValueLookup<'a> {
    /// The table's OID.
    pub table: TableOid,
    /// The columns of the replica identity, in any order.
    pub key: &'a [String],
    /// The values of those columns, as the server prints them.
    pub keys: &'a [RowKey],
    /// The further columns to read, or `None` for all. Columns that are not read are NULL.
    pub columns: Option<&'a BTreeSet<String>>,
}

/// Reads the rows that have these keys. Also returns whether the connection has unread rows.
pub(super) async fn look_up(
    wire: &mut WireConnection,
    plan: &ScanPlan,
    lookup: ValueLookup<'_>,
    bytes: usize,
) -> Result<(Chunk, bool), ChunkFailure> {
    let facts = &plan.shape.facts;
    let order =
        lookup.key.iter().map(|name| plan.key_names.iter().position(|key_name| key_name == name));
    let order: Option<Vec<_>> = order.collect();
    let order = order.filter(|order| order.len() == plan.key.len()).ok_or_else(|| {
        let message = "has another replica identity than its changes";
        Fault::new(FaultKind::SourceState, format!("table {}", facts.name), message)
    })?;

    let key: Vec<_> = order.iter().map(|at| plan.key[*at].clone()).collect();
    let by_key = KeyRange { key: &key, source: &plan.source, raw_text: wire.raw_text };
    let xmin = if facts.may_read("xmin") { "t.xmin" } else { "NULL" };
    let columns = format!("{}, {xmin}", select_list(plan, lookup)?);
    let filter = plan.row_filter.as_deref().unwrap_or("true");
    let text = format!("{} AND ({filter})", by_key.reread(&columns, lookup.keys, None));
    let query = RowQuery { has_location: true, ..RowQuery::plain(&text, bytes) };
    let response = run(wire, plan, query).await?;

    let QueryResponse { ref rows, is_cut, .. } = response;
    let indexes: Vec<_> = order.iter().map(|at| plan.key_indexes[*at]).collect();
    // If the response was cut off, a missing row may merely be unread, so only the received keys
    // count as answered.
    let answered = if is_cut {
        (0..rows.len()).filter_map(|row| rows.cursor(row, &indexes)).collect()
    } else {
        lookup.keys.to_vec()
    };

    let range = ScanRange { key: lookup.key.to_vec(), ..plan.range(None) };
    let scan = TableScan { range, ..TableScan::default() };
    Ok((response.into_chunk(&plan.shape, ChunkKind::Lookup(answered), &scan), is_cut))
}

fn select_list(plan: &ScanPlan, lookup: ValueLookup<'_>) -> Result<String, Fault> {
    let Some(wanted) = lookup.columns else { return Ok(plan.columns.clone()) };
    let items = plan.shape.columns.iter().map(|column| {
        if wanted.contains(&column.name) || lookup.key.contains(&column.name) {
            select_item(column, plan.row_limit)
        } else {
            Ok("NULL".to_owned())
        }
    });
    Ok(items.collect::<Result<Vec<_>, Fault>>()?.join(", "))
}
