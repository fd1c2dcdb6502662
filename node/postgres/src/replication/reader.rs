//! Reads the replication stream in batches of complete frames and detects unresponsive servers.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::message::backend::Message;
use tidewire_cdc::values::oversized::{MessageShortener, RowMessage, unsendable_change};
use tidewire_shared::{Fault, Lsn};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::cipher::Cipher;
use super::client::Subscription;
use super::feedback::{StreamProgress, WriteHalf, send_status_updates};
use super::frames::{ScanLimit, StreamCursor, scan_frames};
use super::read_half::ReadHalf;
use crate::fault::{ServerError, connection_error, io_error, protocol_error};
use crate::session::SessionName;
use crate::transport::{Transport, check_isolation};
use crate::wire::WireConnection;

/// Target maximum size of a batch.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Minimum buffer allocation.
const MIN_BUFFER_BYTES: usize = 16 << 10;
/// The idle timeout, as a multiple of `wal_sender_timeout`.
const IDLE_TIMEOUT_FACTOR: u32 = 2;
/// Minimum idle timeout, long enough for two reply requests.
const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(25);
/// Idle timeout if `wal_sender_timeout` is disabled. The server may then decode for a long time
/// without sending anything.
const FALLBACK_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the transactions before a row that the server cannot send may take to become durable.
/// It is longer than a Kafka transaction waits for the end of a source transaction.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Consecutive, complete CopyData frames, including tags, lengths and keepalives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawBatch {
    /// Up to about 1 MiB of frames, or one larger frame.
    pub bytes: Bytes,
}

/// The reading half of a stream. Dropping it ends the connection and its feedback.
#[derive(Debug)]
pub struct StreamReader {
    read_half: ReadHalf,
    buffer: Vec<u8>,
    /// Size estimate for the next batch, based on the previous one.
    size_hint: usize,
    /// The frame size above which oversized values are left out of a row.
    row_limit: usize,
    /// Removes the oversized values of a frame above `row_limit`. It is set only while such a frame
    /// is being received.
    shortener: Option<MessageShortener>,
    pub(super) subscription: Arc<Subscription>,
    /// The position after the batches that were returned.
    pub(super) cursor: StreamCursor,
    /// The PID of the walsender.
    pub(super) pid: i32,
    reporter: JoinHandle<()>,
    host: String,
    session: SessionName,
    /// Maximum time without any data from the server.
    idle_timeout: Duration,
    /// When the server ended the stream at a row that it cannot send.
    unsendable_since: Option<Instant>,
}

impl StreamReader {
    pub(super) fn begin(
        wire: WireConnection,
        sender_timeout: Duration,
        subscription: Arc<Subscription>,
        start: Lsn,
    ) -> Result<Self, Fault> {
        let WireConnection { transport, inbox, host, session, pid, row_limit, .. } = wire;
        let (read_half, write_half) = split(transport).map_err(|error| io_error(&error, &host))?;
        let progress = Arc::clone(&subscription.progress);
        let reporter = tokio::spawn(send_status_updates(write_half, progress, sender_timeout));

        let buffer = inbox.to_vec();
        let idle_timeout = match sender_timeout {
            Duration::ZERO => FALLBACK_IDLE_TIMEOUT,
            limit => MIN_IDLE_TIMEOUT.max(limit * IDLE_TIMEOUT_FACTOR),
        };
        Ok(Self {
            read_half,
            buffer,
            size_hint: 0,
            row_limit,
            shortener: None,
            subscription,
            cursor: StreamCursor::at(start),
            pid,
            reporter,
            host,
            session,
            idle_timeout,
            unsendable_since: None,
        })
    }

    pub(super) fn progress(&self) -> &StreamProgress {
        &self.subscription.progress
    }

    /// Reads available data, waiting up to the idle timeout. Status updates request a reply from a
    /// silent server, so a timeout means that it is down or stuck even if the socket is open.
    async fn fill(&mut self) -> Result<(), Fault> {
        self.progress().mark_waiting();
        let filled = loop {
            match timeout(self.idle_timeout, self.read_half.fill(&mut self.buffer)).await {
                Ok(filled) => break filled,
                Err(_) if self.progress().take_server_busy() => {}
                Err(_) => {
                    let idle_timeout = self.idle_timeout;
                    let message =
                        format!("no data received on the replication stream for {idle_timeout:?}");
                    return Err(connection_error(&self.host, message).remedy(
                        "check that the walsender is running and that the network is not \
                         dropping its packets",
                    ));
                }
            }
        };
        filled.map_err(|error| self.read_error(&error))?;
        check_isolation(&self.host)?;
        self.progress().mark_received();
        Ok(())
    }

    /// Waits for the next batch of frames. Cancel safe: received data is kept for the next call.
    ///
    /// # Errors
    /// `SourceUnreachable` if the connection fails or the server ends the stream, `Decode` on a
    /// protocol violation, or the error that the server sent.
    pub async fn next(&mut self) -> Result<RawBatch, Fault> {
        self.read(ScanLimit::EndOfInput).await
    }

    /// Like [`Self::next`], but ends the batch at `until`. A frame with the tag `d` is CopyData,
    /// and any other is a control message.
    pub(super) async fn read(&mut self, until: ScanLimit) -> Result<RawBatch, Fault> {
        loop {
            if let Some(since) = self.unsendable_since {
                self.await_earlier_transactions(since + DURABLE_TIMEOUT).await;
                return Err(unsendable_change(&self.host, self.cursor.commit));
            }
            self.finish_oversized_frame().await?;
            let scan = scan_frames(&self.buffer, self.cursor, until)
                .map_err(|error| protocol_error(&self.host, error.0))?;
            if scan.complete_bytes > 0 {
                self.cursor = scan.cursor;
                self.progress().record_lsn(scan.highest_lsn, scan.reply_requested);
                let bytes = self.split_to(scan.complete_bytes);
                return Ok(RawBatch { bytes });
            }
            let missing = match scan.next_header {
                Some((tag, length)) if tag != b'd' && length <= self.buffer.len() => {
                    let control = self.split_to(length);
                    self.handle_control_message(tag, control)?;
                    continue;
                }
                Some((b'd', length)) if length > self.row_limit => {
                    self.shortener =
                        Some(MessageShortener::new(RowMessage::WalData, length, self.row_limit));
                    continue;
                }
                Some((_, length)) => length - self.buffer.len(),
                None => MIN_BUFFER_BYTES,
            };
            self.reserve(missing);
            self.fill().await?;
        }
    }

    /// Waits until the transactions before the open one are durable, so that a rewind past it skips
    /// no other.
    async fn await_earlier_transactions(&self, deadline: Instant) {
        let previous = self.cursor.previous_commit;
        while self.progress().flush() <= previous && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Receives the rest of an oversized frame, if one has begun, and puts its shortened form at
    /// the start of the buffer.
    async fn finish_oversized_frame(&mut self) -> Result<(), Fault> {
        while let Some(shortener) = &mut self.shortener {
            let consumed = shortener.push(&self.buffer);
            self.buffer.drain(..consumed.map_err(|error| protocol_error(&self.host, error))?);

            if let Some(mut frame) = shortener.finish() {
                frame.append(&mut self.buffer);
                self.buffer = frame;
                self.shortener = None;
            } else {
                self.buffer.reserve(MAX_BATCH_BYTES);
                self.fill().await?;
            }
        }
        Ok(())
    }

    /// Returns the highest LSN received on this connection.
    #[must_use]
    pub fn highest_lsn(&self) -> Lsn {
        self.progress().highest_lsn()
    }

    /// Splits the first `len` bytes off the buffer without copying them.
    fn split_to(&mut self, len: usize) -> Bytes {
        let capacity = self.size_hint.clamp(MIN_BUFFER_BYTES, MAX_BATCH_BYTES);
        let mut rest = Vec::with_capacity(capacity.max(self.buffer.len() - len));
        rest.extend_from_slice(self.buffer.get(len..).unwrap_or_default());
        self.buffer.truncate(len);
        self.size_hint = len.saturating_mul(2);
        Bytes::from(std::mem::replace(&mut self.buffer, rest))
    }

    /// Grows the buffer as data arrives, without trusting a frame's declared length.
    fn reserve(&mut self, missing: usize) {
        if self.buffer.capacity() - self.buffer.len() < MIN_BUFFER_BYTES.min(missing) {
            let more = missing.clamp(MIN_BUFFER_BYTES, self.buffer.len().max(MIN_BUFFER_BYTES));
            self.buffer.reserve_exact(more);
        }
    }

    /// Handles a message other than CopyData.
    fn handle_control_message(&mut self, tag: u8, bytes: Bytes) -> Result<(), Fault> {
        match tag {
            // NoticeResponse, ParameterStatus and NotificationResponse.
            b'N' | b'S' | b'A' => Ok(()),
            b'E' => {
                let message = Message::parse(&mut BytesMut::from(bytes.chunk()));
                let Ok(Some(Message::ErrorResponse(body))) = message else {
                    return Err(protocol_error(
                        &self.host,
                        "cannot parse the server's error response",
                    ));
                };
                let error = ServerError::from_response(&body);
                if error.is_unsendable_change() && self.cursor.is_in_transaction {
                    self.unsendable_since = Some(Instant::now());
                    return Ok(());
                }
                Err(error.fault(&self.host, &self.session))
            }
            // CopyDone, CommandComplete and ReadyForQuery.
            b'c' | b'C' | b'Z' => Err(connection_error(&self.host, "the server ended the stream")),
            _ => Err(protocol_error(&self.host, "an unexpected message in the stream")),
        }
    }

    fn read_error(&self, error: &std::io::Error) -> Fault {
        match error.kind() {
            std::io::ErrorKind::UnexpectedEof => {
                connection_error(&self.host, "the server closed the connection")
            }
            _ => io_error(error, &self.host),
        }
    }
}

/// Deregisters the socket from the poller and splits it into read and write halves.
fn split(transport: Transport) -> std::io::Result<(ReadHalf, WriteHalf)> {
    let (socket, cipher) = match transport {
        Transport::Plain(socket) => (socket, None),
        Transport::Tls(stream) => {
            let (socket, session) = stream.into_inner();
            (socket, Some(Cipher::new(session)))
        }
    };
    let socket = socket.into_std()?;
    Ok((ReadHalf::new(socket.try_clone()?, cipher.clone()), WriteHalf { socket, cipher }))
}

impl Drop for StreamReader {
    fn drop(&mut self) {
        self.reporter.abort();
    }
}
