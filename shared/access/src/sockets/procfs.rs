//! Looks up one socket in `/proc/net/tcp` and `/proc/net/tcp6`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

use super::SocketEntry;
use crate::invalid_data;

const IPV4_TABLE: &str = "/proc/net/tcp";
/// Missing on a kernel without IPv6.
const IPV6_TABLE: &str = "/proc/net/tcp6";

/// Returns the socket that connects `local` to `remote`.
pub(super) fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<SocketEntry>> {
    for path in [IPV4_TABLE].into_iter().chain(fs::exists(IPV6_TABLE)?.then_some(IPV6_TABLE)) {
        for line in BufReader::new(File::open(path)?).lines().skip(1) {
            let entry =
                parse(&line?).ok_or_else(|| invalid_data("a socket's line is malformed"))?;
            if entry.connects(local, remote) {
                return Ok(Some(entry));
            }
        }
    }
    Ok(None)
}

fn parse(line: &str) -> Option<SocketEntry> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [_, local, remote, state, _, _, _, uid, _, inode, ..] = fields[..] else { return None };
    Some(SocketEntry {
        local: parse_address(local)?,
        remote: parse_address(remote)?,
        state: u8::from_str_radix(state, 16).ok()?,
        uid: uid.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

/// Reads `0100007F:1CE8`. The IP address is printed as 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}
