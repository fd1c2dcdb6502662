//! A session that uses the simple query protocol directly, for replication commands and for reading
//! rows as unconverted text.

mod login;
mod settings;

use std::str;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::message::backend::{DataRowBody, Header, Message};
use tidewire_cdc::decode::Charset;
use tidewire_cdc::values::oversized::{MessageShortener, RowMessage};
use tidewire_shared::Fault;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_postgres::fallible_iterator::FallibleIterator;

use self::settings::ServerState;
use crate::fault::{ServerError, connection_error, io_error, protocol_error};
use crate::session::{PostgresHost, ServerSession, SessionLogin, SessionName};
use crate::transport::Transport;

/// Maximum size of a message other than a row.
const MAX_MESSAGE_BYTES: usize = 16 << 20;
/// Maximum size of a row, which is also the server's limit.
const MAX_ROW_BYTES: usize = 1 << 30;
/// How much is read from the socket at a time.
const READ_BYTES: usize = 128 << 10;
/// The time limit of a command. It detects a frozen backend, whose connection stays open.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// One row of a simple query: every column as text.
pub(crate) type TextRow = Vec<Option<String>>;

/// A backend message, or `CopyBothResponse`, which `postgres-protocol` does not parse.
pub(crate) enum BackendMessage {
    Message(Message),
    CopyBoth,
}

/// What a session is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionPurpose {
    /// Short statements, which `tokio-postgres` sends.
    Sql,
    /// Reading rows as text.
    Rows,
    /// Logical replication.
    Replication,
}

/// A connection in request-response mode.
#[derive(Debug)]
pub(crate) struct WireConnection {
    pub(crate) transport: Transport,
    pub(crate) inbox: BytesMut,
    pub(crate) host: String,
    pub(crate) session: SessionName,
    /// The encoding of commands once the server no longer converts text; `None` for UTF-8.
    charset: Option<Charset>,
    /// Whether the server sends text in its own encoding.
    pub(crate) raw_text: bool,
    /// The backend's process ID.
    pub(crate) pid: i32,
    pub(crate) server: ServerState,
    /// The row size above which oversized values are left out.
    pub(crate) row_limit: usize,
    /// The kind of message that a row above `row_limit` contains.
    pub(crate) row_kind: RowMessage,
    /// Removes the oversized values of a row above `row_limit`. It is set only while such a row is
    /// being received.
    shortener: Option<MessageShortener>,
}

impl ServerSession for WireConnection {
    fn in_recovery(&self) -> bool {
        self.server.in_recovery
    }
}

impl WireConnection {
    /// Logs in, and pins the settings of the session.
    pub(crate) async fn log_in(
        login: &SessionLogin,
        host: &PostgresHost,
        transport: Transport,
        purpose: SessionPurpose,
    ) -> Result<Self, Fault> {
        let mut wire = Self::new(login, host, transport);
        wire.pid = login::log_in(&mut wire, login, host, purpose).await?;
        wire.server = settings::pin(&mut wire).await?;
        Ok(wire)
    }

    /// Whether the server answers a startup message by saying that it accepts no connections now.
    /// Like `pg_isready`, this does not log in.
    pub(crate) async fn is_rejecting(
        login: &SessionLogin,
        host: &PostgresHost,
        transport: Transport,
    ) -> Result<bool, Fault> {
        const CANNOT_CONNECT_NOW: &str = "57P03";
        let mut wire = Self::new(login, host, transport);
        login::send_startup(&mut wire, login, SessionPurpose::Sql).await?;
        let BackendMessage::Message(Message::ErrorResponse(body)) = wire.receive().await? else {
            return Ok(false);
        };
        Ok(ServerError::from_response(&body).code == CANNOT_CONNECT_NOW)
    }

    fn new(login: &SessionLogin, host: &PostgresHost, transport: Transport) -> Self {
        Self {
            transport,
            inbox: BytesMut::new(),
            host: host.to_string(),
            session: login.session(host),
            charset: None,
            raw_text: false,
            pid: 0,
            server: ServerState::default(),
            row_limit: usize::MAX,
            row_kind: RowMessage::DataRow,
            shortener: None,
        }
    }

    /// Logs in to read rows, as a walsender if `replication` is set.
    pub(crate) async fn open(
        login: &SessionLogin,
        host: &PostgresHost,
        transport: Transport,
        replication: bool,
    ) -> Result<Self, Fault> {
        let purpose = if replication { SessionPurpose::Replication } else { SessionPurpose::Rows };
        let mut wire = Self::log_in(login, host, transport, purpose).await?;
        if wire.server.is_sql_ascii {
            // SQL_ASCII text can contain any bytes. With a UTF-8 client encoding, the server would
            // fail at the first invalid value, so request raw bytes and validate them on the node.
            wire.disable_conversion(None).await?;
        }
        Ok(wire)
    }

    /// Makes the server send text in the database's encoding, which `charset` describes.
    pub(crate) async fn disable_conversion(
        &mut self,
        charset: Option<Charset>,
    ) -> Result<(), Fault> {
        self.command("client_encoding", "SET client_encoding TO 'SQL_ASCII'").await?;
        self.charset = charset;
        self.raw_text = true;
        Ok(())
    }

    /// Like [`Self::query`], with a timeout.
    pub(crate) async fn command(
        &mut self,
        object: &str,
        text: &str,
    ) -> Result<Vec<TextRow>, Fault> {
        let host = self.host.clone();
        with_timeout(&host, self.query(object, text)).await
    }

    pub(crate) async fn send(&mut self, message: &[u8]) -> Result<(), Fault> {
        let sent = async {
            self.transport.write_all(message).await?;
            self.transport.flush().await
        };
        sent.await.map_err(|error| io_error(&error, &self.host))
    }

    /// Returns the next message, skipping notices and parameter status reports.
    pub(crate) async fn receive(&mut self) -> Result<BackendMessage, Fault> {
        loop {
            if let Some(received) = self.parse()? {
                match received {
                    BackendMessage::Message(
                        Message::NoticeResponse(_) | Message::ParameterStatus(_),
                    ) => {
                        continue;
                    }
                    received => return Ok(received),
                }
            }
            if self.inbox.capacity() - self.inbox.len() < READ_BYTES / 8 {
                self.inbox.reserve(READ_BYTES);
            }
            let read = self.transport.read_buf(&mut self.inbox).await;
            if read.map_err(|error| io_error(&error, &self.host))? == 0 {
                return Err(connection_error(&self.host, "the server closed the connection"));
            }
        }
    }

    /// Takes the next message from the inbox, or returns `None` if it has not arrived completely.
    /// The tag `D` is a DataRow, and `W` a CopyBothResponse. A message's length omits its tag.
    fn parse(&mut self) -> Result<Option<BackendMessage>, Fault> {
        if let Some(shortener) = self.shortener.take() {
            return self.shorten(shortener);
        }

        let header =
            Header::parse(&self.inbox).map_err(|error| protocol_error(&self.host, error))?;
        let Some(header) = header else { return Ok(None) };
        let length = usize::try_from(header.len()).unwrap_or(usize::MAX);
        if length > if header.tag() == b'D' { MAX_ROW_BYTES } else { MAX_MESSAGE_BYTES } {
            return Err(protocol_error(
                &self.host,
                format!("the server's response is too large ({length} bytes)"),
            ));
        }
        if header.tag() == b'D' && length > self.row_limit {
            return self.shorten(MessageShortener::new(self.row_kind, length + 1, self.row_limit));
        }
        if header.tag() == b'W' {
            if self.inbox.len() <= length {
                return Ok(None);
            }
            self.inbox.advance(length + 1);
            return Ok(Some(BackendMessage::CopyBoth));
        }
        let message = Message::parse(&mut self.inbox);
        message
            .map(|m| m.map(BackendMessage::Message))
            .map_err(|error| protocol_error(&self.host, error))
    }

    /// Consumes what has arrived of an oversized row, and returns the row once it is complete.
    fn shorten(
        &mut self,
        mut shortener: MessageShortener,
    ) -> Result<Option<BackendMessage>, Fault> {
        let consumed = shortener.push(&self.inbox);
        self.inbox.advance(consumed.map_err(|error| protocol_error(&self.host, error))?);
        let Some(row) = shortener.finish() else {
            self.shortener = Some(shortener);
            return Ok(None);
        };

        let message = Message::parse(&mut Bytes::from(row).into());
        Ok(message.map_err(|error| protocol_error(&self.host, error))?.map(BackendMessage::Message))
    }

    /// Runs one command by the simple query protocol and returns the rows of its last result.
    pub(crate) async fn query(&mut self, object: &str, text: &str) -> Result<Vec<TextRow>, Fault> {
        self.send_query(text).await?;
        let mut rows = Vec::new();
        let mut failed = None;
        loop {
            let received = match (self.receive().await, &failed) {
                (Ok(received), _) => received,
                // The server disconnects after a fatal error. Report that error instead of the
                // disconnect.
                (Err(_), Some(_)) => break,
                (Err(fault), None) => return Err(fault),
            };
            match received {
                BackendMessage::Message(Message::DataRow(body)) => rows.push(self.columns(&body)?),
                BackendMessage::Message(Message::RowDescription(_)) => rows.clear(),
                BackendMessage::Message(Message::ErrorResponse(body)) => {
                    failed = Some(ServerError::from_response(&body));
                }
                BackendMessage::Message(Message::ReadyForQuery(_)) => break,
                _ => {}
            }
        }
        failed.map_or(Ok(rows), |error: ServerError| Err(error.fault(object, &self.session)))
    }

    pub(crate) async fn send_query(&mut self, text: &str) -> Result<(), Fault> {
        let text = self.encode(text)?;
        // The length of a Query message counts its own 4 bytes and the NUL after the text.
        let length = match u32::try_from(text.len() + 5) {
            Ok(length) if !text.contains(&0) => length,
            _ => return Err(protocol_error(&self.host, "cannot encode a command")),
        };
        self.send(&[b"Q", &length.to_be_bytes()[..], &text, &[0]].concat()).await
    }

    /// Converts text to the encoding that the server expects.
    pub(crate) fn encode(&self, text: &str) -> Result<Vec<u8>, Fault> {
        let Some(charset) = &self.charset else { return Ok(text.into()) };
        charset.encode(text).ok_or_else(|| {
            protocol_error(&self.host, "a name is not valid in the database's encoding")
        })
    }

    pub(crate) fn columns(&self, row: &DataRowBody) -> Result<TextRow, Fault> {
        let mut columns = Vec::new();
        let mut ranges = row.ranges();
        while let Some(range) = ranges.next().map_err(|error| protocol_error(&self.host, error))? {
            let text = range.map(|range| {
                let bytes = row.buffer().get(range).unwrap_or_default();
                str::from_utf8(bytes).map(str::to_owned)
            });
            columns.push(text.transpose().map_err(|error| protocol_error(&self.host, error))?);
        }
        Ok(columns)
    }
}

/// Applies the command timeout to a response.
pub(crate) fn with_timeout<T>(
    host: &str,
    response: impl Future<Output = Result<T, Fault>>,
) -> impl Future<Output = Result<T, Fault>> {
    within(COMMAND_TIMEOUT, host, "a command timed out after", response)
}

/// Fails with a connection error if `step` exceeds `limit`. Its message is `problem` and the limit.
pub(crate) async fn within<T>(
    limit: Duration,
    host: &str,
    problem: &str,
    step: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    timeout(limit, step)
        .await
        .map_err(|_| connection_error(host, format!("{problem} {limit:?}")))?
}
