//! Looks up one socket with `sock_diag(7)`, whose manual page has the layouts of the messages.

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};

use socket2::{Socket, Type};

use super::SocketEntry;
use crate::invalid_data;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The index of `lo` in every network namespace. It also finds the sockets that are bound to it.
const LOOPBACK_INTERFACE: u32 = 1;

/// Returns the socket that would receive a packet from `remote` to `local`.
pub(super) fn find(local: SocketAddr, remote: SocketAddr) -> io::Result<Option<SocketEntry>> {
    if !cfg!(target_os = "linux") {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let mut socket = Socket::new(AF_NETLINK.into(), Type::DGRAM, Some(NETLINK_SOCK_DIAG.into()))?;
    // The kernel queues its response during `send`, so there is nothing to wait for.
    socket.set_nonblocking(true)?;
    socket.send(&request(local, remote))?;
    let mut response = [0; 512];
    let length = socket.read(&mut response)?;
    parse(&response[..length])
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = if local.ip().to_canonical().is_ipv4() { AF_INET } else { AF_INET6 };
    let any_state = u32::MAX;
    let any_cookie = u64::MAX;
    let fields: [&[u8]; 12] = [
        // nlmsghdr, without a sequence number or a sender.
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8],
        // inet_diag_req_v2, without extensions.
        &[family, IPPROTO_TCP, 0, 0],
        &any_state.to_ne_bytes(),
        // inet_diag_sockid.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &padded(local.ip()),
        &padded(remote.ip()),
        &LOOPBACK_INTERFACE.to_ne_bytes(),
        &any_cookie.to_ne_bytes(),
    ];
    fields.concat()
}

fn padded(ip: IpAddr) -> [u8; 16] {
    match ip.to_canonical() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

/// Reads `nlmsghdr`, and the `inet_diag_msg` or `nlmsgerr` that follows it.
fn parse(mut response: &[u8]) -> io::Result<Option<SocketEntry>> {
    let rest = &mut response;
    let _length = take::<4>(rest)?;
    let kind = u16::from_ne_bytes(take(rest)?);
    let _flags_sequence_and_sender = take::<10>(rest)?;
    if kind == NLMSG_ERROR {
        let error = io::Error::from_raw_os_error(i32::from_ne_bytes(take(rest)?).saturating_neg());
        return if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) };
    }
    if kind != SOCK_DIAG_BY_FAMILY {
        return Err(invalid_data("sock_diag has sent an unknown message"));
    }

    let [family, state, _timer, _retransmissions] = take(rest)?;
    let local_port = u16::from_be_bytes(take(rest)?);
    let remote_port = u16::from_be_bytes(take(rest)?);
    let local = SocketAddr::new(unpadded(family, take(rest)?), local_port);
    let remote = SocketAddr::new(unpadded(family, take(rest)?), remote_port);
    let _interface_cookie_expiry_and_queues = take::<24>(rest)?;
    let uid = u32::from_ne_bytes(take(rest)?);
    let inode = u32::from_ne_bytes(take(rest)?).into();
    Ok(Some(SocketEntry { local, remote, state, uid, inode }))
}

fn unpadded(family: u8, bytes: [u8; 16]) -> IpAddr {
    if family == AF_INET { [bytes[0], bytes[1], bytes[2], bytes[3]].into() } else { bytes.into() }
}

fn take<const N: usize>(rest: &mut &[u8]) -> io::Result<[u8; N]> {
    let mut field = [0; N];
    rest.read_exact(&mut field)?;
    Ok(field)
}
