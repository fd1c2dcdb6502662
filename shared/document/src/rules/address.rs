//! Host and broker addresses, Kafka listener schemes and PostgreSQL URLs.
//!
//! Errors here never quote their input, because any part of a mistyped address may be a password.

use percent_encoding::percent_decode_str;
use tidewire_shared::documents::connection::{KAFKA_PORT, POSTGRES_PORT};
use tidewire_shared::documents::schema::{Brokers, Hosts};

use super::ShortOrLong;
use crate::DocumentProblem;
use crate::cursor::DocumentCursor;
use crate::node::DocumentNode;
use crate::registry::RuleRegistry;

type Addresses = ShortOrLong<String, Vec<String>>;

pub(super) fn register(types: &mut RuleRegistry) {
    types
        .of::<Hosts>()
        .form(|at, _: Addresses| Some(read_addresses(at, POSTGRES_PORT, |host| host)));
    types.of::<Brokers>().form(|at, _: Addresses| {
        Some(read_addresses(at, KAFKA_PORT, |broker| {
            listener(broker).map_or(broker, |(_, address)| address)
        }))
    });
}

/// Returns the entries of a list, or a single string.
fn entries<'a>(at: &DocumentCursor<'a>) -> impl Iterator<Item = DocumentCursor<'a>> + use<'a> {
    at.items().chain(at.node.text().map(|_| at.clone()))
}

/// Reads addresses, and adds `port` to those that have none. In a text, an entry may have several
/// addresses, separated by commas, and each may have a scheme. A spec is used as it is, so each of
/// its entries must be one plain address.
fn read_addresses(
    at: &DocumentCursor<'_>,
    port: u16,
    strip_scheme: fn(&str) -> &str,
) -> Vec<String> {
    if at.node.is_empty() {
        at.error("is empty", "add at least one entry");
    }
    let mut addresses = Vec::new();
    for entry in entries(at) {
        let parsed = if at.report.from_spec {
            parse_address(entry.text(), port).map(|address| vec![address])
        } else {
            entry
                .text()
                .split(',')
                .map(|part| parse_address(strip_scheme(part.trim()), port))
                .collect()
        };
        addresses.extend(entry.ok(parsed).unwrap_or_default());
    }
    addresses
}

fn parse_address(text: &str, default_port: u16) -> Result<String, DocumentProblem> {
    if text.contains(['@', '=']) || text.contains("://") {
        return Err(DocumentProblem::new(
            "is a connection string, not an address",
            "use HOST:PORT; a PostgreSQL URL belongs in `url`",
        ));
    }
    let (host, port) = match text.find(']') {
        Some(bracket) if text.starts_with('[') => text.split_at(bracket + 1),
        _ => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    if host.is_empty() || host.contains(char::is_whitespace) || host.contains(['/', ',', '?', '{'])
    {
        return Err(DocumentProblem::new("is not a valid address", "use HOST:PORT"));
    }
    if port.is_empty() {
        return Ok(format!("{host}:{default_port}"));
    }
    match port.strip_prefix(':').map(str::parse::<u16>) {
        Some(Ok(port @ 1..)) => Ok(format!("{host}:{port}")),
        _ => Err(DocumentProblem::new(
            "has an invalid port",
            "use HOST:PORT with a port from 1 to 65535",
        )),
    }
}

/// Splits `SASL_SSL://host:port` into a security protocol and an address.
fn listener(text: &str) -> Option<(&'static str, &str)> {
    let (scheme, address) = text.trim().split_once("://")?;
    let mut protocols = ["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"].into_iter();
    Some((protocols.find(|protocol| protocol.eq_ignore_ascii_case(scheme))?, address))
}

/// Sets `security.protocol` from the schemes in `brokers`. They must all agree, so that a
/// connection is never less secure than any part of the document says.
pub(super) fn expand_listeners(at: &DocumentCursor<'_>) -> Option<DocumentNode> {
    let brokers = at.key("brokers");
    let mut schemes =
        entries(&brokers).flat_map(|entry| entry.text().split(',')).filter_map(listener);
    let (scheme, _) = schemes.next()?;
    if schemes.any(|(other, _)| other != scheme) {
        return brokers.fail("mixes security protocols", "use the same scheme for every broker");
    }
    let protocol = at.key("security").key("protocol");
    if !protocol.node.is_null() && !protocol.text().eq_ignore_ascii_case(scheme) {
        let problem = format!("differs from {}:// in `brokers`", scheme.to_uppercase());
        return protocol.fail(problem, "use the protocol of the brokers' listener in both places");
    }
    let mut section = at.node.clone();
    section.set(
        "security.protocol",
        DocumentNode { position: brokers.position, ..DocumentNode::of(scheme) },
    );
    Some(section)
}

/// Describes the `url` key.
pub(super) const URL: &str = "`postgres://USER:PASSWORD@HOST:PORT/DATABASE?sslmode=MODE`, in place \
    of the keys for the parts that it contains.";

/// The supported parameters of a URL, and the keys that they set.
const PARAMETERS: [(&str, &str); 7] = [
    ("dbname", "database"),
    ("user", "user"),
    ("password", "password"),
    ("sslmode", "tls.mode"),
    ("sslrootcert", "tls.ca"),
    ("sslcert", "tls.cert"),
    ("sslkey", "tls.key"),
];

/// Replaces `url` with the keys that it stands for.
pub(super) fn expand_url(at: &DocumentCursor<'_>) -> Option<DocumentNode> {
    let url = at.has("url").then(|| at.key("url"))?;
    if at.has("connection") {
        return url.fail("cannot be combined with a connection", "keep one of them");
    }
    let mut section = at.node.clone();
    section.splice("url", []);
    for (path, text) in url.ok(url_keys(url.text()))? {
        if path.split('.').try_fold(&section, DocumentNode::get).is_some() {
            return url.fail(format!("sets {path}, which is already set"), "set it in one place");
        }
        let path = if path == "password" { "password.value" } else { path };
        section.set(path, DocumentNode { position: url.position, ..DocumentNode::of(text) });
    }
    Some(section)
}

/// Returns the database that a URL names. Returns `None` for an invalid URL, which [`expand_url`]
/// reports.
pub(crate) fn database_in_url(url: &str) -> Option<String> {
    url_keys(url).ok()?.into_iter().find(|(key, _)| *key == "database").map(|(_, name)| name)
}

/// Parses a libpq connection URI. Generic URL parsers reject its list of hosts.
fn url_keys(url: &str) -> Result<Vec<(&'static str, String)>, DocumentProblem> {
    let Some(("postgres" | "postgresql", rest)) = url.split_once("://") else {
        let remedy =
            "use postgres://USER@HOST:PORT/DATABASE; a secret reference goes in `password`";
        return Err(DocumentProblem::new("is not a PostgreSQL URL", remedy));
    };

    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    if database.contains('@') || query.contains('@') || !has_valid_escapes(url) {
        return Err(invalid_encoding());
    }

    let mut keys =
        vec![("hosts", hosts), ("user", user), ("password", password), ("database", database)];
    keys.retain(|(_, value)| !value.is_empty());
    // Tidewire always connects to the host that accepts writes.
    let implied = ["", "target_session_attrs=read-write", "target_session_attrs=primary"];
    for parameter in query.split('&').filter(|parameter| !implied.contains(parameter)) {
        if parameter == "sslrootcert=system" {
            return Err(DocumentProblem::new(
                "sets sslrootcert=system",
                "use sslmode=verify-full instead",
            ));
        }
        let (name, value) = parameter.split_once('=').unwrap_or_default();
        let Some((_, key)) = PARAMETERS.iter().find(|(known, _)| *known == name) else {
            let remedy = format!("use only {}", PARAMETERS.map(|(name, _)| name).join(", "));
            return Err(DocumentProblem::new("has an unsupported parameter", remedy));
        };
        keys.push((key, value));
    }

    keys.into_iter()
        .map(|(key, encoded)| {
            let decoded =
                percent_decode_str(encoded).decode_utf8().map_err(|_| invalid_encoding())?;
            Ok((key, decoded.into_owned()))
        })
        .collect()
}

/// Whether two hexadecimal digits follow each `%`.
fn has_valid_escapes(url: &str) -> bool {
    url.split('%')
        .skip(1)
        .all(|rest| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2)
}

fn invalid_encoding() -> DocumentProblem {
    let remedy = "write @ as %40, / as %2F, ? as %3F and % as %25 in names and passwords";
    DocumentProblem::new("is not correctly percent-encoded", remedy)
}
