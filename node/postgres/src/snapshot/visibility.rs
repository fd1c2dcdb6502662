//! Determines which transactions a snapshot sees.
//!
//! PostgreSQL's snapshots list the running transactions. PolarDB's snapshots may have a commit
//! sequence number instead. The running transactions are then looked up before the snapshot is
//! taken, which gives a lower bound of what the snapshot sees.

use tidewire_cdc::values::visibility::Visibility;
use tidewire_shared::{Fault, Xid};

use super::activity::unreadable;
use crate::Sql;
use crate::row::RowAccess;
use crate::wire::WireConnection;

/// Selects the next transaction ID, followed by the running ones, separated by commas.
///
/// `age` counts from the next ID without assigning it, and is evaluated first. A transaction is in
/// `pg_stat_activity` as soon as it has an ID. It is in `pg_locks` until it is visible, also while
/// it is prepared.
const RUNNING: &str = "SELECT array_to_string(((n.age::int8 + 3) & 4294967295)::text || ARRAY(\
       SELECT backend_xid::text FROM pg_stat_activity WHERE backend_xid IS NOT NULL UNION ALL \
       SELECT transactionid::text FROM pg_locks \
       WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock'), ',') \
     FROM age('3'::xid) AS n(age)";

/// Returns what a new transaction sees.
///
/// # Errors
/// `SourceUnreachable` if the connection fails.
pub async fn visibility(sql: &Sql) -> Result<Visibility, Fault> {
    if !sql.has_opaque_snapshots {
        let snapshot = sql.one("SELECT txid_current_snapshot()::text", &[]).await?.text(0)?;
        if let Some(exact) = Visibility::parse(&snapshot) {
            return Ok(exact);
        }
    }

    parse_running(sql.host(), &sql.one(RUNNING, &[]).await?.text(0)?)
}

/// Returns a lower bound of what the session's next transaction sees.
pub(super) async fn lower_bound(wire: &mut WireConnection) -> Result<Visibility, Fault> {
    let host = wire.host.clone();
    match wire.query(&host, RUNNING).await?.concat().as_slice() {
        [Some(text)] => parse_running(&host, text),
        _ => Err(unreadable(&host, "running transactions")),
    }
}

fn parse_running(host: &str, text: &str) -> Result<Visibility, Fault> {
    let ids: Result<Vec<Xid>, _> = text.split(',').map(|id| id.parse().map(Xid)).collect();
    match ids.as_deref() {
        Ok([next, running @ ..]) => Ok(Visibility::lower_bound(*next, running.to_vec())),
        _ => Err(unreadable(host, "running transactions")),
    }
}
