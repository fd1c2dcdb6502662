//! Reads the rows that have given keys, for a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidewire_cdc::decode::Charset;
use tidewire_cdc::snapshot::backfill::{KeyLookup, LookupResult};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkRows, RepairKey, StaleRow};
use tidewire_shared::{Fault, FaultKind, RowKey};

use super::key_range::literal;
use super::plan::ScanPlan;
use super::transaction::{ChunkFailure, QueryResponse, RowQuery, run};
use crate::quote;
use crate::wire::WireConnection;

/// Reads the rows that have these keys, as a chunk for a repair. Also returns whether the
/// connection has unread rows.
///
/// The keys are first normalized by [`print()`], so that they compare equal to the keys of rows and
/// changes. A key counts as [doubtful](LookupResult::doubtful) if it has a NULL, if it is extra and
/// the server spells it differently, or if it is not extra and has no row.
pub(super) async fn look_up(
    wire: &mut WireConnection,
    plan: &ScanPlan,
    KeyLookup { columns, keys }: KeyLookup<'_>,
    charset: Option<&Charset>,
    bytes: usize,
) -> Result<(LookupResult, bool), ChunkFailure> {
    let positions = positions(plan, columns)?;
    let given: Vec<Vec<_>> = keys
        .iter()
        .map(|key| {
            key.values
                .iter()
                .map(|text| text.as_deref().map(|text| encode(charset, text)))
                .collect()
        })
        .collect();
    let printed = print(wire, plan, columns, &given).await?;

    let mut wanted = BTreeMap::new();
    let mut expected_rows = Vec::new();
    let mut doubtful = 0;
    for ((key, given), printed) in keys.iter().zip(given).zip(printed) {
        let row_key = printed.iter().take(plan.key.len()).cloned().collect::<Option<_>>();
        doubtful += usize::from(row_key.is_none());
        // A record from before the key gained a column has the empty key, which matches no row.
        let row_key = match row_key {
            None if !key.is_extra => continue,
            values => RowKey(values.unwrap_or_default()),
        };
        let repair =
            wanted.entry(row_key.clone()).or_insert_with(|| RepairKey::new(row_key.clone()));
        // The topic's row, with the values that locate it. Under the empty key, a column without a
        // value is unknown instead of NULL.
        let stale = key.delivered.clone().map(|row| {
            let mut values = vec![None; plan.shape.columns.len()];
            for (at, value) in positions.iter().zip(&printed) {
                if value.is_some() || !row_key.0.is_empty() {
                    values[*at] = Some(value.as_deref());
                }
            }
            StaleRow::new(&values, row)
        });
        if key.is_extra {
            doubtful += usize::from(given != printed);
            repair.deletes.extend(stale);
        } else {
            repair.replaced = stale.or_else(|| repair.replaced.take());
            expected_rows.push(row_key);
        }
    }
    let row_keys: Vec<_> = wanted.keys().filter(|key| !key.0.is_empty()).cloned().collect();
    let by_key = plan.by_key(wire.raw_text);
    let filter = plan.row_filter.as_deref().unwrap_or("true");
    let query = format!("{} AND ({filter})", by_key.reread(&plan.columns, &row_keys, None));
    let QueryResponse { visibility, fence, read_at_us, rows, is_cut, .. } =
        run(wire, plan, RowQuery::plain(&query, bytes)).await?;
    let found: BTreeSet<_> =
        (0..rows.len()).filter_map(|row| rows.cursor(row, &plan.key_indexes)).collect();
    doubtful += expected_rows.iter().filter(|key| !found.contains(key)).count();
    // If the response was cut off, a missing row may merely be unread, so discard the result.
    let (rows, wanted, consumed, doubtful) = if is_cut {
        (ChunkRows::default(), Vec::new(), 0, 0)
    } else {
        (rows, wanted.into_values().collect(), keys.len(), doubtful)
    };
    let chunk = Chunk {
        shape: Arc::clone(&plan.shape),
        visibility,
        fence,
        read_at_us,
        range: plan.range(None),
        kind: ChunkKind::Repair(wanted),
        rows,
        scanned: false,
        checked_pages: 0,
    };
    Ok((LookupResult { chunk, consumed, doubtful }, is_cut))
}

/// Returns `text` in the server's `charset`, or as UTF-8 if it cannot be converted.
fn encode(charset: Option<&Charset>, text: &str) -> Vec<u8> {
    charset.and_then(|charset| charset.encode(text)).unwrap_or_else(|| text.as_bytes().to_vec())
}

/// Returns the index of each of `columns` in the table's rows.
fn positions(plan: &ScanPlan, columns: &[String]) -> Result<Vec<usize>, Fault> {
    let positions: Option<Vec<_>> = columns
        .iter()
        .map(|name| plan.shape.columns.iter().position(|column| column.name == *name))
        .collect();
    let has_same_key = !plan.key.is_empty() && columns.starts_with(&plan.key_names);
    if has_same_key && let Some(positions) = positions {
        return Ok(positions);
    }

    let object = format!("table {}", plan.shape.facts.name);
    Err(Fault::new(FaultKind::SourceBusy, object, "was altered during the repair"))
}

/// Returns `rows` in the text form that the stream would use. The server parses each value as the
/// type of its column and prints it again.
async fn print(
    wire: &mut WireConnection,
    plan: &ScanPlan,
    columns: &[String],
    rows: &[Vec<Option<Vec<u8>>>],
) -> Result<Vec<Vec<Option<Vec<u8>>>>, ChunkFailure> {
    // The first row gives the other rows their types, without naming the types.
    let typed = columns
        .iter()
        .map(|name| Ok(format!("(SELECT t.{} {} LIMIT 0)", quote::identifier(name)?, plan.source)));
    let mut list = vec![typed.collect::<Result<Vec<_>, Fault>>()?.join(", ")];
    list.extend(rows.iter().map(|row| literal_list(row, wire.raw_text)));
    let query = format!("VALUES ({}) OFFSET 1", list.join("), ("));
    let printed = run(wire, plan, RowQuery::unlimited(&query)).await?.rows;
    let printed_rows = (0..printed.len()).map(|row| {
        (0..columns.len()).map(|column| printed.cursor(row, &[column])?.0.pop()).collect()
    });
    Ok(printed_rows.collect())
}

/// Returns the values of `row` as a list of SQL literals.
fn literal_list(row: &[Option<Vec<u8>>], raw_text: bool) -> String {
    let literals = row.iter().map(|field| match field {
        Some(bytes) => literal(bytes, raw_text),
        None => "NULL".to_owned(),
    });
    literals.collect::<Vec<_>>().join(", ")
}
