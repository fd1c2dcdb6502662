//! Sends standby status updates from a separate task, so that they continue while the reader is
//! under backpressure.
//!
//! A logical slot uses only the flush position. The server accepts any value and discards all
//! earlier changes, so the position is capped at the highest LSN that the reader has received.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use bytes::{BufMut, BytesMut};
use tidewire_shared::Lsn;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::cipher::Cipher;

/// Update interval while the flush position is advancing.
const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum update interval while the flush position is unchanged.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Offset of the PostgreSQL epoch (2000) from the Unix epoch.
const EPOCH: Duration = Duration::from_secs(946_684_800);

/// Reports the durable position to the server. Clones share the same stream.
///
/// The background task runs for as long as the stream's reader exists.
#[derive(Clone, Debug)]
pub struct Feedback {
    progress: Arc<StreamProgress>,
}

impl Feedback {
    pub(super) fn new(progress: Arc<StreamProgress>) -> Self {
        Self { progress }
    }

    /// Marks everything before `flush` as durable. Lower values are ignored, and values beyond the
    /// received LSN are capped until the stream reaches them. Sent immediately if the server
    /// requested a reply, otherwise within 1 s.
    pub fn report(&self, flush: Lsn) {
        let before = self.progress.flush.fetch_max(flush.0, Ordering::AcqRel);
        if before < flush.0 && self.progress.reply_pending.swap(false, Ordering::AcqRel) {
            self.progress.due.store(true, Ordering::Release);
            self.progress.wake.notify_one();
        }
    }

    /// Sends a status update now, which also asks an idle server for its position, and marks the
    /// stream as about to close.
    pub fn prepare_to_close(&self) {
        self.progress.closing.store(true, Ordering::Release);
        self.progress.due.store(true, Ordering::Release);
        self.progress.wake.notify_one();
    }

    /// Whether the stream is about to close, so that every position should be confirmed without
    /// delay.
    #[must_use]
    pub fn is_closing(&self) -> bool {
        self.progress.closing.load(Ordering::Acquire)
    }

    /// Returns the flush position that has been sent or will be within a second.
    #[must_use]
    pub fn flushed(&self) -> Lsn {
        self.progress.flush()
    }

    /// Returns the last received LSN if the reader is waiting for the server, or `None` if data is
    /// available. The LSN can move backwards at the start of a stream, while the server rereads WAL
    /// from `restart_lsn`. That can take a long time.
    #[must_use]
    pub fn waits_at(&self) -> Option<Lsn> {
        self.progress.waiting.load(Ordering::Acquire).then(|| self.progress.last_lsn())
    }

    /// Records the end of the server's WAL, from which the reader knows its backlog.
    pub fn set_source_end(&self, end: Lsn) {
        self.progress.source_end.store(end.0, Ordering::Release);
    }

    /// Returns the end of the server's WAL, or zero if it is unknown.
    #[must_use]
    pub fn source_end(&self) -> Lsn {
        self.progress.source_end()
    }

    /// Whether the reader has left the stream, so that no status updates are sent.
    #[must_use]
    pub fn reads_by_sql(&self) -> bool {
        self.progress.reads_by_sql.load(Ordering::Acquire)
    }

    /// Records that the walsender is busy, which extends the idle timeout. Older releases send
    /// nothing while decoding a transaction that has no published changes.
    pub fn mark_server_busy(&self) {
        self.progress.server_busy.store(true, Ordering::Release);
    }
}

/// Stream state shared by the reader, the feedback task and the stream's owner. It outlives the
/// connection when a backlog is read by SQL.
#[derive(Debug, Default)]
pub(super) struct StreamProgress {
    /// The LSN reported as durable.
    flush: AtomicU64,
    /// The highest LSN received.
    highest_lsn: AtomicU64,
    /// The most recent LSN received.
    last_lsn: AtomicU64,
    /// The end of the server's WAL, or zero if it is unknown.
    source_end: AtomicU64,
    /// The reader has no replication connection.
    reads_by_sql: AtomicBool,
    /// A status update is due now.
    due: AtomicBool,
    /// The server requested a reply, and the flush position has not advanced since.
    reply_pending: AtomicBool,
    /// The stream is about to close.
    closing: AtomicBool,
    /// Data has arrived since the last status update.
    received: AtomicBool,
    /// The reader waits for the server.
    waiting: AtomicBool,
    /// The walsender was observed to be busy since the reader last checked.
    server_busy: AtomicBool,
    wake: Notify,
}

impl StreamProgress {
    /// Records a received LSN and schedules a reply if one was requested.
    pub(super) fn record_lsn(&self, lsn: Lsn, reply_requested: bool) {
        self.highest_lsn.fetch_max(lsn.0, Ordering::AcqRel);
        // Some messages have no LSN.
        if lsn > Lsn::ZERO {
            self.last_lsn.store(lsn.0, Ordering::Release);
        }
        if reply_requested {
            self.reply_pending.store(true, Ordering::Release);
            self.due.store(true, Ordering::Release);
            self.wake.notify_one();
        }
    }

    /// Records that the reader is waiting for data.
    pub(super) fn mark_waiting(&self) {
        self.waiting.store(true, Ordering::Release);
    }

    /// Records that data has arrived.
    pub(super) fn mark_received(&self) {
        self.waiting.store(false, Ordering::Release);
        self.server_busy.store(false, Ordering::Release);
        self.received.store(true, Ordering::Release);
    }

    /// Returns and clears the flag set by [`Feedback::mark_server_busy`].
    pub(super) fn take_server_busy(&self) -> bool {
        self.server_busy.swap(false, Ordering::AcqRel)
    }

    pub(super) fn set_reads_by_sql(&self, reads_by_sql: bool) {
        self.reads_by_sql.store(reads_by_sql, Ordering::Release);
    }

    pub(super) fn source_end(&self) -> Lsn {
        Lsn(self.source_end.load(Ordering::Acquire))
    }

    fn last_lsn(&self) -> Lsn {
        Lsn(self.last_lsn.load(Ordering::Acquire))
    }

    pub(super) fn highest_lsn(&self) -> Lsn {
        Lsn(self.highest_lsn.load(Ordering::Acquire))
    }

    /// Returns the durable LSN, capped at the highest LSN received.
    pub(super) fn flush(&self) -> Lsn {
        Lsn(self.flush.load(Ordering::Acquire)).min(self.highest_lsn())
    }
}

/// Sends status updates until the connection fails, which the reader detects independently.
pub(super) async fn send_status_updates(
    mut write_half: WriteHalf,
    progress: Arc<StreamProgress>,
    sender_timeout: Duration,
) {
    // Several updates must reach the server within its `wal_sender_timeout`.
    let idle_interval = match sender_timeout {
        Duration::ZERO => IDLE_INTERVAL,
        limit => IDLE_INTERVAL.min(limit / 3),
    };

    let mut sent = Lsn::ZERO;
    let mut sent_at = Instant::now();
    loop {
        tokio::select! {
            () = progress.wake.notified() => {}
            () = sleep(ACTIVE_INTERVAL.min(idle_interval)) => {}
        }

        let flush = progress.flush();
        let is_overdue = sent_at.elapsed() >= idle_interval;
        let has_advanced = flush > sent && sent_at.elapsed() >= ACTIVE_INTERVAL;
        let is_requested = progress.due.swap(false, Ordering::AcqRel);
        if !(is_requested || is_overdue || has_advanced) {
            continue;
        }

        let mut message = BytesMut::new();
        // An idle server sends no keepalives while it receives timely updates. Request a reply so
        // that `StreamReader::next` can treat silence as a failure.
        let request_reply = !progress.received.swap(false, Ordering::AcqRel);
        status(progress.highest_lsn(), flush, request_reply, &mut message);
        if let Err(error) = write_half.send(&message).await {
            tracing::debug!(%error, "failed to send standby status update");
            return;
        }
        sent = flush;
        sent_at = Instant::now();
    }
}

/// A standby status update in CopyData: `r`, written, flushed, applied, clock, whether to reply.
fn status(highest_lsn: Lsn, flush: Lsn, request_reply: bool, out: &mut BytesMut) {
    let clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(EPOCH);
    out.put_u8(b'd');
    // The length counts its own 4 bytes, the tag, four 8-byte fields and the reply flag.
    out.put_u32(4 + 34);
    out.put_u8(b'r');
    out.put_u64(highest_lsn.0);
    out.put_u64(flush.0);
    out.put_u64(flush.0);
    out.put_u64(u64::try_from(clock.as_micros()).unwrap_or(0));
    out.put_u8(u8::from(request_reply));
}

/// The sending side of a connection.
#[derive(Debug)]
pub(super) struct WriteHalf {
    pub(super) socket: TcpStream,
    pub(super) cipher: Option<Cipher>,
}

impl WriteHalf {
    async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let records = self.cipher.as_ref().map(|cipher| cipher.encrypt(message)).transpose()?;
        let mut message = records.as_deref().unwrap_or(message);
        // The socket is not registered with the poller, to avoid wakeups for incoming data. A full
        // send buffer is rare, so sleep and retry.
        while !message.is_empty() {
            match self.socket.write(message) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => message = message.get(written..).unwrap_or_default(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    sleep(Duration::from_millis(20)).await;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_visible_while_server_rereads_wal() {
        let progress = Arc::new(StreamProgress::default());
        let feedback = Feedback::new(Arc::clone(&progress));
        progress.record_lsn(Lsn(500), false);
        progress.mark_waiting();
        assert_eq!(feedback.waits_at(), Some(Lsn(500)));
        progress.record_lsn(Lsn(100), false);
        progress.record_lsn(Lsn::ZERO, false);
        assert_eq!(feedback.waits_at(), Some(Lsn(100)));
        assert_eq!(progress.highest_lsn(), Lsn(500));
        progress.mark_received();
        assert_eq!(feedback.waits_at(), None);
    }
}
