//! The address, credentials and session settings of all connections to the source.

use std::fmt;

use tidewire_shared::HostPort;
use tidewire_shared::documents::spec::{Flavor, ReadFrom};

use crate::password::PasswordSource;
use crate::tls::TlsPolicy;

/// Pins the text form of values (docs/formats/README.md) and turns silent row filtering by RLS
/// into an error.
///
/// `client_encoding` is not here because it travels as a startup parameter of its own.
pub(crate) const PINNED: [(&str, &str); 7] = [
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("extra_float_digits", "3"),
    ("bytea_output", "hex"),
    ("search_path", "pg_catalog"),
    ("row_security", "off"),
];

/// Pins the notation of `money`, and the date and time formats of Oracle-compatible PolarDB, which
/// override `DateStyle`. Turns off `transaction_timeout`, which would end a walsender in each
/// attempt to send a large transaction. Gives a session on the Oracle port of IvorySQL the grammar
/// of PostgreSQL. Makes PolarDB 11 list and send each partition under its own name, as PostgreSQL
/// 11 does. Turns off JIT, because compiling a catalog query takes longer than running it.
///
/// This is a statement because servers reject unknown settings as startup options, and an
/// option would hide the database's own `lc_monetary`. `pg_settings` omits some settings of
/// PolarDB, which `current_setting` finds.
pub(crate) const PIN_SETTINGS: &str = "SELECT set_config(f.name, f.value, false) \
    FROM (VALUES ('lc_monetary', 'C'), ('transaction_timeout', '0'), ('jit', 'off'), \
      ('ivorysql.compatible_mode', 'pg'), ('nls_date_format', 'YYYY-MM-DD HH24:MI:SS'), \
      ('nls_timestamp_format', 'YYYY-MM-DD HH24:MI:SS.FF'), \
      ('nls_timestamp_tz_format', 'YYYY-MM-DD HH24:MI:SS.FFOF'), \
      ('polar_publish_via_partition_root', 'off')) AS f (name, value) \
    WHERE current_setting(f.name, true) IS NOT NULL \
      OR f.name IN (SELECT lower(s.name) FROM pg_settings s)";

/// Statement and lock timeouts for SQL sessions, applied in addition to the pinned settings.
///
/// Replication sessions omit them because slot creation may have to wait for old transactions.
pub const TIMEOUT_OPTIONS: &str = "-c statement_timeout=30s -c lock_timeout=10s";

/// One `host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PostgresHost {
    pub(crate) name: String,
    pub(crate) port: u16,
}

impl fmt::Display for PostgresHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.contains(':') {
            write!(f, "[{}]:{}", self.name, self.port)
        } else {
            write!(f, "{}:{}", self.name, self.port)
        }
    }
}

impl PostgresHost {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let HostPort { host, port } = HostPort::parse(text)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let name = bare.or_else(|| (!host.contains(':')).then_some(host))?;
        (!name.is_empty() && port != 0).then(|| Self { name: name.to_owned(), port })
    }
}

/// Credentials and startup parameters of a session.
pub(crate) struct SessionLogin {
    pub(crate) database: String,
    pub(crate) user: String,
    pub(crate) password: PasswordSource,
    pub(crate) tls: TlsPolicy,
    pub(crate) flavor: Flavor,
    pub(crate) hypertables: bool,
    pub(crate) read_from: ReadFrom,
    pub(crate) application_name: String,
}

impl SessionLogin {
    /// Returns the name of a session on `host` in error messages.
    pub(crate) fn session(&self, host: &PostgresHost) -> SessionName {
        SessionName { role: self.user.clone(), host: host.to_string() }
    }
}

/// Identifies a session in errors and their remedies.
#[derive(Clone, Debug)]
pub(crate) struct SessionName {
    pub(crate) role: String,
    pub(crate) host: String,
}

impl fmt::Display for SessionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "role {} at {}", self.role, self.host)
    }
}

/// Server state available on both SQL and replication sessions.
pub(crate) trait ServerSession {
    fn in_recovery(&self) -> bool;
}
