//! Parses the `source` section of a `postgres_to_kafka` document.

use tidewire_shared::connection::PostgresEndpoint;
use tidewire_shared::spec::{
    AtLimit, Flavor, Heartbeat, HeartbeatMode, Managed, PostgresSource, SlotFailover, WalBudget,
};
use tidewire_shared::{ByteSize, ConnectionName, Period};

use super::cursor::{Cursor, Keys, ParseResult};
use super::secret;
use super::table_name::table;

pub(super) const KEYS: &[&str] = &[
    "connection",
    "hosts",
    "database",
    "user",
    "password",
    "tls",
    "flavor",
    "slot",
    "publication",
    "heartbeat",
    "walBudget",
];

pub(super) const FLAVORS: [(&str, Flavor); 3] =
    [("auto", Flavor::Auto), ("postgresql", Flavor::Postgresql), ("polardb", Flavor::Polardb)];
pub(super) const FAILOVERS: [(&str, SlotFailover); 3] =
    [("auto", SlotFailover::Auto), ("on", SlotFailover::On), ("off", SlotFailover::Off)];
pub(super) const HEARTBEATS: [(&str, HeartbeatMode); 4] = [
    ("auto", HeartbeatMode::Auto),
    ("message", HeartbeatMode::Message),
    ("table", HeartbeatMode::Table),
    ("off", HeartbeatMode::Off),
];
pub(super) const AT_LIMITS: [(&str, AtLimit); 2] =
    [("alert", AtLimit::Alert), ("drop_slot", AtLimit::DropSlot)];

/// Default PostgreSQL port.
const PORT: u16 = 5432;

pub(super) fn source(
    cursor: &Cursor<'_>,
    warnings: &mut Vec<String>,
) -> ParseResult<PostgresSource> {
    let keys = cursor.keys(KEYS)?;
    let connection = connection(&keys, &["hosts", "user", "password", "tls", "flavor"])?;
    let (slot, slot_failover) = slot(&keys)?;
    let mut source = PostgresSource {
        wal_budget: wal_budget(&keys, &slot)?,
        slot,
        slot_failover,
        publication: keys.get_or("publication", Managed::Managed, |at| {
            managed(&at.keys(&["mode", "name"])?, |name| Ok(name.non_empty_text()?.to_owned()))
        })?,
        heartbeat: heartbeat(&keys)?,
        ..PostgresSource::default()
    };
    if connection.is_some() {
        source.database = keys.get_or("database", String::new(), database)?;
        source.connection = connection;
    } else {
        keys.require("database")?;
        endpoint(&keys, warnings)?.fill(&mut source);
    }
    Ok(source)
}

/// Parses PostgreSQL hosts and credentials, from a task or a connection document.
pub(super) fn endpoint(
    keys: &Keys<'_>,
    warnings: &mut Vec<String>,
) -> ParseResult<PostgresEndpoint> {
    let flavor = keys.get_or("flavor", Flavor::Auto, |at| at.keyword(&FLAVORS))?;
    Ok(PostgresEndpoint {
        hosts: addresses(&keys.require("hosts")?, PORT)?,
        database: keys.get("database").map(|at| database(&at)).transpose()?,
        user: keys.require("user")?.non_empty_text()?.to_owned(),
        password: keys.get("password").map(|at| secret::secret(&at, warnings)).transpose()?,
        tls: secret::tls(keys, warnings)?,
        flavor,
    })
}

/// Parses the name of a registered connection, which is mutually exclusive with the `inline` keys.
pub(super) fn connection(
    keys: &Keys<'_>,
    inline: &[&'static str],
) -> ParseResult<Option<ConnectionName>> {
    let Some(connection) = keys.get("connection") else { return Ok(None) };
    let name = connection.parsed()?;
    match inline.iter().find(|key| keys.get(key).is_some()) {
        Some(key) => connection.error(
            format_args!("cannot be combined with `{key}`"),
            "keep the registered connection or the inline fields, not both",
        ),
        None => Ok(Some(name)),
    }
}

/// Parses a list of `host:port` addresses, filling in missing ports.
pub(super) fn addresses(cursor: &Cursor<'_>, default_port: u16) -> ParseResult<Vec<String>> {
    cursor.non_empty_list()?.iter().map(|at| address(at, default_port)).collect()
}

fn address(cursor: &Cursor<'_>, default_port: u16) -> ParseResult<String> {
    let text = cursor.non_empty_text()?;
    // A connection string may contain a password, so this error must not quote it.
    if text.contains(['@', '=']) {
        return cursor.error(
            "is a connection string, not an address",
            "use HOST:PORT, and set the user and password with their own keys",
        );
    }
    let (host, port) = match text.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((inside, after)) => (format!("[{inside}]"), after.strip_prefix(':')),
        None => match text.split_once(':') {
            Some((host, port)) => (host.to_owned(), Some(port)),
            None => (text.to_owned(), None),
        },
    };
    let is_invalid = |c: char| c.is_whitespace() || matches!(c, '/' | ',' | '?');
    if host.is_empty() || host.contains(is_invalid) {
        return cursor.error(format_args!("`{text}` is not a valid address"), "use HOST:PORT");
    }
    let port = port.map_or(Ok(default_port), str::parse::<u16>);
    match port {
        Ok(port) if port > 0 => Ok(format!("{host}:{port}")),
        _ => cursor.error(
            format_args!("the port in `{text}` must be from 1 to 65535"),
            format!("use HOST:PORT, such as {host}:{default_port}"),
        ),
    }
}

fn database(cursor: &Cursor<'_>) -> ParseResult<String> {
    if cursor.is_list() {
        return cursor.error(
            "is a list, but a task reads exactly one database",
            "create one task per database",
        );
    }
    Ok(cursor.non_empty_text()?.to_owned())
}

fn slot(keys: &Keys<'_>) -> ParseResult<(Managed, SlotFailover)> {
    let Some(cursor) = keys.get("slot") else { return Ok((Managed::Managed, SlotFailover::Auto)) };
    let keys = cursor.keys(&["mode", "name", "failover"])?;
    let failover = keys.get_or("failover", SlotFailover::Auto, |at| at.keyword(&FAILOVERS))?;
    let slot = managed(&keys, |name| {
        let text = name.non_empty_text()?;
        let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        if text.len() > 63 || !text.bytes().all(is_allowed) {
            return name.error(
                format_args!("`{text}` is not a valid slot name"),
                "use the slot_name from pg_replication_slots: at most 63 characters from a-z, \
                 0-9 and _",
            );
        }
        Ok(text.to_owned())
    })?;
    Ok((slot, failover))
}

fn managed(
    keys: &Keys<'_>,
    name: impl FnOnce(&Cursor<'_>) -> ParseResult<String>,
) -> ParseResult<Managed> {
    let existing = keys.get_or("mode", keys.get("name").is_some(), |at| {
        at.keyword(&[("managed", false), ("existing", true)])
    })?;
    match (existing, keys.get("name")) {
        (false, None) => Ok(Managed::Managed),
        (false, Some(at)) => at.error("cannot be set with mode: managed", "set mode: existing"),
        (true, None) => keys.cursor().error("mode: existing requires a name", "add `name`"),
        (true, Some(at)) => Ok(Managed::Existing(name(&at)?)),
    }
}

fn heartbeat(keys: &Keys<'_>) -> ParseResult<Heartbeat> {
    let default = Heartbeat::default();
    let Some(cursor) = keys.get("heartbeat") else { return Ok(default) };
    let keys = cursor.keys(&["mode", "interval", "table"])?;
    let mode = keys.get_or("mode", default.mode, |at| at.keyword(&HEARTBEATS))?;
    let named = keys.get("table").map(|at| table(&at)).transpose()?;
    if let Some(at) = keys.get("table")
        && mode != HeartbeatMode::Table
    {
        return at.error("has no effect with this mode", "set mode: table, or remove it");
    }
    let interval = keys.get_or("interval", default.interval, |at| {
        period(at, Period::from_secs(1), Period::from_mins(60))
    })?;
    Ok(Heartbeat { mode, interval, table: named })
}

/// Parses a duration in `min..=max`.
pub(super) fn period(cursor: &Cursor<'_>, min: Period, max: Period) -> ParseResult<Period> {
    let period: Period = cursor.parsed()?;
    if (min..=max).contains(&period) {
        return Ok(period);
    }
    let minutes = |period: Period| match period.0 {
        ms if ms % 60_000 == 0 => format!("{}m", ms / 60_000),
        _ => period.to_string(),
    };
    cursor.error(
        format_args!("{period} is out of range"),
        format!("use a duration from {} to {}", minutes(min), minutes(max)),
    )
}

fn wal_budget(keys: &Keys<'_>, slot: &Managed) -> ParseResult<WalBudget> {
    let default = WalBudget::default();
    let Some(cursor) = keys.get("walBudget") else { return Ok(default) };
    let keys = cursor.keys(&["warn", "limit", "atLimit"])?;
    let limit = keys.get_or("limit", default.limit, Cursor::parsed)?;
    // A lower limit scales the default warning threshold down in proportion.
    let default_warn =
        if limit.0 == 0 { default.warn } else { default.warn.min(ByteSize(limit.0 / 5)) };
    let budget = WalBudget {
        warn: keys.get_or("warn", default_warn, Cursor::parsed)?,
        limit,
        at_limit: keys.get_or("atLimit", default.at_limit, |at| at.keyword(&AT_LIMITS))?,
    };
    if budget.at_limit == AtLimit::DropSlot && *slot != Managed::Managed {
        return cursor.error(
            "atLimit: drop_slot requires a managed slot",
            "set atLimit: alert, or set source.slot.mode: managed",
        );
    }
    if limit.0 > 0 && budget.warn > limit {
        return cursor.error(
            format_args!("`warn` ({}) is above `limit` ({})", budget.warn, budget.limit),
            "lower `warn` or raise `limit`",
        );
    }
    Ok(budget)
}
