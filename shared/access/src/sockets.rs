//! Asks the kernel which user owns a TCP socket of this network namespace.

mod netlink;
mod procfs;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// `ESTABLISHED`, and the two states of a client that has shut down its sending side, as Linux
/// numbers them.
const CONNECTED_STATES: [u8; 3] = [1, 4, 5];

/// Where the kernel lists its sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketTable {
    /// `sock_diag(7)`, which finds one socket in constant time.
    Netlink,
    /// `/proc/net/tcp`, which has to be read up to the socket. It serves the kernels and emulators
    /// that lack `sock_diag`.
    Procfs,
}

/// What the kernel reports about a socket.
#[derive(Debug)]
struct SocketEntry {
    local: SocketAddr,
    remote: SocketAddr,
    state: u8,
    uid: u32,
    /// 0 if no process has the socket open.
    inode: u64,
}

impl SocketEntry {
    fn connects(&self, local: SocketAddr, remote: SocketAddr) -> bool {
        is_same(self.local, local) && is_same(self.remote, remote)
    }

    /// Returns the owner of a connected socket. For one that is closed, as in `TIME_WAIT`, the
    /// kernel can report uid 0, whoever owned it.
    fn owner(&self) -> Option<u32> {
        (self.inode != 0 && CONNECTED_STATES.contains(&self.state)).then_some(self.uid)
    }
}

/// Compares addresses across families, because either end of an IPv4 connection can be an IPv6
/// socket.
fn is_same(left: SocketAddr, right: SocketAddr) -> bool {
    let [left_ip, right_ip] = [left, right].map(|address| address.ip().to_canonical());
    let are_wildcards = left_ip.is_unspecified() && right_ip.is_unspecified();
    left.port() == right.port() && (left_ip == right_ip || are_wildcards)
}

impl SocketTable {
    /// Returns the fastest table that works here, which it proves by listing `listener`.
    pub(crate) fn that_lists(listener: SocketAddr) -> io::Result<Self> {
        let no_peer = if listener.ip().to_canonical().is_ipv4() {
            SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0))
        } else {
            SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))
        };
        let probe = |table: Self| table.find(listener, no_peer).map(|_| table);
        probe(Self::Netlink).or_else(|_| probe(Self::Procfs))
    }

    /// Returns the user who has the socket open that connects `client` to `server`.
    pub(crate) fn owner(self, client: SocketAddr, server: SocketAddr) -> io::Result<u32> {
        self.find(client, server)?.owner().ok_or_else(|| io::Error::other("its socket is closed"))
    }

    fn find(self, local: SocketAddr, remote: SocketAddr) -> io::Result<SocketEntry> {
        let entry = match self {
            Self::Netlink => netlink::find(local, remote)?,
            Self::Procfs => procfs::find(local, remote)?,
        };
        // If there is no such connection, `sock_diag` answers with any listener at `local`.
        entry.filter(|entry| entry.connects(local, remote)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, "the kernel does not list the socket")
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    const TABLES: [SocketTable; 2] = [SocketTable::Netlink, SocketTable::Procfs];

    /// Returns the client's and the server's end of a connection.
    fn connect(listen: &str, host: &str) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind(format!("{listen}:0")).unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(SocketTable::that_lists(address).unwrap(), SocketTable::Netlink, "{listen}");
        let client = TcpStream::connect(format!("{host}:{}", address.port())).unwrap();
        (client, listener.accept().unwrap().0)
    }

    /// Returns the client's and the server's address, as the server sees them.
    fn addresses(accepted: &TcpStream) -> (SocketAddr, SocketAddr) {
        (accepted.peer_addr().unwrap(), accepted.local_addr().unwrap())
    }

    fn assert_owned_by_this_user(accepted: &TcpStream) {
        let (client, server) = addresses(accepted);
        for table in TABLES {
            let owner = table.owner(client, server).unwrap();
            assert_eq!(owner, rustix::process::geteuid().as_raw(), "{table:?} {client}");
        }
    }

    #[test]
    fn owner_is_found_until_it_closes_the_socket() {
        let (stream, mut accepted) = connect("127.0.0.2", "127.0.0.2");
        assert_owned_by_this_user(&accepted);
        stream.shutdown(Shutdown::Write).unwrap();
        assert_eq!(accepted.read(&mut [0]).unwrap(), 0);
        assert_owned_by_this_user(&accepted);

        let (client, server) = addresses(&accepted);
        for end in [stream, accepted] {
            drop(end);
            for table in TABLES {
                assert_eq!(table.find(client, server).unwrap().inode, 0, "it is still listed");
                assert!(table.owner(client, server).is_err(), "{table:?}");
            }
        }
    }

    #[test]
    #[ignore = "needs IPv6"]
    fn owner_is_found_in_each_address_family() {
        const MAPPED: &str = "[::ffff:127.0.0.1]";
        for (listen, host) in
            [("[::1]", "[::1]"), ("127.0.0.1", MAPPED), (MAPPED, "127.0.0.1"), (MAPPED, MAPPED)]
        {
            let (_stream, accepted) = connect(listen, host);
            assert_owned_by_this_user(&accepted);
        }
    }

    #[test]
    fn listener_at_the_address_of_a_client_is_not_its_owner() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = listener.local_addr().unwrap();
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        assert!(netlink::find(client, server).unwrap().is_some(), "the kernel offers it");
        for table in TABLES {
            assert_eq!(table.owner(client, server).unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }
}
