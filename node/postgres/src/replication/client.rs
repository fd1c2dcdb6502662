//! Replication commands: identify the server, read timeline history, create slots and start
//! streaming.

use std::sync::Arc;
use std::time::Duration;

use postgres_protocol::message::backend::Message;
use tidewire_cdc::decode::Charset;
use tidewire_cdc::values::facts::{ServerFacts, TimelineEnd};
use tidewire_shared::{Fault, FaultKind, Lsn};

use super::feedback::{Feedback, StreamProgress};
use super::reader::StreamReader;
use crate::fault::{ServerError, protocol_error};
use crate::quote;
use crate::session::{PostgresHost, ServerSession, SessionLogin};
use crate::transport::Transport;
use crate::wire::{BackendMessage, TextRow, WireConnection, with_timeout};

/// The kind of slot to create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewSlot {
    /// A slot that outlives the session.
    Persistent {
        /// Whether the slot is synchronized to standbys (17+).
        failover: bool,
    },
    /// A slot that is dropped when the session ends.
    Temporary,
}

/// The slot, publications and options that the stream and the catch-up by SQL share.
#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) slot: String,
    pub(super) publications: Vec<String>,
    pub(super) wants_messages: bool,
    /// The database's encoding, if the server must not convert text.
    pub(super) charset: Option<Charset>,
    pub(super) progress: Arc<StreamProgress>,
}

/// A replication connection before it streams.
#[derive(Debug)]
pub struct ReplicationClient {
    pub(crate) wire: WireConnection,
    wal_level: String,
    /// `wal_sender_timeout`; zero if disabled.
    sender_timeout: Duration,
    wants_messages: bool,
    charset: Option<Charset>,
}

impl ServerSession for ReplicationClient {
    fn in_recovery(&self) -> bool {
        self.wire.in_recovery()
    }
}

impl ReplicationClient {
    pub(crate) async fn open(
        login: &SessionLogin,
        host: &PostgresHost,
        transport: Transport,
    ) -> Result<Self, Fault> {
        let mut wire = WireConnection::open(login, host, transport, true).await?;
        let host = wire.host.clone();
        let settings = "SELECT current_setting('wal_level'), \
            (SELECT setting FROM pg_settings WHERE name = 'wal_sender_timeout')";
        let row = first(wire.query(&host, settings).await?, &host)?;
        let mut columns = row.into_iter();
        let mut next = || columns.next().flatten().unwrap_or_default();
        let wal_level = next();
        let timeout = next();
        Ok(Self {
            wire,
            wal_level,
            sender_timeout: Duration::from_millis(number(&timeout, &host)?),
            wants_messages: false,
            charset: None,
        })
    }

    /// Returns the server's `host:port`.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.wire.host
    }

    /// Returns the PID of this connection's walsender.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.wire.pid
    }

    /// Whether the server is on this machine and the connection is not encrypted.
    #[must_use]
    pub fn is_local_plaintext(&self) -> bool {
        self.wire.transport.is_local_plaintext()
    }

    /// `server_version_num`, like 150018.
    #[must_use]
    pub fn version_num(&self) -> u32 {
        self.wire.server.version_num
    }

    /// Runs `IDENTIFY_SYSTEM` and combines the result with the settings read at login.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection fails or times out.
    pub async fn server(&mut self) -> Result<ServerFacts, Fault> {
        let host = self.wire.host.clone();
        let row = first(self.wire.command(&host, "IDENTIFY_SYSTEM").await?, &host)?;
        let column = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        Ok(ServerFacts {
            system_id: number(&column(0), &host)?,
            timeline: number(&column(1), &host)?,
            flush_lsn: number(&column(2), &host)?,
            version_num: self.version_num(),
            in_recovery: self.in_recovery(),
            wal_level: self.wal_level.clone(),
        })
    }

    /// Returns the end of the WAL that a standby has replayed, or had when it was promoted.
    pub(super) async fn replayed(&mut self) -> Result<Lsn, Fault> {
        let host = self.wire.host.clone();
        let query = "SELECT coalesce(pg_last_wal_replay_lsn(), '0/0')";
        let mut row = first(self.wire.command(&host, query).await?, &host)?;
        number(&row.pop().flatten().unwrap_or_default(), &host)
    }

    /// The history of `timeline`: the end of each timeline before it, oldest first; none for 1.
    ///
    /// # Errors
    /// `SourceState` when the server has no such history.
    pub async fn timeline_history(&mut self, timeline: u32) -> Result<Vec<TimelineEnd>, Fault> {
        if timeline <= 1 {
            return Ok(Vec::new());
        }
        let object = format!("timeline {timeline} of {}", self.wire.host);
        let command = format!("TIMELINE_HISTORY {timeline}");
        let row = first(self.wire.command(&object, &command).await?, &object)?;
        let content = row.get(1).cloned().flatten().unwrap_or_default();
        parse_history(&content)
            .ok_or_else(|| protocol_error(&object, "cannot parse the timeline history"))
    }

    /// Creates a logical slot for `pgoutput` and returns its consistent point. Waits for every open
    /// transaction; `crate::slot::create` limits that wait.
    ///
    /// # Errors
    /// `SourceState` when a slot of that name exists; `SourceBusy` when none is free.
    pub async fn create_slot(&mut self, name: &str, kind: NewSlot) -> Result<Lsn, Fault> {
        let quoted = quote::slot(name)?;
        let options = match (self.version_num(), kind) {
            (170_000.., NewSlot::Persistent { failover: true }) => "(SNAPSHOT 'nothing', FAILOVER)",
            (150_000.., _) => "(SNAPSHOT 'nothing')",
            _ => "NOEXPORT_SNAPSHOT",
        };
        let temporary = if kind == NewSlot::Temporary { "TEMPORARY " } else { "" };
        let object = format!("slot {name}");
        let command =
            format!("CREATE_REPLICATION_SLOT {quoted} {temporary}LOGICAL pgoutput {options}");
        let row = first(self.wire.query(&object, &command).await?, &object)?;
        number(&row.get(1).cloned().flatten().unwrap_or_default(), &object)
    }

    /// Enables or disables synchronization of an inactive slot to standbys (17+).
    ///
    /// # Errors
    /// `SourceBusy` if the slot is active; `SourceState` if it does not exist.
    pub async fn set_failover(&mut self, name: &str, failover: bool) -> Result<(), Fault> {
        let quoted = quote::slot(name)?;
        let command = format!("ALTER_REPLICATION_SLOT {quoted} (FAILOVER {failover})");
        self.wire.command(&format!("slot {name}"), &command).await.map(|_| ())
    }

    /// Makes the server stream text unconverted, in the database's encoding, which `charset`
    /// describes.
    pub fn disable_conversion(&mut self, charset: Charset) {
        self.charset = Some(charset);
    }

    /// Makes the stream include logical decoding messages (14+).
    pub fn request_messages(&mut self) {
        self.wants_messages = true;
    }

    /// Streams transactions committed after `start` from `slot`, using pgoutput protocol 1.
    ///
    /// The server starts at the later of `start` and the slot's `confirmed_flush`, and silently
    /// accepts a `start` beyond the end of WAL. The caller must validate both first
    /// (docs/development/delivery.md).
    ///
    /// # Errors
    /// `SourceState` if the slot is unusable; `SourceBusy` if it is active.
    pub async fn start(
        mut self,
        slot: &str,
        start: Lsn,
        publications: &[&str],
    ) -> Result<(StreamReader, Feedback), Fault> {
        let subscription = Arc::new(Subscription {
            slot: slot.to_owned(),
            publications: publications.iter().map(|name| (*name).to_owned()).collect(),
            wants_messages: self.wants_messages,
            charset: self.charset.take(),
            progress: Arc::default(),
        });
        let feedback = Feedback::new(Arc::clone(&subscription.progress));
        Ok((self.subscribe(subscription, start).await?, feedback))
    }

    pub(super) async fn subscribe(
        mut self,
        subscription: Arc<Subscription>,
        start: Lsn,
    ) -> Result<StreamReader, Fault> {
        if subscription.charset.is_some() {
            self.wire.disable_conversion(subscription.charset.clone()).await?;
        }

        let quoted = quote::slot(&subscription.slot)?;
        let object = format!("slot {}", subscription.slot);
        let publications = quote::publication_names(&subscription.publications)?;
        let messages = if subscription.wants_messages { ", messages 'true'" } else { "" };
        let command = format!(
            "START_REPLICATION SLOT {quoted} LOGICAL {start} \
             (proto_version '1', publication_names {publications}{messages})"
        );

        let host = self.wire.host.clone();
        let response = async {
            self.wire.send_query(&command).await?;
            self.wire.receive().await
        };
        match with_timeout(&host, response).await? {
            BackendMessage::CopyBoth => {
                StreamReader::begin(self.wire, self.sender_timeout, subscription, start)
            }
            BackendMessage::Message(Message::ErrorResponse(body)) => {
                Err(ServerError::from_response(&body).fault(&object, &self.wire.session))
            }
            BackendMessage::Message(_) => {
                Err(protocol_error(&object, "unexpected response to START_REPLICATION"))
            }
        }
    }
}

fn first(rows: Vec<TextRow>, object: &str) -> Result<TextRow, Fault> {
    rows.into_iter().next().ok_or_else(|| protocol_error(object, "the server returned no rows"))
}

fn number<T: std::str::FromStr>(text: &str, object: &str) -> Result<T, Fault> {
    text.parse().map_err(|_| {
        Fault::new(FaultKind::Decode, object, format!("`{}` is not a number", text.escape_debug()))
    })
}

/// Parses a timeline history file. Each line has a timeline, its switch position and a reason; `#`
/// begins a comment.
fn parse_history(content: &str) -> Option<Vec<TimelineEnd>> {
    let lines =
        content.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(parse_history_line).collect()
}

fn parse_history_line(line: &str) -> Option<TimelineEnd> {
    let mut fields = line.split_whitespace();
    let timeline = fields.next()?.parse().ok()?;
    Some(TimelineEnd { timeline, switch_lsn: fields.next()?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_timeline_history() {
        let text = "1\t0/3037048\tno recovery target specified\n\n# note\n2\tA/10\tx\n";
        let ends = parse_history(text).expect("history");
        assert_eq!(ends[0], TimelineEnd { timeline: 1, switch_lsn: Lsn(0x303_7048) });
        assert_eq!(ends[1], TimelineEnd { timeline: 2, switch_lsn: Lsn(0xA_0000_0010) });
        assert!(parse_history("one\t0/1").is_none());
    }
}
