//! The decode stage, which turns replication frames into changes.
//!
//! The decoder performs no I/O. This stage queries the catalog for it when a table first appears in
//! the stream.

use actix::prelude::Recipient;
use bytes::Buf;
use tidewire_node_core::cdc::batch::ChangeBatch;
use tidewire_node_core::cdc::decode::{Decoder, TableLookup};
use tidewire_postgres::{RawBatch, Source, Sql, catalog};
use tidewire_shared::{Fault, FaultKind};

use crate::cdc::objects::SourceObjects;
use crate::runtime::pool::Pool;
use crate::runtime::stage::{Batch, Stage, forward};
use crate::task_log::ShardLog;

pub(super) struct DecodeStage {
    decoder: Decoder,
    /// The output batch. It is flushed when it is full or the input is exhausted.
    batch: Box<ChangeBatch>,
    pool: Pool<Box<ChangeBatch>>,
    next: Recipient<Batch<Box<ChangeBatch>>>,
    source: Source,
    objects: SourceObjects,
    /// The catalog connection, opened on first use and reopened after a failure.
    catalog: Option<Sql>,
    log: ShardLog,
}

impl DecodeStage {
    pub(super) fn new(
        decoder: Decoder,
        (source, objects): (Source, SourceObjects),
        pool: Pool<Box<ChangeBatch>>,
        next: Recipient<Batch<Box<ChangeBatch>>>,
        log: ShardLog,
    ) -> Self {
        Self { decoder, batch: Box::default(), pool, next, source, objects, catalog: None, log }
    }

    async fn flush(&mut self) -> Result<(), Fault> {
        let empty = self.pool.take();
        forward(&self.next, std::mem::replace(&mut self.batch, empty)).await
    }

    /// Looks up the requested table together with the new tables in `rest`, because one transaction
    /// may introduce thousands of tables.
    async fn look_up(&mut self, need: &TableLookup, rest: &[u8]) -> Result<(), Fault> {
        let sql = self.source.reconnect(&mut self.catalog).await?;
        let mut oids = self.decoder.tables_ahead(rest);
        oids.retain(|oid| *oid != need.oid);
        oids.push(need.oid);
        let (mut found, types) = catalog::for_change(sql, need, &oids).await?;
        self.decoder.provide_types(types);
        // The server describes a table again after its publication entry changes. If the entry was
        // narrowed externally, restart so that startup reports it before incomplete rows are
        // delivered.
        if let Ok(Some(fault)) = self.objects.detect_external_filter(sql, &oids).await {
            return Err(fault);
        }
        for oid in oids {
            let index = found.iter().position(|facts| facts.oid == oid);
            self.decoder.provide(oid, index.map(|index| found.swap_remove(index)));
        }
        Ok(())
    }
}

impl Stage for DecodeStage {
    type Batch = RawBatch;

    async fn run(&mut self, raw: RawBatch) -> Result<(), Fault> {
        let mut bytes = raw.bytes;
        loop {
            let fed = self.decoder.feed(&bytes, &mut self.batch)?;
            bytes.advance(fed.consumed);
            for warning in self.decoder.take_warnings() {
                self.log.notice(warning);
            }
            if let Some(need) = &fed.need {
                self.look_up(need, &bytes).await?;
            } else if fed.full {
                self.flush().await?;
            } else if bytes.is_empty() {
                return if fed.held { Ok(()) } else { self.flush().await };
            } else if fed.consumed == 0 {
                let remaining = bytes.len();
                return Err(Fault::new(
                    FaultKind::Decode,
                    "replication stream",
                    format!("the last {remaining} bytes of a batch are not a complete frame"),
                ));
            }
        }
    }
}
