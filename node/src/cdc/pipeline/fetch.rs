//! Reads the stream through a [`Lookahead`], and looks up the TOAST values that the lookahead asks
//! for.
//!
//! A failed lookup never stops the pipeline. The changes pass on without their values, and the
//! decoder then requests that their rows be read again.
//!
//! The fence of a response is an LSN before which every transaction that it reflects has committed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::catalog::ObservedTable;
use tidewire_cdc::decode::{DecoderOptions, Lookahead, LookupShortfall, ValueRequest};
use tidewire_cdc::snapshot::Chunk;
use tidewire_delivery::memory::MemoryBudget;
use tidewire_postgres::snapshot::{TableReader, ValueLookup};
use tidewire_postgres::{ChangeReader, Feedback, RawBatch, SourceConnector, catalog};
use tidewire_shared::{Bottleneck, Fault, FaultKind, Lsn, TableOid};
use tidewire_supervisor::fault_point::{self, SMALL_INPUTS};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::spool::{Spool, SpoolLimits};
use crate::cdc::snapshot::{TrackerLink, flush_wal};
use crate::cdc::tables::TableSetLink;
use crate::runtime::telemetry::ShardTelemetry;

/// How long a change may wait for its transaction to become visible.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the response to a lookup may wait for the stream to reach the response's fence.
const FENCE_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a response may wait for its fence while the stream has a backlog, which must be read in
/// any case.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long lookups in a table are suspended after an error, so that the failing table does not
/// keep delaying other tables.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// How far the stream is read ahead.
const SPOOL_LIMITS: SpoolLimits = SpoolLimits { memory: 16 << 20, files: 512 << 20 };

/// The memory budget for the cached values of all tasks in this process. A single task gets half of
/// the budget.
static CACHE_BUDGET: MemoryBudget = MemoryBudget::new(96 << 20);

/// Fills in the TOAST values that the changes of one replication connection omit.
pub(crate) struct ValueFetcher {
    lookahead: Lookahead,
    /// The batches that have been read ahead and observed, but not yet pushed into the lookahead.
    spool: Spool,
    /// When the last message arrived.
    received_at: Instant,
    source: SourceConnector,
    sets: TableSetLink,
    feedback: Feedback,
    heartbeat_request: Option<Arc<Notify>>,
    telemetry: ShardTelemetry,
    reader: Option<TableReader>,
    /// The definition of each table, with the version at which it was read.
    definitions: HashMap<TableOid, (String, ObservedTable)>,
    /// The tables whose last lookup failed, and when each is tried again.
    retry_at: HashMap<TableOid, Instant>,
    /// Since when no change has been settled, because the transaction of the oldest change is not
    /// visible to queries.
    invisible_since: Option<Instant>,
}

impl ValueFetcher {
    pub(crate) fn new(
        options: &DecoderOptions,
        source: SourceConnector,
        sets: TableSetLink,
        feedback: Feedback,
        heartbeat_request: Option<Arc<Notify>>,
        telemetry: ShardTelemetry,
    ) -> Self {
        let memory = if fault_point::is_enabled(SMALL_INPUTS) { 0 } else { SPOOL_LIMITS.memory };
        Self {
            lookahead: Lookahead::new(options, CACHE_BUDGET.share()),
            spool: Spool::new(std::env::temp_dir(), SpoolLimits { memory, ..SPOOL_LIMITS }),
            received_at: Instant::now(),
            source,
            sets,
            feedback,
            heartbeat_request,
            telemetry,
            reader: None,
            definitions: HashMap::new(),
            retry_at: HashMap::new(),
            invisible_since: None,
        }
    }

    /// Returns the next frames of the stream, with the values that they omit.
    pub(super) async fn next(
        &mut self,
        stream: &mut ChangeReader,
        link: &TrackerLink,
    ) -> Result<RawBatch, Fault> {
        loop {
            while self.lookahead.wants_batch()
                && let Some(batch) = self.spool.pop().await?
            {
                self.lookahead.push(&batch);
            }
            if let Some(bytes) = self.lookahead.pop() {
                self.invisible_since = None;
                return Ok(RawBatch { bytes });
            } else if let Some(request) = self.lookahead.request() {
                let _busy = self.telemetry.timer.busy(Bottleneck::ValueLookups);
                match self.fetch(&request, link).await {
                    Some(response) => self.settle(&request, &response, stream).await?,
                    None => self.lookahead.give_up(&request),
                }
            } else if self.is_full() {
                self.lookahead.give_up_transaction();
            } else {
                self.receive(stream.next().await?).await;
            }
        }
    }

    fn is_full(&self) -> bool {
        self.lookahead.is_full() || self.spool.is_full()
    }

    async fn receive(&mut self, RawBatch { bytes }: RawBatch) {
        if let Some(set) = self.sets.take_new() {
            for table in self.lookahead.change_tables(set) {
                self.definitions.remove(&table);
            }
        }
        let has_messages = self.lookahead.observe(&bytes);
        if has_messages {
            self.received_at = Instant::now();
            // Reading to the end of a large transaction is not a stall.
            if !self.lookahead.wants_batch() {
                self.telemetry.status.mark_progress();
            }
        }
        if let Err(fault) = self.spool.push(bytes).await {
            self.telemetry.log.warn(&fault, "could not read further ahead for TOASTed values");
        }
    }

    /// Looks up the values of `request`. Returns `None` if the table cannot be read, or DDL may
    /// have changed its values.
    async fn fetch(&mut self, request: &ValueRequest, link: &TrackerLink) -> Option<Chunk> {
        let table = request.table;
        if self.retry_at.get(&table).is_some_and(|at| *at > Instant::now()) {
            return None;
        }
        let chunk = match self.look_up(request).await {
            Ok(chunk) => chunk?,
            Err(fault) => {
                if fault.kind == FaultKind::SourceUnreachable {
                    self.reader = None;
                }
                let earlier_failure = self.retry_at.insert(table, Instant::now() + RETRY_INTERVAL);
                if earlier_failure.is_none() {
                    self.telemetry
                        .log
                        .warn(&fault, "could not fetch TOASTed values; complete rows follow");
                }
                return None;
            }
        };
        self.retry_at.remove(&table);
        // The decoder's catalog is older than the waiting changes, and the definition is newer than
        // the lookup. Comparing the two therefore covers all DDL in between.
        let tables = link.view().tables;
        let (_, definition) = self.definitions.get(&table)?;
        let is_valid = !tables.joining.contains_key(&table)
            && definition.keeps_values_of(tables.catalog.get(&table)?, &request.columns);
        is_valid.then_some(chunk)
    }

    /// Reads the rows, and then the table's definition if that has changed.
    async fn look_up(&mut self, request: &ValueRequest) -> Result<Option<Chunk>, Fault> {
        let set = self.sets.newest();
        let publications = set.publication_names();
        let reader = match self.reader.take().filter(|reader| !reader.sql().is_closed()) {
            Some(reader) => self.reader.insert(reader),
            None => self.reader.insert(TableReader::open(&self.source, &publications).await?),
        };
        let table = request.table;
        let key = request.key_columns();
        let lookup =
            ValueLookup { table, key: &key, keys: &request.keys, columns: Some(&request.columns) };
        let chunk = reader.look_up_values(lookup, Some(request.rule()), request.bytes).await?;
        let sql = reader.sql_mut();
        let Some(version) = catalog::versions(sql, &[table], &publications).await?.remove(&table)
        else {
            return Ok(None);
        };
        if self.definitions.get(&table).is_none_or(|(known, _)| *known != version) {
            self.lookahead.forget_values(table);
            let facts = catalog::tables_by_oid(sql, &[table]).await?.pop();
            let storage = catalog::storage(sql, &[table], &publications).await?.remove(&table);
            let Some((facts, storage)) = facts.zip(storage) else { return Ok(None) };
            let definition = ObservedTable::new(facts, storage, Arc::clone(request.rule()), 0);
            self.definitions.insert(table, (version, definition));
        }
        Ok(chunk)
    }

    /// Passes the response to a lookup to the lookahead. If the stream is still behind the
    /// response's fence, reads further ahead so that more values can be validated. Gives the
    /// request up after a timeout, or when the buffers are full.
    async fn settle(
        &mut self,
        request: &ValueRequest,
        response: &Chunk,
        stream: &mut ChangeReader,
    ) -> Result<(), Fault> {
        let mut wait = FenceWait::new(self.feedback.source_end());
        loop {
            match self.lookahead.supply(request, response) {
                None => return Ok(()),
                Some(LookupShortfall::NotVisible) => {
                    let waited = self.invisible_since.get_or_insert_with(Instant::now).elapsed();
                    if waited < VISIBILITY_TIMEOUT {
                        // The caller repeats the lookup. Each pause is half of the wait so far.
                        sleep(waited.max(POLL_INTERVAL) / 2).await;
                        return Ok(());
                    }
                    break;
                }
                Some(LookupShortfall::StreamBehind)
                    if self.is_full()
                        || wait.has_expired(self.lookahead.lsn(), self.received_at) =>
                {
                    break;
                }
                Some(LookupShortfall::StreamBehind) => {
                    match timeout(POLL_INTERVAL, stream.next()).await {
                        Ok(batch) => self.receive(batch?).await,
                        Err(_) => flush_wal(
                            &self.feedback,
                            self.heartbeat_request.as_deref(),
                            response.fence,
                        ),
                    }
                }
            }
        }

        self.lookahead.give_up(request);
        Ok(())
    }
}

/// Limits how long a response waits for the stream to reach its fence.
struct FenceWait {
    /// The stream has a backlog until it reaches this LSN.
    source_end: Lsn,
    started: Instant,
    /// When the stream last had a backlog.
    behind_at: Instant,
}

impl FenceWait {
    fn new(source_end: Lsn) -> Self {
        Self { source_end, started: Instant::now(), behind_at: Instant::now() }
    }

    /// Returns whether the response has waited for `FENCE_TIMEOUT`. Time in which the stream has a
    /// backlog does not count, up to `BACKLOG_TIMEOUT`. That limit runs from `received_at`, the
    /// stream's last message, if that is earlier than the start of the wait. A stream that has
    /// stopped sending therefore gets it only once, not for every response.
    fn has_expired(&mut self, received: Lsn, received_at: Instant) -> bool {
        if received < self.source_end && self.started.min(received_at).elapsed() < BACKLOG_TIMEOUT {
            self.behind_at = Instant::now();
        }
        self.behind_at.elapsed() >= FENCE_TIMEOUT
    }
}
