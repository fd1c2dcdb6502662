//! Reads the chunks of a table one after another, adapting their size and following its definition.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_node_core::cdc::decode::Charset;
use tidewire_node_core::cdc::identifier::identifier;
use tidewire_node_core::cdc::precheck::{read_remedy, select_grant};
use tidewire_node_core::cdc::snapshot::{Chunk, ChunkKind, ChunkLimits, ChunkRows};
use tidewire_node_core::cdc::table_rules::TableRule;
use tidewire_shared::{Fault, FaultKind, Remedy, RowKey, Scan, TableOid};
use tokio::time::timeout;

use super::activity::{lock_faults, unreadable};
use super::index_check::check_pages;
use super::key_range::KeyRange;
use super::lookup::{Lookup, LookupResult, look_up};
use super::page_range::{self, PageRange};
use super::plan::{ScanOrder, ScanPlan, Scope};
use super::transaction::{Failure, Query, Response, run};
use super::values::{self, ValueLookup};
use crate::fault::connection_error;
use crate::session::SessionName;
use crate::wire::Wire;
use crate::{Source, Sql, catalog};

/// Makes the planner follow the index or the pages even without statistics, and keeps the order of
/// `UNION ALL`. A transaction waits only briefly for its lock, because the table can wait instead.
const SETTINGS: &str = "SET statement_timeout = '30s'; SET lock_timeout = '2s'; \
     SET enable_sort = off; SET enable_seqscan = off; SET max_parallel_workers_per_gather = 0; \
     SET jit = off; SET work_mem = '16MB'";
/// Ends the transaction of a node that has stopped receiving (12+).
const SEND_TIMEOUT_SETTING: &str = "SET tcp_user_timeout = '30s'";
/// Longer than the session's `statement_timeout`.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(35);
/// The number of rows in a table's first chunk, before their size is known.
const FIRST_ROWS: usize = 256;
/// By how much the number of rows may grow from one chunk to the next.
const GROWTH_FACTOR: usize = 4;
/// Chunks shrink if they take longer than this, as on a table that is not cached.
const SLOW_CHUNK: Duration = Duration::from_secs(1);
/// The most keys in one lookup, each of which is a term of its query.
const MAX_LOOKUP_KEYS: usize = 1_000;
/// How often a chunk is tried with a fresh definition before the table has to wait.
const MAX_TRIES: usize = 3;
/// The SQLSTATEs of a missing table, column, type, operator or schema.
const UNDEFINED_OBJECT: [&str; 5] = ["42P01", "42703", "42704", "42883", "3F000"];
const DATA_EXCEPTION: &str = "22";
const INVALID_TEXT: &str = "22P02";
const QUERY_CANCELED: &str = "57014";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const INSUFFICIENT_PRIVILEGE: &str = "42501";

#[derive(Clone, Copy)]
enum Request<'a> {
    /// The next rows, or those with these keys.
    Scan(&'a [RowKey]),
    Lookup(Lookup<'a>),
    Values(ValueLookup<'a>),
}

/// Reads one table at a time. It must be replaced if one of its futures is dropped.
#[derive(Debug)]
pub struct TableReader {
    source: Source,
    publications: Vec<String>,
    sql: Sql,
    charset: Option<Charset>,
    /// The connection for rows. It is closed to abandon a chunk that is too large.
    wire: Option<Wire>,
    scope: Scope,
    plan: Option<ScanPlan>,
    /// The plans of [`Self::look_up_values`], which alternates between tables.
    value_plans: HashMap<TableOid, ScanPlan>,
    /// The range and cursor after the chunks returned so far. Its `reread` is not used.
    scan: Option<Scan>,
    rows_per_chunk: usize,
}

impl TableReader {
    /// Connects. Tables are read as far as `publications` publish them.
    ///
    /// # Errors
    /// See [`Source::connect`].
    pub async fn open(source: &Source, publications: &[&str]) -> Result<Self, Fault> {
        let sql = source.connect().await?;
        Ok(Self {
            source: source.only_at(sql.host()),
            publications: publications.iter().map(|name| (*name).to_owned()).collect(),
            charset: catalog::charset(&sql).await?,
            sql,
            wire: None,
            scope: Scope::default(),
            plan: None,
            value_plans: HashMap::new(),
            scan: None,
            rows_per_chunk: FIRST_ROWS,
        })
    }

    /// A connection to the same server.
    #[must_use]
    pub fn sql(&self) -> &Sql {
        &self.sql
    }

    /// The same connection, for queries that need a transaction.
    pub fn sql_mut(&mut self) -> &mut Sql {
        &mut self.sql
    }

    /// The encoding of the rows' text; `None` for UTF-8.
    #[must_use]
    pub fn charset(&self) -> Option<&Charset> {
        self.charset.as_ref()
    }

    /// Sets the order of the next scan, and the rule that says which columns it needs.
    pub fn configure(&mut self, order: ScanOrder, rule: Option<&TableRule>) {
        self.scope.order = order;
        self.scope.rule = rule.cloned();
    }

    /// Selects the table to read, from its beginning or from where `resume` ended.
    pub fn start(&mut self, table: TableOid, resume: Option<&Scan>) {
        self.scope.table = table;
        self.plan = None;
        self.rows_per_chunk = FIRST_ROWS;
        self.scope.from_relation = resume.map_or(TableOid::INVALID, |scan| scan.range.relation);
        self.scan = resume.cloned();
    }

    /// Whether the chunks returned so far cover the whole table.
    #[must_use]
    pub fn is_scanned(&self) -> bool {
        self.scan.as_ref().is_some_and(|scan| scan.scanned)
    }

    /// Reads the next rows of the table. Returns `None` if the table has been dropped.
    ///
    /// # Errors
    /// `SourceDenied` if the role may not read all rows; `SourceBusy` if the table is locked;
    /// `SourceUnreachable` if the connection fails.
    pub async fn next(&mut self, limits: ChunkLimits) -> Result<Option<Chunk>, Fault> {
        self.read(&[], limits).await
    }

    /// Like [`Self::next`], but reads the rows that have some of these `keys`, if there are any.
    ///
    /// # Errors
    /// See [`Self::next`].
    pub async fn read(
        &mut self,
        keys: &[RowKey],
        limits: ChunkLimits,
    ) -> Result<Option<Chunk>, Fault> {
        Ok(self.request(Request::Scan(keys), limits).await?.map(|result| result.chunk))
    }

    /// Reads the rows that have the first of some keys, in [`ScanOrder::Lookup`]. Returns `None` if the
    /// table has been dropped.
    ///
    /// # Errors
    /// See [`Self::next`]. `SourceState` if a value is not valid for its column.
    pub async fn look_up(
        &mut self,
        lookup: Lookup<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        let count =
            lookup.keys.len().min(self.rows_per_chunk.min(limits.rows).clamp(1, MAX_LOOKUP_KEYS));
        let lookup = Lookup { keys: &lookup.keys[..count], ..lookup };
        let result = self.request(Request::Lookup(lookup), limits).await?;
        self.rows_per_chunk = match &result {
            Some(LookupResult { consumed: 1.., chunk, .. }) => {
                (count * GROWTH_FACTOR).min(limits.bytes / chunk.rows.size().div_ceil(count).max(1))
            }
            _ => count / GROWTH_FACTOR,
        };
        Ok(result)
    }

    /// Reads rows by their replica identity, up to about twice `bytes`. This ends any scan. Returns `None`
    /// if the table has been dropped.
    ///
    /// # Errors
    /// See [`Self::next`]. `SourceState` if the table has another replica identity.
    pub async fn look_up_values(
        &mut self,
        lookup: ValueLookup<'_>,
        rule: Option<&TableRule>,
        bytes: usize,
    ) -> Result<Option<Chunk>, Fault> {
        self.configure(ScanOrder::Key, rule);
        self.start(lookup.table, None);
        self.plan = self.value_plans.remove(&lookup.table);
        let keys = &lookup.keys[..lookup.keys.len().min(MAX_LOOKUP_KEYS)];
        let request = Request::Values(ValueLookup { keys, ..lookup });
        let result = self.request(request, ChunkLimits { rows: keys.len(), bytes }).await?;
        self.value_plans.extend(self.plan.take().map(|plan| (lookup.table, plan)));
        Ok(result.map(|result| result.chunk))
    }

    async fn request(
        &mut self,
        request: Request<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        let mut tries = 0;
        loop {
            let (mut wire, raw_text) = self.wire().await?;
            let plan = match self.plan.take() {
                Some(plan) => Some(plan),
                None => {
                    ScanPlan::read(&mut self.sql, &self.scope, &self.publications, raw_text).await?
                }
            };
            let Some(plan) = plan else { return Ok(None) };
            let read = async {
                let (chunk, is_cut) = match request {
                    Request::Scan(keys) => {
                        self.read_planned(&mut wire, &plan, keys, limits).await?
                    }
                    Request::Values(lookup) => {
                        values::look_up(&mut wire, &plan, lookup, limits.bytes).await?
                    }
                    Request::Lookup(lookup) => {
                        let charset = self.charset.as_ref();
                        return look_up(&mut wire, &plan, lookup, (charset, limits.bytes)).await;
                    }
                };
                Ok((LookupResult { chunk, consumed: 0, doubtful: 0 }, is_cut))
            };
            let timed_out = || format!("reading rows took longer than {CHUNK_TIMEOUT:?}");
            let failure = match timeout(CHUNK_TIMEOUT, Box::pin(read)).await {
                Ok(Ok((chunk, is_cut))) => {
                    self.wire = (!is_cut).then_some(wire);
                    self.plan = Some(plan).filter(|plan| plan.relation >= self.scope.from_relation);
                    return Ok(Some(chunk));
                }
                Ok(Err(failure)) => failure,
                Err(_) => connection_error(&wire.host, timed_out()).into(),
            };
            // Closing the connection ends the transaction. A renamed or dropped table fails with a
            // server error, so that too calls for a fresh definition.
            let session = wire.session.clone();
            drop(wire);
            tries += 1;
            if let (Request::Lookup(_), Failure::Server(error)) = (request, &failure)
                && error.code.starts_with(DATA_EXCEPTION)
            {
                let message = "its topic has extra keys that the key's columns no longer accept";
                let fault = Fault::new(
                    FaultKind::SourceState,
                    format!("table {}", plan.shape.facts.name),
                    message,
                );
                return Err(fault.remedy("delete those rows in the consumers"));
            }
            let may_be_outdated = match &failure {
                Failure::Outdated => true,
                // The cursor has an enum label that was renamed, so the scan starts over.
                Failure::Server(error) if error.code == INVALID_TEXT => self.scan.take().is_some(),
                Failure::Server(error) => UNDEFINED_OBJECT.contains(&error.code.as_str()),
                Failure::Other(_) => false,
            };
            if !may_be_outdated || tries == MAX_TRIES {
                return Err(self.explain(failure, &plan, &session).await);
            }
        }
    }

    /// Returns the connection for rows, and whether its text is in the server's encoding.
    async fn wire(&mut self) -> Result<(Wire, bool), Fault> {
        let wire = match self.wire.take() {
            Some(wire) => wire,
            None => {
                let mut wire = self.source.open_wire().await?;
                let host = wire.host.clone();
                let send_timeout =
                    (self.sql.version_num() >= 120_000).then_some(SEND_TIMEOUT_SETTING);
                let settings = [Some(SETTINGS), send_timeout].into_iter().flatten();
                wire.command(&host, &settings.collect::<Vec<_>>().join("; ")).await?;
                if let Some(charset) = &self.charset {
                    wire.disable_conversion(Some(charset.clone())).await?;
                }
                wire
            }
        };
        let raw_text = wire.raw_text;
        Ok((wire, raw_text))
    }

    /// Runs the transaction that follows the chunks returned so far, and advances the cursor.
    async fn read_planned(
        &mut self,
        wire: &mut Wire,
        plan: &ScanPlan,
        keys: &[RowKey],
        limits: ChunkLimits,
    ) -> Result<(Chunk, bool), Failure> {
        let by_key = KeyRange { key: &plan.key, source: &plan.source, raw_text: wire.raw_text };
        let mut resumed = self.scan.clone().filter(|scan| plan.continues(&scan.range));
        let mut checked_pages = resumed.as_ref().map_or(0, |scan| scan.checked_pages);
        // Only an index that has passed the check can give the range, so each step starts a new one.
        let needs_check = checked_pages != Scan::CHECKED
            && resumed.as_ref().is_none_or(|scan| scan.cursor.is_none());
        let unchecked = if needs_check { plan.checked_index.as_ref() } else { None };
        if let Some(index) = unchecked {
            checked_pages = check_pages(wire, plan, index, checked_pages, &self.sql).await?;
            resumed = None;
        }
        let limit = self.rows_per_chunk.min(limits.rows).max(1);

        let (mut scan, kind, response, is_exhausted);
        match resumed {
            None => {
                let query = if plan.key.is_empty() {
                    page_range::upper(plan.relation)
                } else {
                    by_key.upper()
                };
                let mut bounds = run(wire, plan, Query::plain(&query, limits.bytes)).await?;
                let columns: Vec<_> = (0..plan.key.len().max(1)).collect();
                let upper = bounds.last_key(&columns);
                bounds.rows = ChunkRows::default();

                is_exhausted =
                    upper.is_none() && (unchecked.is_none() || checked_pages == Scan::CHECKED);
                scan = Scan { range: plan.range(upper), checked_pages, ..Scan::default() };
                kind = ChunkKind::Bounds;
                response = bounds;
            }
            Some(valid) if !keys.is_empty() => {
                scan = valid;
                let keys = &keys[..keys.len().min(limit).min(FIRST_ROWS)];
                let unread = if scan.scanned { None } else { scan.range.upper.as_ref() };
                let unread = unread.map(|upper| (scan.cursor.as_ref(), upper));
                let filter = plan.row_filter.as_deref().unwrap_or("true");
                let query =
                    format!("{} AND ({filter})", by_key.reread(&plan.columns, keys, unread));
                response = run(wire, plan, Query::plain(&query, limits.bytes)).await?;
                // After a cut, the absence of a key means nothing.
                let requested = if response.is_cut { Vec::new() } else { keys.to_vec() };
                kind = ChunkKind::Reread(requested);
                is_exhausted = scan.scanned;
            }
            Some(valid) => {
                scan = valid;
                (response, is_exhausted) =
                    self.scan_rows(wire, plan, &mut scan, (limit, limits.bytes)).await?;
                kind = ChunkKind::Rows(scan.cursor.clone());
            }
        }
        match plan.next_relation {
            Some(next) if is_exhausted => self.scope.from_relation = next,
            _ => scan.scanned = is_exhausted,
        }
        let Response { visibility, fence, read_at_us, rows, is_cut, .. } = response;
        let shape = Arc::clone(&plan.shape);
        let range = scan.range.clone();
        let scanned = scan.scanned;
        self.scan = Some(scan);
        let chunk = Chunk {
            shape,
            visibility,
            fence,
            read_at_us,
            range,
            kind,
            rows,
            scanned,
            checked_pages,
        };
        Ok((chunk, is_cut))
    }

    /// Reads the rows after the cursor and advances it. Also returns whether the range has ended.
    async fn scan_rows(
        &mut self,
        wire: &mut Wire,
        plan: &ScanPlan,
        scan: &mut Scan,
        (limit, bytes): (usize, usize),
    ) -> Result<(Response, bool), Failure> {
        let invalid = || unreadable(&wire.host, "row location");
        let range = (scan.cursor.as_ref(), scan.range.upper.as_ref().ok_or_else(invalid)?);
        let pages = plan.key.is_empty().then(|| PageRange::new(range, limit).ok_or_else(invalid));
        let pages = pages.transpose()?;
        // The filter is a column rather than a condition, so that a query examines only `limit` rows.
        let columns = match &plan.row_filter {
            Some(filter) => format!("{}, ({filter}) IS TRUE", plan.columns),
            None => plan.columns.clone(),
        };
        let text = &match pages {
            Some(pages) => pages.rows(&columns, &plan.source, limit, self.sql.version_num()),
            None => KeyRange { key: &plan.key, source: &plan.source, raw_text: wire.raw_text }
                .rows(&columns, range, limit),
        };
        let has_filter = plan.row_filter.is_some();
        let has_location = pages.is_some();
        let started = tokio::time::Instant::now();
        let response = run(wire, plan, Query { text, has_filter, has_location, bytes }).await?;
        let examined = response.rows.examined();
        let is_complete = examined < limit && !response.is_cut;
        if examined > 0 {
            scan.cursor = response.last_key(&plan.key_indexes);
            let most =
                if started.elapsed() > SLOW_CHUNK { limit / 2 } else { limit * GROWTH_FACTOR };
            self.rows_per_chunk = most.min(bytes / response.bytes.div_ceil(examined));
        }
        if is_complete && let Some(pages) = pages {
            scan.cursor = Some(pages.end());
        }
        Ok((response, is_complete && pages.is_none_or(|pages| pages.is_last)))
    }

    async fn explain(&self, failure: Failure, plan: &ScanPlan, session: &SessionName) -> Fault {
        let facts = &plan.shape.facts;
        let object = format!("table {}", facts.name);
        let error = match failure {
            Failure::Other(fault) => return fault,
            Failure::Outdated => {
                let message = "its definition keeps changing while it is read";
                return Fault::new(FaultKind::SourceBusy, object, message)
                    .remedy("wait for the schema changes to end");
            }
            Failure::Server(error) => error,
        };
        if error.code == LOCK_NOT_AVAILABLE
            && let Ok(mut locks) = lock_faults(&self.sql, &[(facts.oid, &facts.name)]).await
            && let Some((_, fault)) = locks.pop()
        {
            return fault;
        }
        let fault = error.fault(&object, session);
        let role = &session.role;
        // Without `ctid`, an index must be checked in a single statement.
        let needs_ctid = error.code == QUERY_CANCELED && !facts.may_read("ctid");
        if !(error.code == INSUFFICIENT_PRIVILEGE || needs_ctid) || !facts.reachable {
            return fault;
        }
        let grant =
            select_grant(facts, |column| self.scope.needs_column(column), &identifier(role));
        match grant {
            Some(grant) => fault.remedy(Remedy::run("grant the privilege", grant)),
            None => fault.remedy(read_remedy(facts, role)),
        }
    }
}
