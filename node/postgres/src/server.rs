//! Reads a server's identity, WAL position and settings over SQL.

use std::time::{Duration, Instant};

use tidewire_cdc::replication::holder::SessionOwner;
use tidewire_cdc::values::facts::ServerFacts;
use tidewire_cdc::values::flavor::{DetectedFlavor, FlavorFacts, detect_flavor};
use tidewire_shared::{Fault, FaultKind, Lsn};

use crate::row::RowAccess;
use crate::{SourceConnector, Sql};

pub(crate) const DECODABLE_END: &str = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END";

/// Reads the server's state without requiring the REPLICATION privilege.
///
/// The timeline comes from the current WAL file name, because after a promotion the control file
/// shows the old one until the first checkpoint.
///
/// # Errors
/// `SourceUnreachable` if the connection fails; `SourceState` if the host has become a standby
/// since `sql` was opened.
pub async fn facts(sql: &Sql) -> Result<ServerFacts, Fault> {
    let row = sql
        .one(
            "SELECT system_identifier::text, pg_walfile_name(pg_current_wal_flush_lsn()), \
             pg_current_wal_flush_lsn()::text, pg_is_in_recovery(), current_setting('wal_level') \
             FROM pg_control_system()",
            &[],
        )
        .await?;
    let parse_error = |what| {
        Fault::new(FaultKind::Decode, sql.host(), format!("cannot parse the server's {what}"))
    };
    let system_id: String = row.value(0)?;
    let segment: String = row.value(1)?;
    let timeline = segment.get(..8).and_then(|hex| u32::from_str_radix(hex, 16).ok());
    Ok(ServerFacts {
        // The view shows the unsigned number as a signed one.
        system_id: system_id
            .parse::<i64>()
            .map(i64::cast_unsigned)
            .map_err(|_| parse_error("system identifier"))?,
        timeline: timeline.ok_or_else(|| parse_error("timeline"))?,
        flush_lsn: row.lsn(2)?,
        version_num: sql.version_num(),
        in_recovery: row.value(3)?,
        wal_level: row.value(4)?,
    })
}

/// Returns the end of the flushed WAL. Unlike [`facts`], this does not read the control file.
///
/// # Errors
/// See [`facts`].
pub async fn flush_lsn(sql: &Sql) -> Result<Lsn, Fault> {
    sql.one("SELECT pg_current_wal_flush_lsn()::text", &[]).await?.lsn(0)
}

/// Returns the end of the WAL that the server can decode. On a standby, that is what it has
/// replayed.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn decodable_end(sql: &Sql) -> Result<Lsn, Fault> {
    sql.one(&format!("SELECT {DECODABLE_END}::text"), &[]).await?.lsn(0)
}

/// The name of the session's role.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn role(sql: &Sql) -> Result<String, Fault> {
    sql.one("SELECT current_user::text", &[]).await?.text(0)
}

/// The setting `synchronous_standby_names`.
///
/// # Errors
/// `SourceUnreachable` when the connection breaks.
pub async fn synchronous_standby_names(sql: &Sql) -> Result<String, Fault> {
    sql.one("SELECT current_setting('synchronous_standby_names', true)", &[]).await?.text(0)
}

/// Reads the version information that identifies the server flavor.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub(crate) async fn flavor_facts(sql: &Sql) -> Result<FlavorFacts, Fault> {
    let row = sql
        .one(
            "SELECT version(), current_setting('server_version'), \
             current_setting('polar_compatibility_mode', true)",
            &[],
        )
        .await?;
    Ok(FlavorFacts {
        version: row.value(0)?,
        server_version: row.value(1)?,
        compatibility_mode: row.value(2)?,
    })
}

/// Whether the server is PolarDB.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn is_polardb(source: &SourceConnector, sql: &Sql) -> Result<bool, Fault> {
    let reported = flavor_facts(sql).await?;
    Ok(matches!(detect_flavor(source.login.flavor, &reported), DetectedFlavor::PolarDb { .. }))
}

/// Returns an LSN that follows every commit so far, and that a replication stream can reach.
///
/// With `synchronous_commit = off`, a commit is acknowledged before it is flushed, so the flush
/// position gets a bounded time to reach the insert position.
///
/// # Errors
/// See [`facts`].
pub async fn flushed_end(sql: &Sql) -> Result<Lsn, Fault> {
    const POLL_INTERVAL: Duration = Duration::from_millis(100);
    let (inserted, flush_timeout) = insert_position(sql).await?;
    let deadline = Instant::now() + flush_timeout;
    loop {
        let expired = Instant::now() >= deadline;
        let flushed = flush_lsn(sql).await?;
        if flushed >= inserted || expired {
            return Ok(flushed.min(inserted));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the WAL insert position, and how long an asynchronous commit may stay unflushed: three
/// times `wal_writer_delay`.
async fn insert_position(sql: &Sql) -> Result<(Lsn, Duration), Fault> {
    let query = "SELECT pg_current_wal_insert_lsn()::text, setting::int8 FROM pg_settings \
                 WHERE name = 'wal_writer_delay'";
    let row = sql.one(query, &[]).await?;
    Ok((row.lsn(0)?, Duration::from_millis(row.value::<i64>(1)?.unsigned_abs()) * 3))
}

/// Fails if a later owner of the shard has a session on this server.
///
/// # Errors
/// `Fenced` if it has, or `SourceUnreachable` if the connection fails.
pub async fn check_no_successor(sql: &Sql, owner: &SessionOwner) -> Result<(), Fault> {
    let statement =
        "SELECT DISTINCT application_name FROM pg_stat_activity WHERE application_name <> ''";
    for row in sql.all(statement, &[]).await? {
        if owner.precedes(&row.text(0)?) {
            let message = "has a session of a later owner of the shard";
            return Err(Fault::new(FaultKind::Fenced, sql.host(), message));
        }
    }
    Ok(())
}
