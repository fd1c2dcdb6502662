//! Tests whether a role can stream from a server.
//!
//! Role attributes do not answer that: Amazon RDS and Aurora grant replication through membership
//! in `rds_replication`, and a connection pooler can accept SQL but not the replication protocol.

use tidewire_shared::{Fault, FaultKind};

use crate::fault::CONNECT_DIRECTLY;
use crate::row::RowAccess;
use crate::{SourceConnector, Sql};

const ATTEMPTS: usize = 3;

/// The result of opening a replication connection.
pub(crate) struct ReplicationProbe {
    /// Whether the role may replicate; `None` if the attempt failed before the server decided.
    pub(crate) granted: Option<bool>,
    /// Why the attempt failed, unless a missing privilege was the reason.
    pub(crate) error: Option<Fault>,
    /// Whether the server has the role `rds_replication`.
    pub(crate) rds: bool,
}

/// Opens a replication connection and runs a replication command. `sql` is a working connection
/// to the same source.
pub(crate) async fn probe_replication(
    source: &SourceConnector,
    sql: &Sql,
) -> Result<ReplicationProbe, Fault> {
    const ROLE: &str = "SELECT rolreplication OR rolsuper, to_regrole('rds_replication') IS NOT NULL \
         FROM pg_roles WHERE rolname = current_user";
    let row = sql.one(ROLE, &[]).await?;
    let has_attribute: bool = row.value(0)?;
    let rds: bool = row.value(1)?;
    // Connect only to the primary, because errors from standbys in the host list would hide its
    // answer.
    let primary = source.only_at(sql.host());
    let attempt = || async { primary.replicate().await?.server().await };
    let mut outcome = attempt().await;
    // A busy server can miss one connection timeout, whereas a pooler fails every time.
    for _ in 1..ATTEMPTS {
        if outcome.as_ref().is_err_and(|fault| fault.kind == FaultKind::SourceUnreachable) {
            outcome = attempt().await;
        }
    }
    let (granted, error) = match outcome {
        Ok(_) => (Some(true), None),
        Err(fault) if fault.kind == FaultKind::SourceDenied => (Some(false), None),
        Err(fault) => (has_attribute.then_some(true), Some(with_cause(fault))),
    };
    Ok(ReplicationProbe { granted, error, rds })
}

/// Rewords a connection error as a refusal of replication connections, because the server is known
/// to be reachable.
fn with_cause(fault: Fault) -> Fault {
    if fault.kind != FaultKind::SourceUnreachable {
        return fault;
    }
    let message =
        format!("accepts SQL connections but not replication connections: {}", fault.message);
    Fault { message, ..fault }.remedy(CONNECT_DIRECTLY)
}

/// Whether the role has no `temp_file_limit`. Returns `false` for a superuser, because Tidewire can
/// then set the limit in its own sessions.
pub(crate) async fn lacks_temp_file_limit(sql: &Sql) -> Result<bool, Fault> {
    let query = "SELECT current_setting('temp_file_limit') = '-1' \
        AND NOT current_setting('is_superuser')::bool";
    sql.one(query, &[]).await?.value(0)
}
