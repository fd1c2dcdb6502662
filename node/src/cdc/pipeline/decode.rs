//! The decode stage, which turns replication frames and snapshot rows into changes.
//!
//! The decoder performs no I/O. This stage queries the catalog for it when a table first appears in
//! the stream, and has the server order keys during the snapshot of a changelog. At a truncate, it
//! reads the rows to delete from the topic.

use actix::prelude::Recipient;
use bytes::{Buf, Bytes};
use tidewire_cdc::decode::{ChangeDecoder, DecoderNeed, TableLookup, TruncatedTable};
use tidewire_cdc::snapshot::OrderRequest;
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::stream::tracker::{TrackerMessage, TrackerView};
use tidewire_delivery::throttle::ShardThrottle;
use tidewire_postgres::snapshot::KeyOrder;
use tidewire_postgres::{RawBatch, SourceConnector, Sql, catalog};
use tidewire_shared::{Bottleneck, Fault, FaultKind, RetryClass, TableOid};
use tidewire_supervisor::fault_point;
use tokio::sync::watch;

use super::TruncateHandler;
use crate::cdc::publication::detect_external_filter;
use crate::cdc::state::ShardContext;
use crate::cdc::tables::{StreamNeed, TableSetLink};
use crate::runtime::exit::PartResult;
use crate::runtime::pool::BatchPool;
use crate::runtime::stage::{BatchMessage, Stage, forward};

/// The most attempts to have the server order keys, if errors are transient. The whole stream waits
/// meanwhile.
const MAX_ORDER_TRIES: u32 = 3;

/// The inputs of the decode stage.
pub(crate) enum DecodeInput {
    Stream(RawBatch),
    Tracker(TrackerMessage),
    Tick,
}

pub(super) struct DecodeStage {
    decoder: ChangeDecoder,
    tracker_view: watch::Sender<TrackerView>,
    /// The output batch. It is flushed when it is full or the input is exhausted.
    batch: Box<ChangeBatch>,
    pool: BatchPool<Box<ChangeBatch>>,
    next: Recipient<BatchMessage<Box<ChangeBatch>>>,
    source: SourceConnector,
    sets: TableSetLink,
    truncates: TruncateHandler,
    /// The catalog connection, opened on first use and reopened after a failure.
    catalog: Option<Sql>,
    key_order: KeyOrder,
    context: ShardContext,
}

impl DecodeStage {
    pub(super) fn new(
        mut decoder: ChangeDecoder,
        source: SourceConnector,
        sets: TableSetLink,
        truncates: TruncateHandler,
        pool: BatchPool<Box<ChangeBatch>>,
        next: Recipient<BatchMessage<Box<ChangeBatch>>>,
        context: ShardContext,
    ) -> Self {
        Self {
            tracker_view: watch::Sender::new(decoder.tracker().view()),
            key_order: KeyOrder::new(decoder.charset().is_some()),
            decoder,
            batch: Box::default(),
            pool,
            next,
            source,
            sets,
            truncates,
            catalog: None,
            context,
        }
    }

    /// Returns the state of the tables, which is updated as decoding proceeds.
    pub(super) fn tracker_view(&self) -> watch::Receiver<TrackerView> {
        self.tracker_view.subscribe()
    }

    fn publish_tracker_view(&mut self) {
        let now = self.decoder.tracker().view();
        self.tracker_view.send_if_modified(|view| std::mem::replace(view, now) != *view);
    }

    /// Keeps the batches within the task's rate limits, and the size that the target can commit.
    fn limit_batches(&mut self) {
        let (rows, bytes) = ShardThrottle::new(&self.context.limits(), 1).batch_limits();
        let bytes = bytes.into_iter().chain(self.context.size_limit.get().reduced()).min();
        self.decoder.limit_batches(rows, bytes);
    }

    async fn flush(&mut self) {
        if fault_point::is_set("decoded_changes", "drop") {
            self.batch.discard_changes();
        }
        let empty = self.pool.take();
        forward(&self.next, std::mem::replace(&mut self.batch, empty)).await;
    }

    /// Flushes the batch, and waits until it is durable.
    async fn commit(&mut self) {
        self.decoder.end_batch(&mut self.batch);
        self.batch.end.is_awaited = true;
        self.flush().await;
        self.truncates.awaited_commit.notified().await;
    }

    /// Writes a delete for each row that `tables` have in their topics.
    async fn delete_rows(&mut self, tables: Vec<TruncatedTable>) -> Result<(), Fault> {
        self.commit().await;
        let TrackerView { tables: state, in_force, .. } = self.decoder.tracker().view();
        self.truncates.use_tables(in_force.set);
        let busy = self.context.telemetry.timer.busy(Bottleneck::Truncate);
        let mut found = self.truncates.read_rows(&tables, state, &self.context.telemetry).await;
        drop(busy);

        while let Ok(rows) = &mut found
            && let Some(stale) = rows.file.read()?
        {
            for _ in 0..stale.copies {
                let table = TableOid(stale.table);
                let is_batch_full =
                    self.decoder.delete_truncated(table, &stale.row, &mut self.batch)?;
                if is_batch_full {
                    self.decoder.end_batch(&mut self.batch);
                    self.flush().await;
                }
            }
        }

        self.commit().await;
        for (table, outcome) in self.truncates.outcomes(tables, found).await {
            self.decoder.finish_truncate(table, outcome);
        }
        Ok(())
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
        let set = self.sets.newest();
        if detect_external_filter(sql, &set, &oids).await?.is_some() {
            // The owner of the tables sends a set only after it has altered the publication.
            let set = self.sets.request(StreamNeed::Plan, set.version).await;
            if let Some(fault) = detect_external_filter(sql, &set, &oids).await? {
                return Err(fault);
            }
            self.decoder.queue_tables(set);
        }
        for oid in oids {
            let index = found.iter().position(|facts| facts.oid == oid);
            self.decoder.provide(oid, index.map(|index| found.swap_remove(index)));
        }
        Ok(())
    }

    /// Asks the server which keys of `request` lie within its interval, and passes the answer to
    /// the merger. An error that concerns only the table ends that table's scan, and must not stop
    /// the other tables.
    async fn order_keys(&mut self, request: OrderRequest) -> Result<(), Fault> {
        let sql = self.source.reconnect(&mut self.catalog).await?;
        let mut tries = 0;
        let inside = loop {
            tries += 1;
            match self.key_order.keys_within(sql, &request).await {
                Ok(inside) => break Some(inside),
                Err(fault) if fault.retry_class() == RetryClass::Connection => return Err(fault),
                Err(fault)
                    if fault.retry_class() != RetryClass::Permanent && tries < MAX_ORDER_TRIES => {}
                // Log only the error's kind, because the server's message may quote a key.
                Err(Fault { kind, .. }) => {
                    let notice =
                        format!("the server could not order the keys of a snapshot: {kind:?}");
                    self.context.telemetry.log.notice(notice);
                    break None;
                }
            }
        };
        self.decoder.tracker().provide_order(request, inside);
        Ok(())
    }
}

impl Stage for DecodeStage {
    type Batch = DecodeInput;

    async fn run(&mut self, input: DecodeInput) -> PartResult {
        let mut bytes = match input {
            DecodeInput::Stream(raw) => raw.bytes,
            DecodeInput::Tick => Bytes::new(),
            DecodeInput::Tracker(message) => {
                self.decoder.tracker().handle(message);
                Bytes::new()
            }
        };
        if let Some(set) = self.sets.take_new() {
            self.decoder.queue_tables(set);
        }
        self.limit_batches();
        loop {
            let busy = self.context.telemetry.timer.busy(Bottleneck::Processing);
            let fed = self.decoder.feed(&bytes, &mut self.batch)?;
            drop(busy);

            bytes.advance(fed.consumed);
            for warning in self.decoder.take_warnings() {
                self.context.telemetry.log.notice(warning);
            }
            self.publish_tracker_view();
            match fed.need {
                DecoderNeed::Table(lookup) => self.look_up(&lookup, &bytes).await?,
                DecoderNeed::KeyOrder(request) => Box::pin(self.order_keys(request)).await?,
                DecoderNeed::TruncatedRows(tables) => Box::pin(self.delete_rows(tables)).await?,
                DecoderNeed::SnapshotRows => {
                    self.decoder.emit_snapshot(&mut self.batch)?;
                    self.flush().await;
                }
                DecoderNeed::Tables(table) => {
                    let version = self.tracker_view.borrow().in_force.set.version;
                    let set = self.sets.request(StreamNeed::Table(table), version).await;
                    self.decoder.queue_tables(set);
                }
                DecoderNeed::NextBatch => self.flush().await,
                DecoderNeed::Input | DecoderNeed::RestOfTransaction if !bytes.is_empty() => {
                    let remaining = bytes.len();
                    return Err(Fault::new(
                        FaultKind::Decode,
                        "replication stream",
                        format!("the last {remaining} bytes of a batch are not a complete frame"),
                    ));
                }
                DecoderNeed::Input => {
                    self.flush().await;
                    return Ok(None);
                }
                DecoderNeed::RestOfTransaction => return Ok(None),
            }
        }
    }
}
