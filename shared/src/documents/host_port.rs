//! Splits the `host:port` addresses of coordinators, brokers, databases and mail servers.

/// The parts of a `host:port` address.
///
/// The host may be empty and the port may be 0, because some addresses are for listening. A caller
/// that connects to the address must reject an empty host and port 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort<'a> {
    /// The host as it was written, including the brackets of an IPv6 address.
    pub host: &'a str,
    /// The port.
    pub port: u16,
}

impl<'a> HostPort<'a> {
    /// Splits an address at its last colon. Returns `None` unless a port follows it.
    #[must_use]
    pub fn parse(address: &'a str) -> Option<Self> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Self { host, port: port.parse().ok()? })
    }

    /// Like [`Self::parse`], but also accepts a host without a port.
    #[must_use]
    pub fn with_default_port(address: &'a str, port: u16) -> Option<Self> {
        if address.contains(':') && !address.ends_with(']') {
            Self::parse(address)
        } else {
            Some(Self { host: address, port })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_follows_the_last_colon() {
        for (address, host, port) in [
            ("db:5432", "db", 5432),
            ("[::1]:1", "[::1]", 1),
            ("::1:9092", "::1", 9092),
            (":0", "", 0),
        ] {
            assert_eq!(HostPort::parse(address), Some(HostPort { host, port }));
        }
        for address in ["db", "db:", "db:65536", "db:1/", "[::1]"] {
            assert_eq!(HostPort::parse(address), None, "{address}");
        }
    }

    #[test]
    fn default_replaces_an_absent_port_but_not_an_invalid_one() {
        for (address, port) in
            [("db", Some(7)), ("[::1]", Some(7)), ("db:1", Some(1)), ("db:x", None)]
        {
            assert_eq!(HostPort::with_default_port(address, 7).map(|it| it.port), port);
        }
    }
}
