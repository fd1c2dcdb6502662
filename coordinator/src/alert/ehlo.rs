//! Chooses the name that the SMTP client sends in `EHLO`.
//!
//! RFC 5321, section 4.1.4, asks for the client's fully qualified name, or else its address. Strict
//! servers reject an unqualified name, and a remote client that claims a loopback address.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use lettre::transport::smtp::extension::ClientId;

/// The name of this machine in a session with the given server.
pub(super) async fn client_id(host: &str, port: u16) -> ClientId {
    let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let servers = tokio::net::lookup_host((host, port)).await;
    choose(&hostname, servers.into_iter().flatten().find_map(source_address))
}

/// The local address on the route to `server`. Connecting a UDP socket sends nothing.
fn source_address(server: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect(server).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the host name if it is valid, and is fully qualified or the server is not known to be
/// remote. Otherwise returns `address`, this machine's address on the route to the server.
fn choose(hostname: &str, address: Option<IpAddr>) -> ClientId {
    let valid = hostname.split('.').all(|label| {
        !matches!(label, "" | "localhost" | "localdomain")
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    });
    let remote = address.is_some_and(|address| !address.is_loopback());
    if valid && (hostname.contains('.') || !remote) {
        return ClientId::Domain(hostname.to_owned());
    }
    match address {
        Some(IpAddr::V4(address)) => ClientId::Ipv4(address),
        Some(IpAddr::V6(address)) => ClientId::Ipv6(address),
        None => ClientId::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualified_name_is_preferred_then_the_address() {
        for (hostname, address, expected) in [
            ("c1.example.com", "192.0.2.7", "c1.example.com"),
            ("c1", "192.0.2.7", "[192.0.2.7]"),
            ("c1", "2001:db8::7", "[IPv6:2001:db8::7]"),
            ("localhost.localdomain", "192.0.2.7", "[192.0.2.7]"),
            ("c_1.example.com", "192.0.2.7", "[192.0.2.7]"),
            ("", "192.0.2.7", "[192.0.2.7]"),
            ("c1", "127.0.0.1", "c1"),
        ] {
            assert_eq!(choose(hostname, address.parse().ok()).to_string(), expected);
        }
    }
}
