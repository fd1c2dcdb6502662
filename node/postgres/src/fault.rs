//! Converts PostgreSQL errors, I/O errors and timeouts to `Fault`.
//!
//! Only the SQLSTATE and primary message are kept, because DETAIL and CONTEXT contain row values.
//! The message is also dropped for classes 22 (data) and 23 (constraints).
//!
//! This is the only module that matches on the text of PostgreSQL or poolers. It
//! does so where one SQLSTATE has several causes. Other text falls back to the SQLSTATE's remedy.

use std::io;
use std::time::Duration;

use postgres_protocol::message::backend::ErrorResponseBody;
use rustls::AlertDescription;
use tidewire_cdc::values::identifier::identifier;
use tidewire_cdc::values::remedy::rewind_remedy;
use tidewire_shared::{Fault, FaultKind, Remedy, WalRewindTarget};
use tokio_postgres::fallible_iterator::FallibleIterator;

use crate::session::SessionName;

/// The remedy for an endpoint that does not pass the replication protocol through.
pub(crate) const CONNECT_DIRECTLY: &str = "set source.hosts to the primary's own endpoint: connection \
    poolers and read/write-splitting proxies do not support logical replication";

/// A server error with row values removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerError {
    pub(crate) code: String,
    message: String,
    /// Whether the error arose while pgoutput was writing a row change.
    is_in_change: bool,
}

impl ServerError {
    pub(crate) fn new(code: &str, message: &str) -> Self {
        let is_safe = !code.starts_with("22") && !code.starts_with("23");
        let message = if is_safe { message } else { "the server rejected a value" };
        Self { code: code.to_owned(), message: message.to_owned(), is_in_change: false }
    }

    pub(crate) fn from_response(body: &ErrorResponseBody) -> Self {
        let mut code = String::new();
        let mut message = String::new();
        let mut is_in_change = false;
        let mut fields = body.fields();
        while let Ok(Some(field)) = fields.next() {
            let text = || String::from_utf8_lossy(field.value_bytes()).into_owned();
            match field.type_() {
                b'C' => code = text(),
                b'M' => message = text(),
                // The names of the plugin and of its callback are the same in every locale.
                b'W' => {
                    let context = text();
                    let after_plugin = context.rsplit_once("pgoutput").map(|(_, rest)| rest);
                    is_in_change = after_plugin.is_some_and(|rest| rest.contains("change"));
                }
                _ => {}
            }
        }
        Self { is_in_change, ..Self::new(&code, &message) }
    }

    /// Whether a value or a message would exceed 1 GiB, which is the most that the server
    /// allocates.
    pub(crate) fn exceeds_allocation_limit(&self) -> bool {
        self.code == "54000"
            || (self.code == "XX000"
                && self.message.starts_with("invalid memory alloc request size"))
    }

    /// Whether decoding has met a row whose text is too large to send. Every attempt fails at that
    /// row.
    pub(crate) fn is_unsendable_change(&self) -> bool {
        self.is_in_change && self.exceeds_allocation_limit()
    }

    /// Whether `output_plugin_libraries` lacks pgoutput.
    fn refuses_plugin(&self) -> bool {
        self.code == "42501" && self.message.contains("pgoutput")
    }

    /// Whether a server (17+) ended the stream at shutdown because a synchronized standby is
    /// disconnected. The setting's name appears in the message in every locale.
    fn waits_for_standby(&self) -> bool {
        self.code == "55000" && self.message.contains("synchronized_standby_slots")
    }

    /// Whether the error shows a connection pooler, which either rejects our startup parameters or
    /// ignores them, so that the server parses a replication command as SQL.
    fn is_from_pooler(&self) -> bool {
        match self.code.as_str() {
            "08P01" => self.message.contains("startup parameter"),
            "0A000" => self.message.contains("Proxy"),
            "42601" => self.message.contains("IDENTIFY_SYSTEM"),
            _ => false,
        }
    }

    /// Returns the GRANT for a permission error that names an object. Only English messages are
    /// recognized.
    fn grant(&self, role: &str) -> Option<Remedy> {
        if self.code != "42501" {
            return None;
        }
        let refused = self.message.strip_prefix("permission denied for ");
        let (kind, name) = refused?.split_once(' ')?;
        // Only the error for a missing CONNECT privilege quotes the database name.
        let quoted = name.strip_prefix('"').and_then(|name| name.strip_suffix('"'));
        let privilege = match (kind, quoted) {
            ("schema", _) => format!("USAGE ON SCHEMA {}", identifier(name)),
            ("database", Some(name)) => format!("CONNECT ON DATABASE {}", identifier(name)),
            ("database", None) => format!("CREATE ON DATABASE {}", identifier(name)),
            _ => return None,
        };
        Some(Remedy::run(
            "grant the privilege",
            format!("GRANT {privilege} TO {};", identifier(role)),
        ))
    }

    /// Converts to a `Fault` for `object`. Authentication errors name `session`, the role and host,
    /// instead.
    pub(crate) fn fault(&self, object: &str, session: &SessionName) -> Fault {
        let (kind, remedy) = if self.waits_for_standby() {
            let remedy =
                "reconnect the standby, or remove its slot from synchronized_standby_slots";
            (FaultKind::SourceBusy, remedy.into())
        } else if self.refuses_plugin() {
            let remedy = "add pgoutput to output_plugin_libraries, and reload the server";
            (FaultKind::SourceDenied, remedy.into())
        } else if self.is_from_pooler() {
            (FaultKind::SourceUnreachable, CONNECT_DIRECTLY.into())
        } else {
            let (kind, remedy) = classify(&self.code);
            (kind, self.grant(&session.role).unwrap_or(remedy))
        };
        let denied = self.code.starts_with("28");
        let object = if denied { session.to_string() } else { object.to_owned() };
        let message = format!("{} (SQLSTATE {})", self.message, self.code);
        Fault::new(kind, object, message).remedy(remedy)
    }
}

/// Maps an SQLSTATE to an error kind and remedy.
fn classify(code: &str) -> (FaultKind, Remedy) {
    let (kind, prose) = match code {
        "42501" => (
            FaultKind::SourceDenied,
            "give the role REPLICATION, CREATE on the database and ownership of the tables, or \
             use an existing slot and publication",
        ),
        // Managed services are read-only for a moment during a switchover or while storage grows.
        "25006" => (
            FaultKind::SourceBusy,
            "if the server stays read-only, check default_transaction_read_only, the server's \
             free storage, and that source.hosts names the primary",
        ),
        "3D000" => (FaultKind::SourceState, "specify an existing database"),
        "53300" => (
            FaultKind::SourceBusy,
            "close sessions, or raise the limit: max_connections, max_wal_senders, or the \
             CONNECTION LIMIT of the role or the database",
        ),
        "53400" => (FaultKind::SourceBusy, "raise max_replication_slots or drop unused slots"),
        // A WAL segment can be missing briefly after a promotion. If it is gone permanently, the
        // next slot check reports the slot as lost.
        "58P01" => {
            let skip = rewind_remedy(
                "if the file cannot be restored, skip the lost changes",
                WalRewindTarget::Now,
            );
            return (
                FaultKind::SourceBusy,
                Remedy::from("restore the file from the archive").or(skip),
            );
        }
        // A read-only instance answers with this code while an endpoint switches over. An
        // invalidated slot causes it too, and the next slot check reports the invalidation.
        "55000" => (
            FaultKind::SourceBusy,
            "if it persists, fix the reported problem, and check that source.hosts names the primary",
        ),
        "42704" | "42P01" | "42710" => {
            let recover = Remedy::recover(
                "skip the affected changes and repair the tables, if the WAL cannot be decoded \
                 without a dropped object, as after pg_restore --clean",
            );
            return (FaultKind::SourceState, Remedy::from("fix the reported problem").or(recover));
        }
        "55006" | "55P03" | "57014" | "58030" => (FaultKind::SourceBusy, ""),
        _ => match code.get(..2) {
            Some("28") => (
                FaultKind::SourceLogin,
                "check user, password and tls.cert, and that pg_hba.conf has a line for this database and role",
            ),
            Some("08") => (FaultKind::SourceUnreachable, ""),
            Some("40" | "53" | "57" | "XX") => (FaultKind::SourceBusy, ""),
            _ => (FaultKind::SourceState, "fix the problem that PostgreSQL reported"),
        },
    };
    (kind, prose.into())
}

/// Converts the error of a query on `object`.
pub(crate) fn query_error(
    error: &tokio_postgres::Error,
    object: &str,
    session: &SessionName,
) -> Fault {
    match error.as_db_error() {
        Some(db) => ServerError::new(db.code().code(), db.message()).fault(object, session),
        None if error.is_closed() => {
            connection_error(&session.to_string(), "the connection was closed")
        }
        None => {
            let source = std::error::Error::source(error);
            match source.and_then(|e| e.downcast_ref::<io::Error>()) {
                Some(error) => io_error(error, &session.to_string()),
                None => connection_error(&session.to_string(), error),
            }
        }
    }
}

/// Converts an I/O error. A TLS certificate or access alert means that the server rejected the
/// client certificate. With TLS 1.3, the alert arrives on the first read.
pub(crate) fn io_error(error: &io::Error, host: &str) -> Fault {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::AlertReceived(alert)) = tls else {
        return connection_error(host, error);
    };
    let certificate_rejected = matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateRequired
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
    );
    if !certificate_rejected {
        return connection_error(host, error);
    }
    let message = format!("the server rejected the client certificate ({alert:?})");
    Fault::new(FaultKind::SourceLogin, host, message)
        .remedy("set tls.cert and tls.key to a certificate signed by a CA that the server trusts")
}

/// Returns the error for a failed connection.
pub(crate) fn connection_error(host: &str, message: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::SourceUnreachable, host, message)
        .remedy("check that the server is running and reachable from this node")
}

/// The error for a host that has not completed a connection within `limit`.
pub(crate) fn no_response(host: &str, limit: Duration) -> Fault {
    connection_error(host, format!("no response within {limit:?}"))
}

/// The error for a host in recovery. It is retried like a connection error because the host may be
/// promoted.
pub(crate) fn standby(host: &str) -> Fault {
    Fault::new(FaultKind::SourceUnreachable, host, "is a standby, and a task needs the primary")
        .remedy("add the primary (the writer endpoint) to source.hosts, or promote this standby")
}

/// Returns the error for data that violates the PostgreSQL protocol.
pub(crate) fn protocol_error(host: &str, message: impl std::fmt::Display) -> Fault {
    Fault::new(FaultKind::Decode, host, message)
        .remedy("connect to PostgreSQL itself, not to a pooler or another service")
}

#[cfg(test)]
mod tests {
    use postgres_protocol::message::backend::Message;

    use super::*;

    fn session() -> SessionName {
        SessionName { role: "tide".into(), host: "db:5432".into() }
    }

    #[test]
    fn absent_standby_at_shutdown_is_retried() {
        let message = "replication slot \"standby\" specified in parameter \
                       \"synchronized_standby_slots\" does not have active_pid";
        let fault = ServerError::new("55000", message).fault("slot s", &session());
        assert_eq!(fault.kind, FaultKind::SourceBusy);
        assert!(fault.remedy.text().contains("reconnect the standby"));
    }

    #[test]
    fn permission_error_suggests_grant() {
        let remedy =
            |message| ServerError::new("42501", message).fault("db:5432", &session()).remedy;
        for (refused, privilege) in [
            ("permission denied for schema Sales", r#"USAGE ON SCHEMA "Sales""#),
            (r#"permission denied for database "shop""#, r#"CONNECT ON DATABASE "shop""#),
            ("permission denied for database shop", r#"CREATE ON DATABASE "shop""#),
        ] {
            let grant = format!(r#"GRANT {privilege} TO "tide";"#);
            assert_eq!(remedy(refused).steps()[0].choices[0].commands, [grant]);
        }
        assert!(remedy("must be owner of table t").text().contains("ownership of the tables"));
    }

    #[test]
    fn refused_plugin_names_the_setting() {
        let message = r#"library "pgoutput" may not be used as an output plugin"#;
        let fault = ServerError::new("42501", message).fault("slot s", &session());
        assert!(fault.remedy.text().contains("output_plugin_libraries"), "{fault}");
    }

    #[test]
    fn only_a_failed_change_is_unsendable() {
        let is_unsendable = |code: &str, message: &str, context: &str| {
            let fields = format!("C{code}\0M{message}\0W{context}\0\0");
            let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
            let bytes = [b"E", &length[..], fields.as_bytes()].concat();
            let Ok(Some(Message::ErrorResponse(body))) = Message::parse(&mut bytes[..].into())
            else {
                panic!("not an error response");
            };
            ServerError::from_response(&body).is_unsendable_change()
        };
        let context = |callback: &str| {
            format!(r#"slot "changes", output plugin "pgoutput", in the {callback} callback"#)
        };
        let allocation = "invalid memory alloc request size 1080000003";
        assert!(is_unsendable("XX000", allocation, &context("change")));
        assert!(is_unsendable("54000", "out of memory", &context("change")));
        assert!(!is_unsendable("XX000", allocation, &context("commit")));
        assert!(!is_unsendable("XX000", allocation, ""));
        assert!(!is_unsendable("53200", "out of memory", &context("change")));
    }

    fn kind(code: &str) -> FaultKind {
        ServerError::new(code, "m").fault("o", &session()).kind
    }

    #[test]
    fn sqlstates_map_to_error_kinds() {
        assert_eq!(kind("28P01"), FaultKind::SourceLogin);
        assert_eq!(kind("28000"), FaultKind::SourceLogin);
        assert_eq!(kind("53300"), FaultKind::SourceBusy);
        assert_eq!(kind("55000"), FaultKind::SourceBusy);
        assert_eq!(kind("57P03"), FaultKind::SourceBusy);
        assert_eq!(kind("58P01"), FaultKind::SourceBusy);
        assert_eq!(kind("57P01"), FaultKind::SourceBusy);
        assert_eq!(kind("42704"), FaultKind::SourceState);
        assert_eq!(kind(""), FaultKind::SourceState);
    }

    #[test]
    fn row_values_are_redacted() {
        let fault =
            ServerError::new("22P02", "invalid input: \"4111 1111\"").fault("t", &session());
        assert!(!fault.message.contains("4111"));
    }
}
