//! Checks and completes the settings of a new session.

use tidewire_shared::{Fault, FaultKind};

use super::WireConnection;
use crate::fault::{CONNECT_DIRECTLY, protocol_error};
use crate::session::{PIN_SETTINGS, PINNED};

/// What a new session learns about its server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerState {
    pub(crate) version_num: u32,
    pub(crate) in_recovery: bool,
    /// Whether its snapshots are known not to list the running transactions.
    pub(crate) has_opaque_snapshots: bool,
    pub(super) is_sql_ascii: bool,
}

/// Checks the startup options, pins the remaining settings, and returns the server's state. The
/// options are checked before anything is set, because a pooler that ignores them may also pass the
/// session on to other clients.
pub(super) async fn pin(wire: &mut WireConnection) -> Result<ServerState, Fault> {
    let host = wire.host.clone();
    let options = PINNED.map(|(name, _)| format!("current_setting('{name}')")).join(", ");
    let query = format!(
        "SELECT current_setting('server_version_num'), pg_is_in_recovery(), \
         current_setting('server_encoding'), current_setting('polar_csn_enable', true), {options}"
    );
    let row = wire.query(&host, &query).await?.pop().unwrap_or_default();
    let [Some(version), Some(in_recovery), Some(encoding), csn, options @ ..] = row.as_slice()
    else {
        return Err(protocol_error(&host, "the server does not report its settings"));
    };
    check_options(&host, options)?;

    wire.query(&host, PIN_SETTINGS).await?;
    Ok(ServerState {
        version_num: version.parse().map_err(|error| protocol_error(&host, error))?,
        in_recovery: in_recovery == "t",
        has_opaque_snapshots: csn.as_deref() == Some("on"),
        is_sql_ascii: encoding == "SQL_ASCII",
    })
}

fn check_options(host: &str, values: &[Option<String>]) -> Result<(), Fault> {
    let mut ignored = Vec::new();
    for ((name, expected), value) in PINNED.into_iter().zip(values) {
        // The server completes `DateStyle` with a field order.
        if !value.as_ref().is_some_and(|value| {
            value == expected || (name == "DateStyle" && value.starts_with(expected))
        }) {
            ignored.push(name);
        }
    }
    if ignored.is_empty() {
        return Ok(());
    }
    let message = format!(
        "appears to be a connection pooler such as PgBouncer, because it ignores the startup options for {}",
        ignored.join(", ")
    );
    Err(Fault::new(FaultKind::SourceUnreachable, host, message).remedy(CONNECT_DIRECTLY))
}
