//! Reads the rows whose last record lacks a TOAST value, and sends them to the decode stage.

use std::collections::BTreeSet;

use tidewire_node_core::cdc::snapshot::{ChunkKind, ReaderEvent};
use tidewire_node_core::cdc::table_state::TableEvent;
use tidewire_postgres::snapshot::{TableReader, ValueLookup};
use tidewire_shared::{Fault, PartialRows, RetryClass, TableOid};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, ReadLoop};

impl ReadLoop<'_> {
    /// The tables whose partial rows can be read now.
    pub(super) fn tables_with_partial_rows(&self) -> Vec<TableOid> {
        let tables = self.link.view().tables;
        let now = Instant::now();
        let is_due = |table: &TableOid| {
            !tables.joining.contains_key(table)
                && self.retry_at.get(table).is_none_or(|(at, _)| *at <= now)
        };
        tables.partial_rows.keys().copied().filter(is_due).collect()
    }

    /// Gives each table one attempt. Returns `false` if none needs one.
    pub(super) async fn complete_rows(&mut self, reader: &mut Option<TableReader>) -> bool {
        let tables = self.tables_with_partial_rows();
        for table in &tables {
            match self.send_partial_rows(reader, *table).await {
                Ok(()) => self.snapshots.status.set_fault(*table, None),
                Err(fault) if fault.retry_class() == RetryClass::Permanent => {
                    self.snapshots.context.meter.log().warn(&fault, "could not read complete rows");
                    self.link.send(ReaderEvent::PartialRowsUnreadable(*table)).await;
                }
                Err(fault) => self.postpone(reader, *table, fault),
            }
            self.end_attempt().await;
        }
        if !tables.is_empty() {
            // Under a steady load, this makes for fewer and larger lookups.
            sleep(POLL_INTERVAL).await;
        }
        !tables.is_empty()
    }

    /// Sends the rows that are partial now, until the attempt ends.
    async fn send_partial_rows(
        &mut self,
        cached: &mut Option<TableReader>,
        table: TableOid,
    ) -> Result<(), Fault> {
        let snapshots = self.snapshots;
        let reader = self.reader(cached).await?;
        self.begin_attempt(&[table]).await;
        self.wait_for_writers(reader.sql(), table).await?;
        let listed = self.link.view().tables.partial_rows.get(&table).cloned();
        let PartialRows { columns, keys } = listed.unwrap_or_default();
        let mut keys = Vec::from_iter(keys);
        while !keys.is_empty()
            && let Some(emitted) = self.link.view().emitted
        {
            self.wait_for_throttle().await;
            let limits = self.chunk_limits();
            let first = &keys[..keys.len().min(limits.rows.max(1))];
            let lookup = ValueLookup { table, key: &columns, keys: first, columns: None };
            let Some(chunk) =
                reader.look_up_values(lookup, snapshots.rule(table), limits.bytes).await?
            else {
                self.link.send(ReaderEvent::Table(table, TableEvent::Dropped)).await;
                return Ok(());
            };
            self.accept(&chunk)?;
            if let ChunkKind::Lookup(answered) = &chunk.kind {
                let answered = BTreeSet::from_iter(answered);
                keys.retain(|key| !answered.contains(key));
            }
            let fence = chunk.fence;
            self.link.send(ReaderEvent::Chunks(vec![chunk])).await;
            self.wait_for_emission(emitted + 1, fence).await;
        }
        Ok(())
    }
}
