//! Asks the server to compare keys in the order of a scan. The queries do not read the table, so
//! they take no lock on it.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use tidewire_cdc::snapshot::OrderRequest;
use tidewire_shared::{Fault, FaultKind, RowKey, ScanRange, TableOid};

use super::activity::unreadable;
use super::key_range::{KeyColumn, KeyRange};
use super::plan::{ReadScope, ScanPlan};
use crate::Sql;
use crate::row::RowAccess;

/// The most keys in one query.
const MAX_KEYS: usize = 5_000;

/// Answers the [`OrderRequest`]s of one stream.
#[derive(Debug)]
pub struct KeyOrder {
    raw_text: bool,
    /// The key of each scan, by its relation and order.
    keys: HashMap<(TableOid, u32), Vec<KeyColumn>>,
}

impl KeyOrder {
    /// Creates a comparer with no cached keys. `raw_text` is whether the stream is in the server's
    /// encoding rather than UTF-8.
    #[must_use]
    pub fn new(raw_text: bool) -> Self {
        Self { raw_text, keys: HashMap::new() }
    }

    /// Returns the keys of `request` that are in its interval.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection fails. Also fails if DDL has changed the key or its
    /// types.
    pub async fn keys_within(
        &mut self,
        sql: &mut Sql,
        request: &OrderRequest,
    ) -> Result<BTreeSet<RowKey>, Fault> {
        let raw_text = self.raw_text;
        let by_key = KeyRange { key: self.key(sql, &request.range).await?, source: "", raw_text };
        let mut inside = BTreeSet::new();
        let all_keys: Vec<_> = request.keys.iter().collect();
        for keys in all_keys.chunks(MAX_KEYS) {
            for row in sql.all(&by_key.indexes_within(keys, &request.interval), &[]).await? {
                let key = usize::try_from(row.value::<i32>(0)?).ok().and_then(|at| keys.get(at));
                inside
                    .insert(RowKey::clone(key.ok_or_else(|| unreadable(sql.host(), "key order"))?));
            }
        }
        Ok(inside)
    }

    async fn key(&mut self, sql: &mut Sql, range: &ScanRange) -> Result<&[KeyColumn], Fault> {
        let vacant = match self.keys.entry((range.relation, range.order)) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(vacant) => vacant,
        };
        let scope = ReadScope { table: range.relation, ..ReadScope::default() };
        match ScanPlan::read(sql, &scope, &[], self.raw_text).await? {
            Some(plan) if plan.order == range.order => Ok(vacant.insert(plan.key)),
            _ => Err(Fault::new(FaultKind::SourceState, "the table", "has another key now")),
        }
    }
}
