//! Writes heartbeats so that the replication stream advances while the database is idle.
//!
//! Heartbeats do not release WAL by themselves. On PostgreSQL 12.22 and 18.0, with 8 MB of WAL
//! written in another database:
//!
//! * A caught-up walsender sends a keepalive before it sleeps. Acknowledging that position advances
//!   `confirmed_flush` to the end of WAL within two seconds, with or without heartbeats.
//! * A client that acknowledges only commits lags while its tables are idle. Heartbeats help it
//!   only before version 15, which no longer sends empty transactions.
//! * `restart_lsn`, which retains WAL, advances once the next running-transactions record is
//!   acknowledged. The background writer logs one after 15 to 25 s, but only if other WAL was
//!   written.
//!
//! Heartbeats cause an idle server to write WAL and send keepalives at a known interval, which
//! shows that the stream is alive. Their commits also move the flush position to a record boundary.
//! An open transaction flushes whole pages, ending at a position that no stream can reach, so the
//! task would otherwise appear to lag until the next commit.
//!
//! A logical message is flushed at once and needs no database objects, but every reader of the
//! database receives it, and Debezium stalls if it has no topic for such messages. An empty
//! transaction is not passed to any output plugin, and its commit is flushed within three times
//! `wal_writer_delay`.
//!
//! The Alibaba Cloud DTS table (`dts_postgres_heartbeat`, one row per slot) is for monitoring delay
//! from the source and for roles that cannot emit messages. Its changes are published and
//! acknowledged but never delivered to Kafka.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tidewire_cdc::precheck::MANAGED_SLOT_PREFIX;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::parameter::Parameter;
use crate::replication::Feedback;
use crate::row::RowAccess;
use crate::{SourceConnector, Sql, quote};

/// How heartbeats are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeartbeatMethod {
    /// Calls `pg_logical_emit_message` while the stream is idle.
    Message,
    /// Like `Message`, but commits an empty transaction while another tool may read the database.
    Auto {
        /// The name of the task's slot.
        slot: String,
    },
    /// Updates the slot's row in a heartbeat table at every interval.
    Table {
        /// The table.
        table: TableName,
        /// The slot name, which is the row's key.
        slot: String,
    },
}

/// Writes one heartbeat message and returns its LSN.
///
/// # Errors
/// `SourceDenied` when the role may not call `pg_logical_emit_message`; `SourceUnreachable` when
/// the connection breaks.
pub async fn emit_message(sql: &Sql) -> Result<Lsn, Fault> {
    let row =
        sql.one("SELECT pg_logical_emit_message(true, 'tidewire', 'heartbeat')::text", &[]).await?;
    row.lsn(0)
}

/// Commits a transaction that has an ID but no changes.
pub(crate) async fn commit_nothing(sql: &Sql) -> Result<(), Fault> {
    sql.run(sql.host(), "SELECT txid_current()").await
}

/// Whether another tool has a logical slot in this database, or a standby may have logical slots.
/// Such a standby reports a `catalog_xmin` to its physical slot.
async fn has_other_readers(sql: &Sql, own_slot: &str) -> Result<bool, Fault> {
    let query = "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE CASE slot_type \
         WHEN 'physical' THEN catalog_xmin IS NOT NULL \
         ELSE database = current_database() AND slot_name <> $1::text::name \
           AND NOT starts_with(slot_name::text, $2) END)";
    sql.one(query, &[&own_slot, &MANAGED_SLOT_PREFIX]).await?.value(0)
}

/// Creates the heartbeat table and its schema if they do not exist.
///
/// The columns match Alibaba Cloud DTS, including the misspelling `revice`.
///
/// # Errors
/// `SourceDenied` if the role cannot create the table.
pub async fn ensure_table(sql: &Sql, table: &TableName) -> Result<(), Fault> {
    let object = object(table);
    let quoted = quote::table(table)?;
    let schema = quote::identifier(&table.schema)?;

    let query = "SELECT to_regclass($1) IS NOT NULL, to_regnamespace($2) IS NOT NULL";
    let rows = sql.query_for(&object, query, &[&quoted, &schema]).await?;
    let has_table = rows.first().map_or(Ok(false), |row| row.value::<bool>(0))?;
    if has_table {
        return Ok(());
    }
    let has_schema = rows.first().map_or(Ok(false), |row| row.value::<bool>(1))?;

    // CREATE SCHEMA IF NOT EXISTS requires CREATE on the database even if the schema exists.
    let schema =
        if has_schema { String::new() } else { format!("CREATE SCHEMA IF NOT EXISTS {schema};") };
    // The statements run in one implicit transaction. The lock keeps two tasks from creating the
    // table at the same time.
    let statement = format!(
        "SELECT pg_advisory_xact_lock(hashtext('tidewire heartbeat table')); {schema} \
         CREATE TABLE IF NOT EXISTS {quoted} (slot_name varchar(64) NOT NULL PRIMARY KEY, \
         revice_time bigint, revice_lsn varchar(64), flushed_lsn varchar(64), \
         update_time timestamptz, dts_service_time bigint)"
    );
    sql.run(&object, &statement).await.map_err(|fault| match fault.kind {
        FaultKind::SourceDenied => fault.remedy(
            Remedy::from("give the role CREATE on the database")
                .or("create the table as shown in docs/guides/postgresql.md")
                .or("set source.heartbeat.mode to message"),
        ),
        _ => fault,
    })
}

/// Deletes the slot's row from the heartbeat table, if the table exists.
///
/// # Errors
/// `SourceDenied` if the role cannot delete from the table.
pub async fn delete_row(sql: &Sql, table: &TableName, slot: &str) -> Result<(), Fault> {
    let object = object(table);
    let quoted = quote::table(table)?;
    let exists = sql.query_for(&object, "SELECT to_regclass($1) IS NOT NULL", &[&quoted]).await?;
    if !exists.first().map_or(Ok(false), |row| row.value(0))? {
        return Ok(());
    }
    let statement = format!("DELETE FROM {quoted} WHERE slot_name = $1");
    sql.query_for(&object, &statement, &[&slot]).await.map(|_| ())
}

fn object(table: &TableName) -> String {
    format!("heartbeat table {table}")
}

/// Writes the heartbeats of one stream, and reconnects as needed.
#[derive(Debug)]
pub struct SourceHeartbeats {
    source: SourceConnector,
    sql: Option<Sql>,
    method: HeartbeatMethod,
    /// The idle time before a message is written, or the time between row updates.
    interval: Duration,
    /// When the row is next updated.
    row_due: Instant,
    /// The highest LSN received from the server.
    stream_lsn: watch::Receiver<Lsn>,
    /// That LSN at the last heartbeat, and when its value was first observed.
    received: (Lsn, SystemTime),
    feedback: Feedback,
    /// Requests an immediate heartbeat. Ignored while heartbeats are failing.
    pub requested: Arc<Notify>,
    /// Whether the last heartbeat has failed.
    pub is_failing: bool,
}

impl SourceHeartbeats {
    /// Creates a writer that has not connected yet.
    #[must_use]
    pub fn new(
        source: SourceConnector,
        method: HeartbeatMethod,
        interval: Duration,
        stream_lsn: watch::Receiver<Lsn>,
        feedback: Feedback,
    ) -> Self {
        Self {
            source,
            sql: None,
            method,
            interval,
            row_due: Instant::now(),
            stream_lsn,
            received: (Lsn::ZERO, SystemTime::now()),
            feedback,
            requested: Arc::default(),
            is_failing: false,
        }
    }

    /// Waits until a heartbeat is due. A row is due at every interval, and a message once the
    /// stream has not advanced for an interval.
    pub async fn wait(&mut self) {
        if matches!(self.method, HeartbeatMethod::Table { .. }) {
            tokio::select! {
                () = sleep_until(self.row_due) => self.row_due = Instant::now() + self.interval,
                () = self.requested.notified(), if !self.is_failing => {}
            }
            return;
        }
        loop {
            tokio::select! {
                // After a failure, a busy stream does not put off the attempt that ends the
                // failure.
                Ok(()) = self.stream_lsn.changed(), if !self.is_failing => {}
                () = sleep(self.interval) => return,
                () = self.requested.notified(), if !self.is_failing => return,
            }
        }
    }

    /// Writes one heartbeat.
    ///
    /// # Errors
    /// If the server cannot be reached, or refuses the statement.
    pub async fn write(&mut self) -> Result<(), Fault> {
        let received = *self.stream_lsn.borrow();
        let (previous, _) = self.received;
        if received != previous {
            self.received = (received, SystemTime::now());
        }

        // The connection is kept only after a success, so the next heartbeat after an error
        // reconnects.
        let mut sql = self.sql.take();
        let written = self.connect_and_write(&mut sql).await;
        self.is_failing = written.is_err();
        if written.is_ok() {
            self.sql = sql;
        }
        written
    }

    async fn connect_and_write(&self, sql: &mut Option<Sql>) -> Result<(), Fault> {
        let sql = self.source.reconnect(sql).await?;
        if let HeartbeatMethod::Table { table, slot } = &self.method {
            return self.write_row(sql, table, slot).await;
        }
        sql.keep_plans().await?;
        match &self.method {
            HeartbeatMethod::Auto { slot } if has_other_readers(sql, slot).await? => {
                commit_nothing(sql).await
            }
            _ => emit_message(sql).await.map(drop),
        }
    }

    async fn write_row(&self, sql: &Sql, table: &TableName, slot: &str) -> Result<(), Fault> {
        let statement = format!(
            "INSERT INTO {} AS h VALUES ($1, $2, $3, $4, now(), $5) ON CONFLICT (slot_name) DO UPDATE \
             SET revice_time = excluded.revice_time, revice_lsn = excluded.revice_lsn, \
             flushed_lsn = excluded.flushed_lsn, update_time = excluded.update_time, \
             dts_service_time = excluded.dts_service_time",
            quote::table(table)?
        );
        let (received, at) = self.received;
        let received = received.to_string();
        let flushed = self.feedback.flushed().to_string();
        let at = millis(at);
        let now = millis(SystemTime::now());
        let values: [&dyn Parameter; 5] = [&slot, &at, &received, &flushed, &now];
        let written = sql.query_for(&object(table), &statement, &values).await;
        written.map(|_| ()).map_err(|fault| match fault.kind {
            FaultKind::SourceState => {
                fault.remedy("pause and resume the task to recreate the table if it was dropped")
            }
            _ => fault,
        })
    }
}

/// Milliseconds since 1970.
fn millis(time: SystemTime) -> i64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
