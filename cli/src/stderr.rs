//! Standard error, in a form that can neither fail nor stop a server.
//!
//! A server hands each message to a thread, and waits briefly until it is written. A process that
//! exits abruptly has therefore logged why. While the output is slow, nobody waits. Messages that
//! cannot be queued or written are counted and dropped.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use crate::terminal;

/// How many messages may wait for a slow output.
const QUEUE_CAPACITY: usize = 4_096;
/// How long a caller waits for its message to be written.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);
/// After a write has timed out, callers queue their messages without waiting for this long.
const SLOW_INTERVAL: Duration = Duration::from_secs(5);
/// How long an exiting process waits for the queued messages.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const THREAD_NAME: &str = "stderr";

static QUEUE: OnceLock<Queue> = OnceLock::new();

/// Makes [`write()`] and the messages of panics use a thread from now on.
pub(crate) fn write_in_background() -> io::Result<()> {
    let queue = Queue::start(io::stderr(), |messages| {
        tracing::warn!(messages, "log messages could not be written");
    })?;
    QUEUE.get_or_init(|| queue);
    std::panic::set_hook(Box::new(|panic| write(&describe(panic))));
    Ok(())
}

/// Writes whole lines, with their control characters as text.
pub(crate) fn write(message: &str) {
    write_escaped(terminal::escape(message).as_bytes());
}

fn write_escaped(message: &[u8]) {
    match QUEUE.get() {
        Some(queue) => queue.write(message),
        // A failure to write to stderr cannot be reported.
        None => drop(io::stderr().write_all(message)),
    }
}

/// Gives the queued messages time to be written before the process exits.
pub(crate) fn drain() {
    if let Some(queue) = QUEUE.get() {
        queue.send(&[], DRAIN_TIMEOUT);
    }
}

fn describe(panic: &PanicHookInfo<'_>) -> String {
    let thread = std::thread::current();
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));

    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text.push_str(&backtrace.to_string());
    }
    text
}

/// Writes each log event to stderr.
#[derive(Clone, Copy)]
pub(crate) enum Stderr {
    /// Escapes the event.
    Plain,
    /// Keeps the colours of an event whose fields [`terminal::EscapedFields`] has escaped.
    Coloured,
}

impl Write for Stderr {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain => write(&String::from_utf8_lossy(event)),
            Self::Coloured => write_escaped(event),
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Message {
    bytes: Vec<u8>,
    /// Dropped once the write has ended, which wakes the waiting caller.
    pending: SyncSender<()>,
}

struct Queue {
    messages: SyncSender<Message>,
    dropped: Arc<AtomicU64>,
    timed_out_at: Mutex<Option<Instant>>,
}

impl Queue {
    /// Starts the thread. It calls `report` with the number of dropped messages once it has caught
    /// up.
    fn start(
        mut output: impl Write + Send + 'static,
        report: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let (messages, queued) = sync_channel::<Message>(QUEUE_CAPACITY);
        let dropped = Arc::new(AtomicU64::new(0));
        let queue =
            Self { messages, dropped: Arc::clone(&dropped), timed_out_at: Mutex::default() };

        std::thread::Builder::new().name(THREAD_NAME.to_owned()).spawn(move || {
            while let Ok(first) = queued.recv() {
                let mut is_writable = false;
                for message in std::iter::once(first).chain(queued.try_iter()) {
                    is_writable = output.write_all(&message.bytes).is_ok();
                    if !is_writable {
                        dropped.fetch_add(1, Ordering::Relaxed);
                    }
                    drop(message.pending);
                }

                if is_writable && dropped.load(Ordering::Relaxed) > 0 {
                    report(dropped.swap(0, Ordering::Relaxed));
                }
            }
        })?;
        Ok(queue)
    }

    fn write(&self, bytes: &[u8]) {
        let timed_out_at = || self.timed_out_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_slow = timed_out_at().is_some_and(|at| at.elapsed() < SLOW_INTERVAL);
        // The writer thread also gets here, when it logs the number of dropped messages. It must
        // not wait for itself.
        if is_slow || std::thread::current().name() == Some(THREAD_NAME) {
            self.send(bytes, Duration::ZERO);
        } else if !self.send(bytes, WRITE_TIMEOUT) {
            *timed_out_at() = Some(Instant::now());
        }
    }

    /// Queues a message, and returns whether its write has ended within `timeout`.
    fn send(&self, bytes: &[u8], timeout: Duration) -> bool {
        let (pending, written) = sync_channel(1);
        if self.messages.try_send(Message { bytes: bytes.to_vec(), pending }).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        written.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use super::*;

    #[test]
    fn unread_pipe_blocks_nobody_and_each_message_is_written_or_counted() {
        let (reader, writer) = io::pipe().unwrap();
        let (report, reports) = sync_channel(QUEUE_CAPACITY);
        let queue = Queue::start(writer, move |count| report.send(count).unwrap()).unwrap();
        let line = format!("{}\n", "x".repeat(1_000));
        for _ in 0..10_000 {
            queue.write(line.as_bytes());
        }
        drop(queue);

        let written = BufReader::new(reader).lines().count() as u64;
        let dropped: u64 = reports.iter().sum();
        assert!(dropped > 0);
        assert_eq!(written + dropped, 10_000);
    }
}
