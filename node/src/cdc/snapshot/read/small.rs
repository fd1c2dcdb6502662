//! Reads many small tables in one attempt. A table that it does not finish is later read by itself.

use futures::future::try_join;
use tidewire_node_core::cdc::snapshot::ReaderEvent;
use tidewire_postgres::snapshot::{TableReader, open_writers, visibility};
use tidewire_shared::{Fault, RetryClass, TableOid};

use super::{ReadLoop, Sent};

/// The number of tables whose definitions are read at once.
const MAX_CANDIDATES: usize = 500;

impl ReadLoop<'_> {
    /// Returns the tables that are next, if they have not been tried yet.
    pub(super) fn small_candidates(&self) -> Vec<TableOid> {
        let state = self.link.view().tables;
        let ready = self.ready_tables();
        let has_rows = |table: &TableOid| self.sizes.contains_key(table);
        let is_candidate = |table: &TableOid| {
            !self.read_alone.contains(table)
                && !self.retry_at.contains_key(table)
                && !state.scans.contains_key(table)
                && has_rows(table) == has_rows(&ready[0])
        };
        ready.iter().copied().take_while(is_candidate).take(MAX_CANDIDATES).collect()
    }

    pub(super) async fn read_small(
        &mut self,
        reader: &mut TableReader,
        candidates: &[TableOid],
    ) -> Result<(), Fault> {
        let result = self.send_small(reader, candidates).await;
        self.end_attempt().await;
        match result {
            Err(fault) if fault.retry_class() == RetryClass::Connection => return Err(fault),
            Err(fault) => {
                self.snapshots.context.meter.log().warn(&fault, "could not read tables together")
            }
            Ok(()) => {}
        }
        self.read_alone.extend(candidates);
        Ok(())
    }

    /// Instead of waiting for open writers, this discards a chunk that does not see those of its table.
    async fn send_small(
        &mut self,
        reader: &mut TableReader,
        candidates: &[TableOid],
    ) -> Result<(), Fault> {
        let mut tables = reader.find_small(candidates, self.chunk_limits()).await?;
        if tables.is_empty() {
            return Ok(());
        }
        let oids = tables.oids();
        self.begin_attempt(&oids).await;
        let (writers, now) =
            try_join(open_writers(reader.sql(), &oids), visibility(reader.sql())).await?;
        self.link.send(ReaderEvent::Visible(now)).await;

        let mut sent = Sent::default();
        while !tables.is_empty() {
            self.wait_for_emission(sent.earlier, sent.fence).await;
            self.wait_for_throttle().await;
            let mut chunks = reader.read_small(&mut tables, self.chunk_limits()).await?;
            chunks.retain(|chunk| {
                !writers.iter().any(|writer| writer.is_missed_by(chunk))
                    && self.accept(chunk).is_ok()
            });
            self.send(reader, chunks, &mut sent).await;
        }
        self.wait_for_emission(sent.count, sent.fence).await;
        Ok(())
    }
}
