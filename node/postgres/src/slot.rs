//! Reads, creates, acquires and drops replication slots.
//!
//! A slot provides mutual exclusion but not fencing, because the server checks no epoch. Acquiring
//! it only ends the previous owner's stream. The Kafka target fences that owner.
//!
//! While a backlog is read by SQL, the slot is inactive and the session that has its temporary copy
//! counts as its holder.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use sha2::{Digest, Sha256};
use tidewire_cdc::replication::holder::{SessionOwner, SlotHolder};
use tidewire_cdc::values::facts::{HostFacts, SlotFacts};
use tidewire_cdc::values::remedy::terminate_remedy;
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy};
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::Row;

use crate::replication::client::NewSlot;
use crate::row::RowAccess;
use crate::session::ServerSession as _;
use crate::{ReplicationClient, SourceConnector, Sql, quote};

/// How long to wait for the previous walsender to exit.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);

/// Joins the slot `s`, named `$1`, with the session `a` that holds the slot or its temporary copy,
/// named `$2`.
const WITH_HOLDER: &str = "pg_replication_slots s \
    LEFT JOIN pg_replication_slots c ON c.slot_name = $2::text::name AND c.temporary \
    LEFT JOIN pg_stat_activity a ON a.pid = coalesce(s.active_pid, c.active_pid) \
    WHERE s.slot_name = $1::text::name";

/// Returns the name of a slot's temporary copy. The hash distinguishes names that had to be
/// shortened.
#[must_use]
pub fn copy_name(slot: &str) -> String {
    // A slot's name has at most 63 bytes, and the suffix with four bytes of the hash takes 14.
    let hash = Sha256::digest(slot).iter().take(4).fold(0, |sum, byte| sum << 8 | u32::from(*byte));
    format!("{slot:.48}_copy_{hash:08x}")
}

/// Returns the slot, or `None` if it does not exist.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn fetch(sql: &Sql, name: &str) -> Result<Option<SlotFacts>, Fault> {
    let statement = fetch_statement(sql.version_num());
    let rows = sql.query_for(&object(name), &statement, &[&name, &copy_name(name)]).await?;
    rows.first().map(facts).transpose()
}

/// Like [`fetch`], but does not say which session holds the slot. To find the holder, the server
/// would copy the status of all its sessions.
///
/// # Errors
/// As [`fetch`].
pub async fn fetch_without_holder(sql: &Sql, name: &str) -> Result<Option<SlotFacts>, Fault> {
    let columns = columns(sql.version_num(), "NULL::int4, NULL::text");
    let statement =
        format!("SELECT {columns} FROM pg_replication_slots s WHERE s.slot_name = $1::text::name");
    let rows = sql.query_for(&object(name), &statement, &[&name]).await?;
    rows.first().map(facts).transpose()
}

/// Counts the changes of `publications` that wait in an inactive slot, in the transactions that
/// ended within `lsns`. The slot does not move.
///
/// # Errors
/// If the slot is in use, or its WAL cannot be decoded.
pub async fn count_changes(
    sql: &Sql,
    name: &str,
    publications: &[&str],
    lsns: Range<Lsn>,
) -> Result<u64, Fault> {
    const COUNT: &str = "WITH m AS (SELECT lsn, xid::text AS xid, chr(get_byte(data, 0)) AS kind \
           FROM pg_logical_slot_peek_binary_changes($1::text::name, $3::text::pg_lsn, NULL, \
             'proto_version', '1', 'publication_names', $4::text)) \
         SELECT count(*) FROM m WHERE kind IN ('I', 'U', 'D', 'T') \
           AND xid IN (SELECT xid FROM m WHERE kind = 'C' AND lsn > $2::text::pg_lsn)";
    let [start, end] = [lsns.start, lsns.end].map(|lsn| lsn.to_string());
    let row = sql.one(COUNT, &[&name, &start, &end, &quote::identifiers(publications)?]).await?;
    Ok(row.value::<i64>(0)?.unsigned_abs())
}

/// Returns the slot if nothing has used it since the server started (17+). A slot that was created
/// or used since then has a later `inactive_since` or, soon after the start, a position beyond the
/// last checkpoint.
///
/// # Errors
/// As [`fetch`].
pub async fn untouched(sql: &Sql, name: &str) -> Result<Option<SlotFacts>, Fault> {
    const UNTOUCHED: &str = " AND s.inactive_since < pg_postmaster_start_time() + interval '1 min' \
         AND s.confirmed_flush_lsn <= (SELECT checkpoint_lsn FROM pg_control_checkpoint())";
    if sql.version_num() < 170_000 {
        return Ok(None);
    }
    let statement = fetch_statement(sql.version_num()) + UNTOUCHED;
    let rows = sql.query_for(&object(name), &statement, &[&name, &copy_name(name)]).await?;
    rows.first().map(facts).transpose()
}

/// A table with the `name` of each slot in `synchronized_standby_slots` (17+).
pub(crate) const STANDBY_SLOTS: &str = "(SELECT name FROM regexp_split_to_table(\
    lower(current_setting('synchronized_standby_slots', true)), '[^a-z0-9_]+') AS name \
    WHERE length(name) > 0) AS standby";

/// Returns the inactive slots in `synchronized_standby_slots` (17+). The server waits for them
/// before sending WAL to failover slots.
///
/// # Errors
/// As [`fetch`].
pub async fn absent_standbys(sql: &Sql) -> Result<Vec<String>, Fault> {
    let absent = format!(
        "SELECT name FROM {STANDBY_SLOTS} \
         WHERE NOT EXISTS (SELECT 1 FROM pg_replication_slots WHERE slot_name = name AND active)"
    );
    let rows = sql.query_for("standbys", &absent, &[]).await?;
    rows.iter().map(|row| row.value(0)).collect()
}

/// What the walsender of a slot is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Walsender {
    /// The walsender is absent, or waits for WAL, the client or another process.
    Idle,
    /// The backend with this PID waits for a lock that another session holds.
    Locked(i32),
    /// The walsender reads or decodes WAL.
    Decoding,
}

/// Returns what the slot's walsender, or the session of its copy, is doing.
///
/// # Errors
/// As [`fetch`].
pub async fn walsender(sql: &Sql, name: &str) -> Result<Walsender, Fault> {
    let query = format!("SELECT a.wait_event_type, a.pid FROM {WITH_HOLDER} AND a.pid IS NOT NULL");
    let rows = sql.query_for(&object(name), &query, &[&name, &copy_name(name)]).await?;
    let Some(row) = rows.first() else { return Ok(Walsender::Idle) };
    Ok(match row.value::<Option<String>>(0)?.as_deref() {
        Some("Activity" | "Client" | "IPC") => Walsender::Idle,
        Some("Lock") => Walsender::Locked(row.value(1)?),
        _ => Walsender::Decoding,
    })
}

fn fetch_statement(version_num: u32) -> String {
    let holder = "coalesce(s.active_pid, c.active_pid), a.application_name";
    format!("SELECT {} FROM {WITH_HOLDER}", columns(version_num, holder))
}

/// Lists the columns for [`facts`], with constants in place of columns that the server version does
/// not have.
fn columns(version_num: u32, holder: &str) -> String {
    let since = |version: u32, column: &'static str, absent: &'static str| {
        if version_num >= version { column } else { absent }
    };
    let wal_status = since(130_000, "s.wal_status", "NULL::text");
    let two_phase = since(140_000, "s.two_phase", "false");
    let invalidation = match version_num {
        170_000.. => "s.invalidation_reason",
        160_000.. => "CASE WHEN s.conflicting THEN 'conflicting' END",
        _ => "NULL::text",
    };
    let failover = since(170_000, "s.failover", "false");
    let synced = since(170_000, "s.synced", "false");
    format!(
        "s.slot_name::text, s.plugin::text, s.database::text, \
         s.temporary, {two_phase}, s.restart_lsn::text, s.confirmed_flush_lsn::text, {wal_status}, \
         {invalidation}, {holder}, {failover}, {synced}"
    )
}

fn facts(row: &Row) -> Result<SlotFacts, Fault> {
    let name: String = row.value(0)?;
    let lsn = |at: usize| lsn(row.value(at)?, &name);
    Ok(SlotFacts {
        plugin: row.text(1)?,
        database: row.text(2)?,
        temporary: row.value(3)?,
        two_phase: row.value(4)?,
        restart_lsn: lsn(5)?,
        confirmed_flush: lsn(6)?,
        wal_status: row.text(7)?.as_str().into(),
        invalidation: row.value(8)?,
        active_pid: row.value(9)?,
        active_application: row.value(10)?,
        failover: row.value(11)?,
        synced: row.value(12)?,
        name,
    })
}

fn lsn(text: Option<String>, name: &str) -> Result<Option<Lsn>, Fault> {
    let parsed = text.map(|text| text.parse()).transpose();
    parsed.map_err(|error| Fault::new(FaultKind::Decode, object(name), error))
}

fn object(name: &str) -> String {
    format!("slot {name}")
}

/// Creates a logical `pgoutput` slot and returns its consistent point. `failover` (17+)
/// synchronizes the slot to standbys.
///
/// The server waits for open transactions in several rounds. Cancelling discards that progress, so
/// short attempts never finish while long transactions overlap. After each `wait`, `keep_waiting`
/// receives an error listing the open transactions and decides whether to continue.
///
/// # Errors
/// `SourceState` if the slot exists; `SourceBusy` if no slot is free or `keep_waiting` returns
/// false.
pub async fn create(
    source: &SourceConnector,
    name: &str,
    failover: bool,
    wait: Duration,
    keep_waiting: impl FnMut(&Fault) -> bool,
) -> Result<Lsn, Fault> {
    let client = source.replicate().await?;
    create_with(source, client, name, NewSlot::Persistent { failover }, wait, keep_waiting).await
}

/// Returns an LSN after the end of all currently open transactions, by creating a temporary slot.
/// Any transaction that commits after this LSN began after the call.
///
/// # Errors
/// As [`create`], giving up after `wait`.
pub async fn lsn_after_open_transactions(
    source: &SourceConnector,
    wait: Duration,
) -> Result<Lsn, Fault> {
    let client = source.replicate().await?;
    let name = format!("tidewire_end_{}", client.pid());
    create_with(source, client, &name, NewSlot::Temporary, wait, |_| false).await
}

async fn create_with(
    source: &SourceConnector,
    mut client: ReplicationClient,
    name: &str,
    kind: NewSlot,
    wait: Duration,
    mut keep_waiting: impl FnMut(&Fault) -> bool,
) -> Result<Lsn, Fault> {
    let pid = client.pid();
    let started = Instant::now();
    let mut created = pin!(client.create_slot(name, kind));
    loop {
        if let Ok(created) = timeout(wait, &mut created).await {
            return created;
        }

        // Do not abandon slot creation just because the diagnostic query failed.
        let Ok((sql, holders)) = holders(source, pid).await else { continue };
        let message = format!(
            "still being created after {} s: the server waits for open transactions {holders}",
            started.elapsed().as_secs()
        );
        let fault = Fault::new(FaultKind::SourceBusy, object(name), message).remedy(
            Remedy::from("wait for them")
                .or(terminate_remedy("PID"))
                .or(Remedy::run("roll back a prepared transaction", "ROLLBACK PREPARED 'NAME';")),
        );

        if !keep_waiting(&fault) {
            // Terminate the backend, which would otherwise keep waiting and hold the slot name.
            sql.all("SELECT pg_terminate_backend($1)", &[&pid]).await?;
            return Err(fault);
        }
    }
}

/// Opens a connection, and returns it with the [`open_transactions`] that the walsender `pid` may
/// be waiting for.
async fn holders(source: &SourceConnector, pid: i32) -> Result<(Sql, String), Fault> {
    let sql = source.connect().await?;
    let holders = open_transactions(&sql, pid).await?;
    Ok((sql, holders))
}

/// Describes up to five transactions that may be blocking slot creation.
async fn open_transactions(sql: &Sql, walsender: i32) -> Result<String, Fault> {
    if sql.in_recovery() {
        return Ok(
            "on the primary, or for the primary's next record of running transactions, which \
             it writes to the WAL every 15 s"
                .to_owned(),
        );
    }
    let rows = sql
        .all(
            "SELECT coalesce('(' || string_agg(line, ', ') || ')', '(none seen)') FROM (\
               SELECT format('pid %s', pid) AS line FROM pg_stat_activity \
               WHERE backend_xid IS NOT NULL AND pid <> $1 \
               UNION ALL SELECT format('prepared %L', gid) FROM pg_prepared_xacts \
               LIMIT 5) held",
            &[&walsender],
        )
        .await?;
    rows.first().map_or_else(|| Ok(String::new()), |row| row.text(0))
}

/// Terminates the slot's walsender if it belongs to this shard at the same or a lower epoch, and
/// waits up to 10 s for it to exit. If the walsender was still creating the slot, the slot is
/// dropped.
///
/// # Errors
/// `Fenced` if the holder has a higher epoch; `SourceBusy` if it does not belong to this shard or
/// does not exit in time.
pub async fn free(sql: &Sql, name: &str, owner: &SessionOwner) -> Result<Option<SlotFacts>, Fault> {
    let deadline = Instant::now() + EVICTION_TIMEOUT;
    loop {
        let Some(slot) = fetch(sql, name).await? else { return Ok(None) };
        let Some(pid) = slot.active_pid else { return Ok(Some(slot)) };
        // An exiting session can disappear from `pg_stat_activity` while the slot still shows its
        // PID.
        let holder = slot.active_application.clone().unwrap_or_default();
        let has_exited = holder.is_empty() && !is_running(sql, pid).await?;
        match owner.classify_holder(&slot) {
            SlotHolder::Terminate(pid) => {
                tracing::info!(slot = name, pid, holder, "ending the old owner's stream");
                evict(sql, name, pid, &holder).await?;
            }
            SlotHolder::Other(_) | SlotHolder::Free if has_exited => {}
            SlotHolder::Other(fault) => return Err(with_holder_details(sql, pid, fault).await?),
            SlotHolder::Free => return Ok(Some(slot)),
        }
        if Instant::now() >= deadline {
            let message = format!(
                "pid {pid} ({holder}) did not release the slot within {EVICTION_TIMEOUT:?}"
            );
            return Err(Fault::new(FaultKind::SourceBusy, object(name), message)
                .remedy(terminate_remedy(pid)));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Adds the slot holder's application, role and address to the error, so that an operator can
/// identify it.
async fn with_holder_details(sql: &Sql, pid: i32, fault: Fault) -> Result<Fault, Fault> {
    let statement = "SELECT format('application %s, role %s, from %s', \
         CASE WHEN length(application_name) > 0 THEN application_name ELSE '(none)' END, usename, \
         coalesce(host(client_addr), 'the server itself')) FROM pg_stat_activity WHERE pid = $1";
    let rows = sql.all(statement, &[&pid]).await?;
    let details = rows.first().map(|row| row.text(0)).transpose()?;
    Ok(match details {
        Some(details) if fault.kind == FaultKind::SourceBusy => {
            Fault { message: format!("{} ({details})", fault.message), ..fault }
        }
        _ => fault,
    })
}

async fn is_running(sql: &Sql, pid: i32) -> Result<bool, Fault> {
    let rows = sql.all("SELECT 1 FROM pg_stat_activity WHERE pid = $1", &[&pid]).await?;
    Ok(!rows.is_empty())
}

/// Terminates the session only if its PID and application name still match.
async fn evict(sql: &Sql, name: &str, pid: i32, holder: &str) -> Result<(), Fault> {
    let statement = format!(
        "SELECT pg_terminate_backend(a.pid) FROM {WITH_HOLDER} AND a.pid = $3 AND a.application_name = $4"
    );
    let copy = copy_name(name);
    sql.query_for(&object(name), &statement, &[&name, &copy, &pid, &holder]).await.map(|_| ())
}

/// Confirms a durable position to a slot that has no walsender.
///
/// # Errors
/// `SourceBusy` if the slot is active.
pub async fn advance(sql: &Sql, name: &str, durable: Lsn) -> Result<(), Fault> {
    sql.run(&object(name), &advance_statement(&quote::literal(name)?, durable)).await
}

/// Returns the statement of [`advance`] for a quoted name. It does nothing if the slot is further
/// ahead.
pub(crate) fn advance_statement(name: &str, durable: Lsn) -> String {
    format!(
        "SELECT pg_replication_slot_advance(slot_name, '{durable}') FROM pg_replication_slots \
         WHERE slot_name = {name} AND confirmed_flush_lsn <= '{durable}'"
    )
}

/// Drops the slot if it exists.
///
/// # Errors
/// `SourceBusy` if the slot is active.
pub async fn drop(sql: &Sql, name: &str) -> Result<(), Fault> {
    quote::slot(name)?;
    let statement = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name = $1::text::name";
    sql.query_for(&object(name), statement, &[&name]).await.map(|_| ())
}

/// Drops the slot of `host`, unless the slot's position or the server's role has changed since the
/// host was inspected. Returns whether the slot was dropped.
///
/// # Errors
/// `SourceBusy` if the slot is active.
pub async fn drop_unchanged(sql: &Sql, host: &HostFacts) -> Result<bool, Fault> {
    let Some(SlotFacts { name, confirmed_flush, .. }) = &host.slot else { return Ok(false) };
    let statement = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name = $1::text::name AND confirmed_flush_lsn = $2::text::pg_lsn AND pg_is_in_recovery() = $3";
    let confirmed = confirmed_flush.map(|lsn| lsn.to_string());
    let rows =
        sql.query_for(&object(name), statement, &[name, &confirmed, &host.in_recovery]).await?;
    Ok(!rows.is_empty())
}
