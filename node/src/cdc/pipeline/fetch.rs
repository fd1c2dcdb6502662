//! Reads the stream through a [`Lookahead`], and looks up the TOAST values that it asks for.
//!
//! An error here never stops the pipeline. The changes pass without their values, and the decoder has
//! their rows read again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidewire_node_core::cdc::catalog::ObservedTable;
use tidewire_node_core::cdc::decode::{Lookahead, Shortfall, ValueRequest};
use tidewire_node_core::cdc::snapshot::{Chunk, ChunkLimits};
use tidewire_postgres::snapshot::{TableReader, ValueLookup};
use tidewire_postgres::{ChangeReader, Feedback, RawBatch, Source, catalog};
use tidewire_shared::{Fault, FaultKind, TableOid};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::DecodeInput;
use crate::cdc::snapshot::{MergerLink, flush_wal};
use crate::runtime::stage::forward;
use crate::task_log::ShardLog;

/// How long a change may wait for its transaction to become visible.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a response may wait for the stream to reach its fence.
const FENCE_TIMEOUT: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long a table is left alone after an error, so that it does not keep delaying the others.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Completes the changes of one replication connection.
pub(crate) struct Fetcher {
    lookahead: Lookahead,
    source: Source,
    publications: Vec<String>,
    feedback: Feedback,
    heartbeat_request: Option<Arc<Notify>>,
    log: ShardLog,
    reader: Option<TableReader>,
    /// The definition of each table, with the version at which it was read.
    definitions: HashMap<TableOid, (String, ObservedTable)>,
    /// The tables whose last lookup failed, and when each is tried again.
    retry_at: HashMap<TableOid, Instant>,
    /// The responses that the lookahead may still hold.
    responses: Vec<Weak<Chunk>>,
    /// Since when no change has been settled because the oldest is not visible.
    invisible_since: Option<Instant>,
}

impl Fetcher {
    pub(crate) fn new(
        lookahead: Lookahead,
        source: Source,
        publications: Vec<String>,
        feedback: Feedback,
        heartbeat_request: Option<Arc<Notify>>,
        log: ShardLog,
    ) -> Self {
        Self {
            lookahead,
            source,
            publications,
            feedback,
            heartbeat_request,
            log,
            reader: None,
            definitions: HashMap::new(),
            retry_at: HashMap::new(),
            responses: Vec::new(),
            invisible_since: None,
        }
    }

    /// Forwards the stream until it fails.
    pub(super) async fn run(
        mut self,
        stream: &mut ChangeReader,
        link: MergerLink,
    ) -> Result<Infallible, Fault> {
        loop {
            while let Some(bytes) = self.lookahead.pop() {
                self.invisible_since = None;
                forward(&link.events, DecodeInput::Stream(RawBatch { bytes })).await;
            }
            // Each table that has a response waiting makes the next one smaller.
            self.responses.retain(|response| response.strong_count() > 0);
            let bytes = ChunkLimits::default().bytes / (self.responses.len() + 1);
            let Some(request) = self.lookahead.request(bytes) else {
                self.lookahead.push(&stream.next().await?.bytes);
                continue;
            };
            match self.fetch(&request, bytes, &link).await {
                Some(response) => self.settle(&request, &response, stream).await?,
                None => self.lookahead.give_up(&request),
            }
        }
    }

    /// Returns `None` if the table cannot be read, or DDL may have changed its values.
    async fn fetch(
        &mut self,
        request: &ValueRequest,
        bytes: usize,
        link: &MergerLink,
    ) -> Option<Arc<Chunk>> {
        let table = request.table;
        if self.retry_at.get(&table).is_some_and(|at| *at > Instant::now()) {
            return None;
        }
        let chunk = match self.look_up(request, bytes).await {
            Ok(chunk) => Arc::new(chunk?),
            Err(fault) => {
                if fault.kind == FaultKind::SourceUnreachable {
                    self.reader = None;
                }
                if self.retry_at.insert(table, Instant::now() + RETRY_INTERVAL).is_none() {
                    self.log.warn(&fault, "could not fetch TOASTed values; complete rows follow");
                }
                return None;
            }
        };
        self.retry_at.remove(&table);
        self.responses.push(Arc::downgrade(&chunk));
        // The decoder's catalog precedes the waiting changes, and the definition follows the lookup.
        let tables = link.view().tables;
        let (_, definition) = self.definitions.get(&table)?;
        let is_valid = !tables.joining.contains_key(&table)
            && definition.keeps_values_of(tables.catalog.get(&table)?, &request.columns);
        is_valid.then_some(chunk)
    }

    /// Reads the rows, and then the table's definition if that has changed.
    async fn look_up(
        &mut self,
        request: &ValueRequest,
        bytes: usize,
    ) -> Result<Option<Chunk>, Fault> {
        let publications = Vec::from_iter(self.publications.iter().map(String::as_str));
        let reader = match self.reader.take().filter(|reader| !reader.sql().is_closed()) {
            Some(reader) => self.reader.insert(reader),
            None => self.reader.insert(TableReader::open(&self.source, &publications).await?),
        };
        let table = request.table;
        let key = request.key_columns();
        let lookup =
            ValueLookup { table, key: &key, keys: &request.keys, columns: Some(&request.columns) };
        let chunk = reader.look_up_values(lookup, Some(request.rule()), bytes).await?;
        let sql = reader.sql_mut();
        let Some(version) = catalog::versions(sql, &[table], &publications).await?.remove(&table)
        else {
            return Ok(None);
        };
        if self.definitions.get(&table).is_none_or(|(known, _)| *known != version) {
            let facts = catalog::tables_by_oid(sql, &[table]).await?.pop();
            let storage = catalog::storage(sql, &[table], &publications).await?.remove(&table);
            let Some((facts, storage)) = facts.zip(storage) else { return Ok(None) };
            let definition = ObservedTable::new(facts, storage, Arc::clone(request.rule()), 0);
            self.definitions.insert(table, (version, definition));
        }
        Ok(chunk)
    }

    /// Applies a response, and reads further ahead if that can prove more values.
    async fn settle(
        &mut self,
        request: &ValueRequest,
        response: &Arc<Chunk>,
        stream: &mut ChangeReader,
    ) -> Result<(), Fault> {
        let deadline = Instant::now() + FENCE_TIMEOUT;
        loop {
            match self.lookahead.supply(request, response) {
                None => return Ok(()),
                Some(Shortfall::NotVisible) => {
                    let waited = self.invisible_since.get_or_insert_with(Instant::now).elapsed();
                    if waited < VISIBILITY_TIMEOUT {
                        sleep(waited.max(POLL_INTERVAL) / 2).await;
                        return Ok(());
                    }
                    break;
                }
                Some(Shortfall::StreamBehind)
                    if self.lookahead.is_full() || Instant::now() >= deadline =>
                {
                    break;
                }
                Some(Shortfall::StreamBehind) => {
                    match timeout(POLL_INTERVAL, stream.next()).await {
                        Ok(batch) => self.lookahead.push(&batch?.bytes),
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
