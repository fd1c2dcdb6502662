//! Decides who may use a server without a token.
//!
//! The coordinator and the console ask a [`TokenlessPolicy`] once for each connection. For a
//! loopback connection, the kernel knows which user owns the client's socket (`sockets`), and the
//! user database says whether that user is trusted (`users`). A client therefore sends nothing.

mod sockets;
mod users;

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tidewire_shared::{Fault, FaultKind, Remedy};
use tokio::net::TcpStream;

pub use self::sockets::SocketTable;

/// The callers that a server admits without a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenlessPolicy {
    /// Every caller needs credentials.
    TokenRequired,
    /// Root, the server's user and the members of the group `tidewire`, on loopback.
    TrustedUsers(SocketTable),
    /// Whoever can reach the server.
    Anyone,
}

/// Whether one connection may be used without a token, and if not, why.
#[derive(Clone, Debug)]
pub struct TokenlessVerdict(Option<Arc<Fault>>);

impl TokenlessVerdict {
    /// Returns the reason why the connection needs a token, or `None` if it needs none.
    #[must_use]
    pub fn refusal(&self) -> Option<&Fault> {
        self.0.as_deref()
    }
}

impl TokenlessPolicy {
    /// Returns [`Self::TrustedUsers`] for a server that is listening at `listener`.
    ///
    /// # Errors
    /// If this system does not say who owns a socket.
    pub fn trusted_users(listener: SocketAddr) -> Result<Self, Fault> {
        SocketTable::that_lists(listener).map(Self::TrustedUsers).map_err(|error| {
            let message = format!("this system does not say which user is calling: {error}");
            Fault::new(FaultKind::Configuration, listener.to_string(), message)
                .remedy(secure_or_open())
        })
    }

    /// Judges a connection that the server has accepted.
    pub async fn judge(self, connection: &TcpStream) -> TokenlessVerdict {
        let outcome = match self {
            Self::TokenRequired => Err(refusal("caller", "has no token").remedy(secure_or_open())),
            Self::TrustedUsers(table) => check_owner(table, connection).await,
            Self::Anyone => Ok(()),
        };
        TokenlessVerdict(outcome.err().map(Arc::new))
    }
}

/// Returns whether only this machine can use `address`, which may be an IPv4-mapped one.
#[must_use]
pub fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Returns the two ways to serve callers whom the kernel cannot identify.
#[must_use]
pub fn secure_or_open() -> Remedy {
    Remedy::run(
        "create certificates and tokens, as docs/guides/tls.md describes",
        "tidewire cluster init --dir DIR --coordinators NAME=HOST:PORT --nodes NAME",
    )
    .or("start the server with --allow-anyone to make every caller an administrator")
}

async fn check_owner(table: SocketTable, connection: &TcpStream) -> Result<(), Fault> {
    let server = connection.local_addr().map_err(unidentified)?;
    let client = connection.peer_addr().map_err(unidentified)?;
    if !is_loopback(client) {
        let object = format!("caller {}", client.ip().to_canonical());
        let message = "has no token, and does not connect over loopback";
        return Err(refusal(object, message).remedy(secure_or_open()));
    }

    // The user database may be a directory server.
    let lookup = move || users::check(table.owner(client, server).map_err(unidentified)?);
    tokio::task::spawn_blocking(lookup).await.map_err(unidentified)??;

    // After a reset, another user's connection could have had the same addresses at the lookup.
    // The kernel reports no peer for a connection that was reset.
    connection.peer_addr().map(drop).map_err(unidentified)
}

fn unidentified(cause: impl Display) -> Fault {
    let remedy = Remedy::from("connect directly, from the server's own network namespace");
    refusal("caller", format_args!("has no token, and its user is unknown: {cause}"))
        .remedy(remedy.or(secure_or_open()))
}

fn refusal(object: impl Into<String>, message: impl Display) -> Fault {
    Fault::new(FaultKind::Configuration, object, message)
}

fn invalid_data(message: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn own_user_is_admitted_only_while_its_socket_is_open() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let policy = TokenlessPolicy::trusted_users(address).unwrap();
        let client = TcpStream::connect(address).await.unwrap();
        let (connection, _) = listener.accept().await.unwrap();
        assert_eq!(policy.judge(&connection).await.refusal(), None);
        assert!(TokenlessPolicy::TokenRequired.judge(&connection).await.refusal().is_some());

        drop(client);
        assert!(policy.judge(&connection).await.refusal().is_some());
        assert_eq!(TokenlessPolicy::Anyone.judge(&connection).await.refusal(), None);
    }

    #[test]
    fn loopback_includes_mapped_addresses_and_no_wildcard() {
        for address in ["127.0.0.1:1", "127.8.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            assert!(is_loopback(address.parse().unwrap()), "{address}");
        }
        for address in ["0.0.0.0:1", "[::]:1", "[::ffff:0.0.0.0]:1", "192.0.2.1:1", "[fe80::1]:1"] {
            assert!(!is_loopback(address.parse().unwrap()), "{address}");
        }
    }
}
