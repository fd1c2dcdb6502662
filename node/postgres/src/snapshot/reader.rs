//! Reads the chunks of a table one after another, adapting their size and following its definition.

mod ranges;
mod small;

use std::collections::HashMap;
use std::time::Duration;

use tidewire_cdc::decode::Charset;
use tidewire_cdc::precheck::assess::{read_remedy, select_grant};
use tidewire_cdc::snapshot::backfill::{KeyLookup, LookupResult};
use tidewire_cdc::snapshot::{Chunk, ChunkKind, ChunkLimits, ChunkRows, PageOrder};
use tidewire_cdc::tables::table_rules::TableRule;
use tidewire_cdc::values::identifier::identifier;
use tidewire_shared::{Fault, FaultKind, Remedy, RowKey, TableOid, TableScan};
use tokio::time::timeout;

pub use self::small::SmallTables;
use super::activity::lock_faults;
use super::connections::ReaderConnections;
use super::definition::PublishedDefinition;
use super::index_check::check_pages;
use super::lookup::look_up;
use super::plan::{ReadScope, ScanOrder, ScanPlan};
use super::transaction::{ChunkFailure, RowQuery, run};
use super::values::{self, ValueLookup};
use super::{page_order, page_range};
use crate::fault::connection_error;
use crate::session::SessionName;
use crate::wire::WireConnection;
use crate::{SourceConnector, Sql, catalog};

/// The client's time limit for one chunk. It is longer than the session's `statement_timeout`.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(35);
/// The number of rows in a table's first chunk, before their size is known.
const FIRST_ROWS: usize = 256;
/// The assumed rows per page before any were counted. It is low enough for the first chunk in page
/// order to be full.
const FIRST_ROWS_PER_PAGE: usize = 4;
/// By how much the number of rows may grow from one chunk to the next.
const GROWTH_FACTOR: usize = 4;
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
    /// The next rows of the scan or, if keys are given, the rows that have these keys.
    Scan(&'a [RowKey]),
    Lookup(KeyLookup<'a>),
    Values(ValueLookup<'a>),
}

/// Reads one table at a time. It must be replaced if one of its futures is dropped.
#[derive(Debug)]
pub struct TableReader {
    publications: Vec<String>,
    sql: Sql,
    connections: ReaderConnections,
    scope: ReadScope,
    /// The conditions under which the scan may use page order. They are cleared once the scan has
    /// chosen its order.
    page_order: Option<PageOrder>,
    /// The definitions that [`Self::find_small`] has read for larger tables. Each is used once.
    definitions: HashMap<TableOid, PublishedDefinition>,
    plan: Option<ScanPlan>,
    /// The plans of [`Self::look_up_values`], which alternates between tables.
    value_plans: HashMap<TableOid, ScanPlan>,
    /// The range and cursor after the chunks returned so far. Its `reread` is not used.
    scan: Option<TableScan>,
    rows_per_chunk: usize,
    /// The rows per page in the last chunk that was read in page order.
    rows_per_page: usize,
    /// The keys that end the next ranges after the cursor.
    split_keys: Vec<RowKey>,
}

impl TableReader {
    /// Connects to the source. The reader returns only the rows and columns that `publications`
    /// publish.
    ///
    /// # Errors
    /// See [`SourceConnector::connect`].
    pub async fn open(source: &SourceConnector, publications: &[&str]) -> Result<Self, Fault> {
        let sql = source.connect().await?;
        Ok(Self {
            connections: ReaderConnections::new(
                source.only_at(sql.host()),
                catalog::charset(&sql).await?,
            ),
            publications: publications.iter().map(|name| (*name).to_owned()).collect(),
            sql,
            page_order: None,
            definitions: HashMap::new(),
            scope: ReadScope { row_limit: source.row_limit, ..ReadScope::default() },
            plan: None,
            value_plans: HashMap::new(),
            scan: None,
            rows_per_chunk: FIRST_ROWS,
            rows_per_page: FIRST_ROWS_PER_PAGE,
            split_keys: Vec::new(),
        })
    }

    /// A connection to the same server.
    #[must_use]
    pub fn sql(&self) -> &Sql {
        &self.sql
    }

    /// The connection of [`Self::sql`], for queries that need a transaction.
    pub fn sql_mut(&mut self) -> &mut Sql {
        &mut self.sql
    }

    /// The encoding of the rows' text; `None` for UTF-8.
    #[must_use]
    pub fn charset(&self) -> Option<&Charset> {
        self.connections.charset.as_ref()
    }

    /// Sets the order of the next scan, and the rule that says which columns it needs.
    pub fn configure(&mut self, order: ScanOrder, rule: Option<&TableRule>) {
        self.scope.order = order;
        self.scope.rule = rule.cloned();
        self.page_order = None;
    }

    /// Lets the next scan use page order instead of [`ScanOrder::Key`], under these conditions.
    pub fn allow_page_order(&mut self, conditions: PageOrder) {
        self.page_order = Some(conditions);
    }

    /// Whether the scan has chosen page order, or was configured for it.
    #[must_use]
    pub fn uses_page_order(&self) -> bool {
        self.scope.order == ScanOrder::Heap
    }

    /// Sets the number of connections that may read rows at the same time, and closes any idle
    /// connections above that number.
    pub fn set_parallelism(&mut self, connections: usize) {
        self.connections.set_limit(connections);
    }

    /// Returns and clears the connection error that made the reader fall back to a single
    /// connection.
    pub fn take_refusal(&mut self) -> Option<Fault> {
        self.connections.refusal.take()
    }

    /// Selects the table to read, from its beginning or from where `resume` ended.
    pub fn start(&mut self, table: TableOid, resume: Option<&TableScan>) {
        self.scope.table = table;
        self.plan = None;
        self.rows_per_chunk = FIRST_ROWS;
        self.rows_per_page = FIRST_ROWS_PER_PAGE;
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
        Ok(self.request(Request::Scan(&[]), limits).await?.map(|result| result.chunk))
    }

    /// Like [`Self::next`], but reads up to one chunk on each connection. If `keys` is not empty,
    /// reads the rows for some of those keys instead. Returns no chunk if the table has been
    /// dropped.
    ///
    /// # Errors
    /// See [`Self::next`].
    pub async fn read(
        &mut self,
        keys: &[RowKey],
        limits: ChunkLimits,
    ) -> Result<Vec<Chunk>, Fault> {
        let mut chunks = Vec::new();
        if keys.is_empty() && self.connections.limit > 1 {
            chunks = Box::pin(self.read_ranges(limits)).await?;
        }
        if chunks.is_empty() {
            chunks.extend(
                self.request(Request::Scan(keys), limits).await?.map(|result| result.chunk),
            );
        }
        Ok(chunks)
    }

    /// Reads the rows for as many leading keys of `lookup` as fit into a chunk, in
    /// [`ScanOrder::Lookup`]. Returns `None` if the table has been dropped.
    ///
    /// # Errors
    /// See [`Self::next`]. `SourceState` if a value is not valid for its column.
    pub async fn look_up(
        &mut self,
        lookup: KeyLookup<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        let count =
            lookup.keys.len().min(self.rows_per_chunk.min(limits.rows).clamp(1, MAX_LOOKUP_KEYS));
        let lookup = KeyLookup { keys: &lookup.keys[..count], ..lookup };
        let result = self.request(Request::Lookup(lookup), limits).await?;
        // Grow the next lookup as far as rows of this size fit into a chunk. Shrink it if the rows
        // were too large, so that no key was consumed.
        self.rows_per_chunk = match &result {
            Some(LookupResult { consumed: 1.., chunk, .. }) => {
                (count * GROWTH_FACTOR).min(limits.bytes / chunk.rows.size().div_ceil(count).max(1))
            }
            _ => count / GROWTH_FACTOR,
        };
        Ok(result)
    }

    /// Reads rows by their replica identity, up to about twice `bytes`. This ends any scan. Returns
    /// `None` if the table has been dropped.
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

    /// Runs a request on one connection, and repeats it with a fresh plan if DDL may have outdated
    /// the plan. Returns `None` if the table has been dropped. Only the result of a
    /// [`Request::Lookup`] has counts.
    async fn request(
        &mut self,
        request: Request<'_>,
        limits: ChunkLimits,
    ) -> Result<Option<LookupResult>, Fault> {
        self.split_keys.clear();
        let mut tries = 0;
        loop {
            let mut wire = self.connections.take().await?;
            let Some(plan) = Box::pin(self.take_plan(wire.raw_text)).await? else {
                return Ok(None);
            };

            let read = async {
                let (chunk, is_cut) = match request {
                    Request::Scan(keys) => {
                        self.read_planned(&mut wire, &plan, keys, limits).await?
                    }
                    Request::Values(lookup) => {
                        values::look_up(&mut wire, &plan, lookup, limits.bytes).await?
                    }
                    Request::Lookup(lookup) => {
                        let charset = self.connections.charset.as_ref();
                        return look_up(&mut wire, &plan, lookup, charset, limits.bytes).await;
                    }
                };
                Ok((LookupResult { chunk, consumed: 0, doubtful: 0 }, is_cut))
            };

            let failure = match timeout(CHUNK_TIMEOUT, Box::pin(read)).await {
                Ok(Ok((chunk, is_cut))) => {
                    if !is_cut {
                        self.connections.put(wire);
                    }
                    self.keep(plan);
                    return Ok(Some(chunk));
                }
                Ok(Err(ChunkFailure::WrongOrder)) => {
                    self.connections.put(wire);
                    self.scope.order = ScanOrder::Heap;
                    continue;
                }
                Ok(Err(failure)) => failure,
                Err(_) => {
                    let message = format!("reading rows took longer than {CHUNK_TIMEOUT:?}");
                    connection_error(&wire.host, message).into()
                }
            };

            // Closing the connection ends the transaction. A query on a renamed or dropped table
            // fails with a server error, so such errors also cause a retry with a fresh definition.
            let session = wire.session.clone();
            drop(wire);
            tries += 1;

            if let (Request::Lookup(_), ChunkFailure::Server(error)) = (request, &failure)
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
                ChunkFailure::Outdated | ChunkFailure::WrongOrder => true,
                // The cursor has an enum label that was renamed, so the scan starts over.
                ChunkFailure::Server(error) if error.code == INVALID_TEXT => {
                    self.scan.take().is_some()
                }
                ChunkFailure::Server(error) => UNDEFINED_OBJECT.contains(&error.code.as_str()),
                ChunkFailure::Other(_) => false,
            };
            if !may_be_outdated || tries == MAX_TRIES {
                return Err(self.explain(failure, &plan, &session).await);
            }
        }
    }

    /// Reads the next chunk with `plan`, and advances the cursor. Also returns whether the
    /// connection has unread rows.
    async fn read_planned(
        &mut self,
        wire: &mut WireConnection,
        plan: &ScanPlan,
        keys: &[RowKey],
        limits: ChunkLimits,
    ) -> Result<(Chunk, bool), ChunkFailure> {
        if let Some(conditions) = self.page_order {
            let is_better =
                page_order::is_better(wire, &self.sql, plan, conditions, self.scan.as_ref())
                    .await?;
            self.page_order = None;
            if is_better {
                return Err(ChunkFailure::WrongOrder);
            }
        }

        let by_key = plan.by_key(wire.raw_text);
        let mut resumed = self.scan.clone().filter(|scan| plan.continues(&scan.range));
        let mut checked_pages = resumed.as_ref().map_or(0, |scan| scan.checked_pages);
        // The scan's range can be read only from an index that has passed the check, so each step
        // of the check starts a new range.
        let needs_check = checked_pages != TableScan::CHECKED
            && resumed.as_ref().is_none_or(|scan| scan.cursor.is_none());
        let unchecked = if needs_check { plan.checked_index.as_ref() } else { None };
        if let Some(index) = unchecked {
            checked_pages = check_pages(wire, plan, index, checked_pages, &self.sql).await?;
            resumed = None;
        }
        let limit = self.rows_per_chunk.min(limits.rows).max(1);

        let (scan, kind, response, is_exhausted);
        match resumed {
            // A new range begins with a chunk without rows, which has the key at which it ends.
            None => {
                let query = if plan.key.is_empty() {
                    page_range::upper(plan.relation)
                } else {
                    by_key.upper()
                };
                let mut bounds = run(wire, plan, RowQuery::plain(&query, limits.bytes)).await?;
                let columns: Vec<_> = (0..plan.key.len().max(1)).collect();
                let upper = bounds.last_key(&columns);
                bounds.rows = ChunkRows::default();

                // Without a largest key the relation is empty, unless an index that has yet to pass
                // its check hides the rows.
                is_exhausted =
                    upper.is_none() && (unchecked.is_none() || checked_pages == TableScan::CHECKED);
                scan =
                    TableScan { range: plan.range(upper), checked_pages, ..TableScan::default() };
                kind = ChunkKind::Bounds;
                response = bounds;
            }
            // Read the given keys again, except those that the scan has yet to reach.
            Some(progress) if !keys.is_empty() => {
                scan = progress;
                let keys = &keys[..keys.len().min(limit).min(FIRST_ROWS)];
                let unread = if scan.scanned { None } else { scan.range.upper.as_ref() };
                let unread = unread.map(|upper| (scan.cursor.as_ref(), upper));
                let filter = plan.row_filter.as_deref().unwrap_or("true");
                let query =
                    format!("{} AND ({filter})", by_key.reread(&plan.columns, keys, unread));
                response = run(wire, plan, RowQuery::plain(&query, limits.bytes)).await?;
                // If the response was cut off, a missing key may merely be unread.
                let requested = if response.is_cut { Vec::new() } else { keys.to_vec() };
                kind = ChunkKind::Reread(requested);
                is_exhausted = scan.scanned;
            }
            Some(progress) => return self.read_next_rows(wire, plan, progress, limits).await,
        }
        let is_cut = response.is_cut;
        let scan = self.advance(plan, scan, is_exhausted);
        Ok((response.into_chunk(&plan.shape, kind, scan), is_cut))
    }

    /// Stores the progress after a chunk. `is_exhausted` is whether the plan's relation has no more
    /// rows.
    fn advance(&mut self, plan: &ScanPlan, mut scan: TableScan, is_exhausted: bool) -> &TableScan {
        match plan.next_relation {
            Some(next) if is_exhausted => self.scope.from_relation = next,
            _ => scan.scanned = is_exhausted,
        }
        self.scan.insert(scan)
    }

    /// Keeps a plan for the next chunk, unless that chunk is in another partition.
    fn keep(&mut self, plan: ScanPlan) {
        if !plan.key.is_empty() || plan.relation >= self.scope.from_relation {
            self.plan = Some(plan);
        }
    }

    /// Takes the kept plan, or makes a new plan. Returns `None` if the table has been dropped.
    async fn take_plan(&mut self, raw_text: bool) -> Result<Option<ScanPlan>, Fault> {
        if let Some(plan) = self.plan.take() {
            return Ok(Some(plan));
        }
        match self.definitions.remove(&self.scope.table) {
            // Planning can fail after DDL since `find_small` read the definition. The definition is
            // then read again.
            Some(known)
                if let Ok(plan) = ScanPlan::new(&self.sql, &known, &self.scope, raw_text).await =>
            {
                Ok(Some(plan))
            }
            _ => ScanPlan::read(&mut self.sql, &self.scope, &self.publications, raw_text).await,
        }
    }

    /// Converts a failure to an error that names the lock holder or the missing privilege, if that
    /// is the cause.
    async fn explain(
        &self,
        failure: ChunkFailure,
        plan: &ScanPlan,
        session: &SessionName,
    ) -> Fault {
        let facts = &plan.shape.facts;
        let object = format!("table {}", facts.name);
        let error = match failure {
            ChunkFailure::Other(fault) => return fault,
            ChunkFailure::Outdated | ChunkFailure::WrongOrder => {
                let message = "its definition keeps changing while it is read";
                return Fault::new(FaultKind::SourceBusy, object, message)
                    .remedy("wait for the schema changes to end");
            }
            ChunkFailure::Server(error) => error,
        };

        if error.code == LOCK_NOT_AVAILABLE
            && let Ok(mut locks) = lock_faults(&self.sql, &[(facts.oid, &facts.name)]).await
            && let Some((_, fault)) = locks.pop()
        {
            return fault;
        }

        if error.exceeds_allocation_limit() {
            let message = "has a row that PostgreSQL cannot send, because its text exceeds 1 GiB";
            let remedy = Remedy::from("delete the row, or shorten its largest values")
                .or("remove or exclude the table in objects");
            return Fault::new(FaultKind::SourceState, object, message).remedy(remedy);
        }

        let fault = error.fault(&object, session);
        let role = &session.role;
        // A timeout can also be due to a missing privilege: if the role may not read `ctid`, the
        // whole index must be checked in a single statement.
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
