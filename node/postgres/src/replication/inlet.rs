//! Takes bytes from the socket of a stream.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::sleep_until;

use super::cipher::Cipher;
use super::pace::{Naps, Pace};

/// How a stream is taken in under load.
#[derive(Clone, Copy, Debug)]
struct Manner {
    /// The receive buffer that is asked for, when the kernel allows it.
    buffer: usize,
    naps: Naps,
}

/// Room for what a busy walsender sends while nobody reads, whatever the way takes.
const FAR: Manner = Manner {
    buffer: 4 << 20,
    naps: Naps { load: Duration::from_millis(1), flood: Duration::from_millis(1) },
};
/// On one machine a walsender itself carries each row over to our buffer. Once that is full the rows collect
/// on its side, which costs it a fraction, and come in few large pieces when we read (ADR 14).
const NEAR: Manner = Manner {
    buffer: 96 << 10,
    naps: Naps { load: Duration::from_millis(3), flood: Duration::from_millis(10) },
};

/// Most bytes of TLS records that are read at once: those of a full batch.
const RECORDS: usize = 1 << 20;

/// The receiving side of a connection.
#[derive(Debug)]
pub(super) struct Inlet {
    socket: Paced,
    tls: Option<Encrypted>,
}

impl Inlet {
    pub(super) fn new(socket: std::net::TcpStream, cipher: Option<Cipher>) -> Self {
        let tls = |cipher| Encrypted { cipher, records: Vec::with_capacity(RECORDS), taken: 0 };
        Self { socket: Paced::new(socket), tls: cipher.map(tls) }
    }

    /// Appends what is there to `buffer`, at most what its spare capacity holds (which must not be
    /// none), waiting for at least one byte. Cancel safe.
    pub(super) async fn fill(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        match &mut self.tls {
            None => self.socket.fill(buffer).await,
            Some(tls) => tls.fill(&mut self.socket, buffer).await,
        }
    }
}

/// What was read from the socket, on its way through the cipher.
#[derive(Debug)]
struct Encrypted {
    cipher: Cipher,
    records: Vec<u8>,
    /// Bytes of them that the cipher has.
    taken: usize,
}

impl Encrypted {
    async fn fill(&mut self, socket: &mut Paced, buffer: &mut Vec<u8>) -> io::Result<()> {
        let before = buffer.len();
        loop {
            let mut rest = self.records.get(self.taken..).unwrap_or_default();
            let decrypted = self.cipher.decrypt(&mut rest, buffer);
            self.taken = self.records.len() - rest.len();
            // A server says why it ends the session before it does.
            if buffer.len() > before {
                return Ok(());
            }
            decrypted?;
            self.records.drain(..std::mem::take(&mut self.taken));
            socket.fill(&mut self.records).await?;
        }
    }
}

/// A TCP socket that is in the poller only while it is waited for.
///
/// A socket in the poller wakes the runtime for every packet, read or not, and makes the walsender
/// pay for it. Under load it is therefore taken out and read once per nap.
#[derive(Debug)]
struct Paced {
    socket: Socket,
    pace: Pace,
}

#[derive(Debug)]
enum Socket {
    Polled(TcpStream),
    Alone(std::net::TcpStream),
    /// Lost to an error on its way into the poller or out of it.
    Lost,
}

impl Socket {
    fn polled(&mut self) -> io::Result<&TcpStream> {
        if let Self::Alone(_) = self {
            let Self::Alone(socket) = std::mem::replace(self, Self::Lost) else {
                return Err(io::ErrorKind::NotConnected.into());
            };
            *self = Self::Polled(TcpStream::from_std(socket)?);
        }
        match self {
            Self::Polled(socket) => Ok(socket),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn alone(&mut self) -> io::Result<&std::net::TcpStream> {
        if let Self::Polled(_) = self {
            let Self::Polled(socket) = std::mem::replace(self, Self::Lost) else {
                return Err(io::ErrorKind::NotConnected.into());
            };
            *self = Self::Alone(socket.into_std()?);
        }
        match self {
            Self::Alone(socket) => Ok(socket),
            _ => Err(io::ErrorKind::NotConnected.into()),
        }
    }
}

impl Paced {
    fn new(socket: std::net::TcpStream) -> Self {
        let manner = if is_on_this_machine(&socket) { NEAR } else { FAR };
        set_buffer(&socket, manner.buffer);
        Self { socket: Socket::Alone(socket), pace: Pace::new(Instant::now(), manner.naps) }
    }

    async fn fill(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        let before = buffer.len();
        while buffer.len() == before {
            let drained = match self.pace.nap() {
                Some(until) => {
                    let socket = self.socket.alone()?;
                    if until > Instant::now() {
                        sleep_until(until.into()).await;
                    }
                    drain(&SockRef::from(socket), buffer)
                }
                None => {
                    let socket = self.socket.polled()?;
                    socket.readable().await?;
                    // An empty socket is reported from inside, so that readiness is cleared.
                    let drain = || drain(&SockRef::from(socket), buffer);
                    socket.try_io(Interest::READABLE, drain)
                }
            };
            match drained {
                _ if buffer.len() > before => {
                    self.pace.read(Instant::now(), buffer.len() - before);
                    if buffer.len() < buffer.capacity() {
                        self.pace.emptied();
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.pace.dry(),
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

/// Whether the other end has an address of this machine.
fn is_on_this_machine(socket: &std::net::TcpStream) -> bool {
    let ends = socket.local_addr().ok().zip(socket.peer_addr().ok());
    ends.is_some_and(|(here, there)| here.ip() == there.ip())
}

/// A buffer that is set is no longer grown by the kernel, so it is set only where the limit
/// (`net.core.rmem_max`) lets it be as large.
fn set_buffer(socket: &std::net::TcpStream, size: usize) {
    let limit = std::fs::read_to_string("/proc/sys/net/core/rmem_max").ok();
    let limit = limit.and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    if size <= limit {
        let set = SockRef::from(socket).set_recv_buffer_size(size);
        if let Err(error) = set {
            tracing::debug!(%error, "receive buffer stays as it is");
        }
    }
}
