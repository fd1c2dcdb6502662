//! Accepts connections. Each handshake runs in its own task, so that a slow client delays no other.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::{Stream, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tidewire_access::{TokenlessPolicy, TokenlessVerdict};
use tidewire_tls::{ConnectionInfo, MemberCredentials, ServerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::transport::server::Connected;

use super::slots::{ConnectionSlot, ConnectionSlots, PENDING_MAX};

/// Time for a new connection to complete its handshakes and have a request admitted.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`, which usually means that no file descriptor is free.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// File descriptors for storage and members, in addition to those for clients.
const RESERVED_FILES: usize = 512;

/// Limits the rate of a warning that clients can cause.
#[derive(Debug, Default)]
pub(super) struct LogThrottle(Mutex<Option<Instant>>);

impl LogThrottle {
    /// Returns whether the warning may be logged now, and if so, starts the next interval.
    pub(super) fn allows(&self) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if due {
            *last = Some(Instant::now());
        }
        due
    }
}

struct Listener {
    socket: TcpListener,
    credentials: Option<MemberCredentials>,
    tokenless: TokenlessPolicy,
    slots: Arc<ConnectionSlots>,
    handshakes: JoinSet<Option<AcceptedConnection>>,
    warnings: Arc<LogThrottle>,
}

/// Returns the connections that complete their handshake.
pub(super) fn incoming(
    socket: TcpListener,
    credentials: Option<MemberCredentials>,
    tokenless: TokenlessPolicy,
    clients_max: usize,
) -> impl Stream<Item = io::Result<AcceptedConnection>> {
    raise_open_file_limit(clients_max.saturating_add(PENDING_MAX + RESERVED_FILES));
    let slots = ConnectionSlots::new(clients_max);
    let handshakes = JoinSet::new();
    let listener =
        Listener { socket, credentials, tokenless, slots, handshakes, warnings: Arc::default() };
    stream::unfold(
        listener,
        |mut listener| async move { Some((Ok(listener.next().await), listener)) },
    )
}

/// Raises the soft limit of open files to the hard limit, and warns if that is below `needed`. The
/// usual soft limit of 1,024 files would be reached before the connection limits are.
fn raise_open_file_limit(needed: usize) {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    // `None` means that there is no limit.
    let limit = if raised.is_ok() { maximum } else { current };
    if let Some(limit) = limit
        && limit < needed as u64
    {
        tracing::warn!(
            "the limit of {limit} open files is too low for --max-connections; raise it to \
             {needed} with `ulimit -n` or LimitNOFILE"
        );
    }
}

impl Listener {
    async fn next(&mut self) -> AcceptedConnection {
        loop {
            tokio::select! {
                biased;
                Some(finished) = self.handshakes.join_next() => {
                    if let Ok(Some(connection)) = finished {
                        return connection;
                    }
                }
                accepted = self.socket.accept() => match accepted {
                    Ok((tcp, remote)) => self.start_handshake(tcp, remote),
                    Err(error) => {
                        if self.warnings.allows() {
                            tracing::warn!(%error, "cannot accept a connection");
                        }
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                },
            }
        }
    }

    fn start_handshake(&mut self, tcp: TcpStream, remote: SocketAddr) {
        let slot = Arc::new(self.slots.open(remote.ip()));
        let weak = Arc::downgrade(&slot);
        tokio::spawn(slot.closed.clone().run_until_cancelled_owned(async move {
            tokio::time::sleep(ADMISSION_TIMEOUT).await;
            if let Some(slot) = weak.upgrade() {
                slot.close_if_pending();
            }
        }));

        let credentials = self.credentials.clone();
        let warnings = Arc::clone(&self.warnings);
        let policy = self.tokenless;
        self.handshakes.spawn(async move {
            let tokenless = slot.closed.run_until_cancelled(policy.judge(&tcp)).await?;
            let handshake = tidewire_tls::accept(tcp, credentials.as_ref());
            match slot.closed.run_until_cancelled(handshake).await? {
                Ok((stream, info)) => {
                    if let Some(credentials) = credentials {
                        close_when_revoked(&slot, credentials, &info);
                    }
                    let closed = Box::pin(slot.closed.clone().cancelled_owned());
                    Some(AcceptedConnection {
                        stream,
                        closed,
                        origin: RequestConnection { info, tokenless, slot },
                    })
                }
                Err(error) => {
                    // Other kinds are disconnects, for example those of a TCP health check.
                    if error.kind() == io::ErrorKind::InvalidData && warnings.allows() {
                        tracing::warn!(%remote, %error, "a TLS handshake failed");
                    }
                    None
                }
            }
        });
    }
}

/// Ends a member's connection, with all its calls and sessions, when its certificate is revoked.
///
/// A connection whose certificate is already revoked stays open until it times out, so that its
/// calls are refused with the reason.
fn close_when_revoked(
    slot: &ConnectionSlot,
    credentials: MemberCredentials,
    info: &ConnectionInfo,
) {
    let Some(certificate) =
        info.certificate.clone().filter(|certificate| !credentials.is_revoked(certificate))
    else {
        return;
    };
    let closed = slot.closed.clone();
    tokio::spawn(async move {
        closed.run_until_cancelled(credentials.until_revoked(&certificate)).await;
        closed.cancel();
    });
}

/// The connection that a request arrived on. tonic adds it to the request's extensions.
#[derive(Clone, Debug)]
pub(super) struct RequestConnection {
    pub(super) info: ConnectionInfo,
    pub(super) tokenless: TokenlessVerdict,
    pub(super) slot: Arc<ConnectionSlot>,
}

/// A stream whose operations fail once its [`ConnectionSlot`] is closed.
pub(super) struct AcceptedConnection {
    stream: ServerStream,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    origin: RequestConnection,
}

impl AcceptedConnection {
    fn open_stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut ServerStream>> {
        match self.closed.as_mut().poll(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl Connected for AcceptedConnection {
    type ConnectInfo = RequestConnection;

    fn connect_info(&self) -> RequestConnection {
        self.origin.clone()
    }
}

impl AsyncRead for AcceptedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_read(cx, buffer).map(|result| match result {
            // A process that exits sends no TLS `close_notify`. HTTP/2 detects truncation itself.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            other => other,
        })
    }
}

impl AsyncWrite for AcceptedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open_stream(cx)?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open_stream(cx)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn a_connection_without_a_request_times_out() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _silent = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        let start = tokio::time::Instant::now();
        let mut connections = Box::pin(incoming(socket, None, TokenlessPolicy::Anyone, 1));
        let mut connection = connections.next().await.unwrap().unwrap();
        tokio::time::pause();
        let read = tokio::time::timeout(2 * ADMISSION_TIMEOUT, connection.read_u8()).await;
        assert_eq!(read.unwrap().unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(start.elapsed() >= ADMISSION_TIMEOUT);
    }
}
