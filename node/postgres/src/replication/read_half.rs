//! Reads from the replication socket, with pacing and optional TLS.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::sleep_until;

use super::cipher::Cipher;
use super::pace::{ReadDelays, ReadPace};
use crate::transport::is_on_this_machine;

/// Buffer size and read delays under load.
#[derive(Clone, Copy, Debug)]
struct ReadProfile {
    /// Receive buffer size to request, if the kernel allows it.
    buffer: usize,
    delays: ReadDelays,
}

/// The profile for a remote server. Its buffer holds a busy walsender's output between reads,
/// regardless of network latency.
const REMOTE: ReadProfile = ReadProfile {
    buffer: 4 << 20,
    delays: ReadDelays { moderate: Duration::from_millis(1), heavy: Duration::from_millis(1) },
};
/// The profile for a local server, where the walsender itself spends CPU time on delivering each
/// row to the receive buffer. A small buffer fills quickly, so rows accumulate more cheaply on the
/// sender's side and arrive in large chunks (ADR 14).
const LOCAL: ReadProfile = ReadProfile {
    buffer: 96 << 10,
    delays: ReadDelays { moderate: Duration::from_millis(3), heavy: Duration::from_millis(10) },
};

/// Maximum encrypted bytes per read, equal to one full batch.
const TLS_READ_BYTES: usize = 1 << 20;

/// The receiving side of a connection.
#[derive(Debug)]
pub(super) struct ReadHalf {
    socket: PacedSocket,
    tls: Option<Encrypted>,
}

impl ReadHalf {
    pub(super) fn new(socket: std::net::TcpStream, cipher: Option<Cipher>) -> Self {
        Self { socket: PacedSocket::new(socket), tls: cipher.map(Encrypted::new) }
    }

    /// Waits for at least one byte and appends available data to `buffer`, up to its capacity. The
    /// buffer must not be full. Cancel safe.
    pub(super) async fn fill(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        match &mut self.tls {
            None => self.socket.fill(buffer).await,
            Some(tls) => tls.fill(&mut self.socket, buffer).await,
        }
    }
}

/// Received TLS records awaiting decryption.
#[derive(Debug)]
struct Encrypted {
    cipher: Cipher,
    records: Vec<u8>,
    /// Bytes of `records` already passed to the cipher.
    consumed: usize,
}

impl Encrypted {
    fn new(cipher: Cipher) -> Self {
        Self { cipher, records: Vec::with_capacity(TLS_READ_BYTES), consumed: 0 }
    }

    async fn fill(&mut self, socket: &mut PacedSocket, buffer: &mut Vec<u8>) -> io::Result<()> {
        let before = buffer.len();
        loop {
            let mut rest = self.records.get(self.consumed..).unwrap_or_default();
            let decrypted = self.cipher.decrypt(&mut rest, buffer);
            self.consumed = self.records.len() - rest.len();
            // Return data before any error: it may explain why the server closed the session.
            if buffer.len() > before {
                return Ok(());
            }
            decrypted?;
            self.records.drain(..std::mem::take(&mut self.consumed));
            socket.fill(&mut self.records).await?;
        }
    }
}

/// A TCP socket that is registered with the poller only while waiting for data.
///
/// A registered socket wakes the runtime for every packet, which also costs the walsender CPU time.
/// Under load, the socket is deregistered and read on a timer.
#[derive(Debug)]
struct PacedSocket {
    socket: Socket,
    pace: ReadPace,
}

#[derive(Debug)]
enum Socket {
    Polled(TcpStream),
    Unregistered(std::net::TcpStream),
    /// Registration or deregistration failed and consumed the socket.
    Lost,
}

impl Socket {
    fn polled(&mut self) -> io::Result<&TcpStream> {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Unregistered(socket) => Self::Polled(TcpStream::from_std(socket)?),
            other => other,
        };
        match self {
            Self::Polled(socket) => Ok(socket),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn deregister(&mut self) -> io::Result<&std::net::TcpStream> {
        *self = match std::mem::replace(self, Self::Lost) {
            Self::Polled(socket) => Self::Unregistered(socket.into_std()?),
            other => other,
        };
        match self {
            Self::Unregistered(socket) => Ok(socket),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl PacedSocket {
    fn new(socket: std::net::TcpStream) -> Self {
        let profile = if is_on_this_machine(&SockRef::from(&socket)) { LOCAL } else { REMOTE };
        set_buffer(&socket, profile.buffer);
        Self {
            socket: Socket::Unregistered(socket),
            pace: ReadPace::new(Instant::now(), profile.delays),
        }
    }

    async fn fill(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        let before = buffer.len();
        while buffer.len() == before {
            let drained = match self.pace.next_read_at() {
                Some(until) => {
                    let socket = self.socket.deregister()?;
                    if until > Instant::now() {
                        sleep_until(until.into()).await;
                    }
                    drain(&SockRef::from(socket), buffer)
                }
                None => {
                    let socket = self.socket.polled()?;
                    socket.readable().await?;
                    // Return `WouldBlock` inside `try_io`, so that tokio clears the readiness flag.
                    socket.try_io(Interest::READABLE, || drain(&SockRef::from(socket), buffer))
                }
            };

            match drained {
                _ if buffer.len() > before => {
                    self.pace.read(Instant::now(), buffer.len() - before);
                    if buffer.len() < buffer.capacity() {
                        self.pace.emptied();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.pace.reset(),
                Err(error) => return Err(error),
                Ok(()) => return Err(io::ErrorKind::UnexpectedEof.into()),
            }
        }
        Ok(())
    }
}

/// Reads until the spare capacity is full; `WouldBlock` when the socket is empty before that. What
/// was read before an error stays in the buffer.
fn drain(mut socket: &socket2::Socket, buffer: &mut Vec<u8>) -> io::Result<()> {
    let spare = u64::try_from(buffer.capacity() - buffer.len()).unwrap_or(u64::MAX);
    socket.by_ref().take(spare).read_to_end(buffer).map(|_| ())
}

/// Sets the receive buffer only if `net.core.rmem_max` allows the full size, because setting it
/// disables kernel autotuning.
fn set_buffer(socket: &std::net::TcpStream, size: usize) {
    let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max").ok();
    let limit = limit.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    if size <= limit {
        let set = SockRef::from(socket).set_recv_buffer_size(size);
        if let Err(error) = set {
            tracing::debug!(%error, "failed to set the receive buffer size");
        }
    }
}
