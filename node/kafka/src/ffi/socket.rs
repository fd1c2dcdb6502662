//! Asks the kernel about librdkafka's sockets, because librdkafka reports only complete responses.

use std::os::fd::RawFd;
use std::time::Duration;

/// The kernel's measurements of a TCP connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct SocketTiming {
    /// The time since data last arrived.
    pub(super) silence: Duration,
    /// The shortest time until a segment was acknowledged. The peer's kernel acknowledges the
    /// handshake, so the load of neither process adds to it.
    pub(super) round_trip: Duration,
}

/// Returns the timing of a socket, if the kernel reports it.
#[cfg(target_os = "linux")]
pub(super) fn timing(socket: RawFd) -> Option<SocketTiming> {
    // SAFETY: the struct consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
    // SAFETY: the kernel writes at most `size` bytes, and refuses a descriptor that was closed.
    let outcome = unsafe {
        let info = (&raw mut info).cast();
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, info, &raw mut size)
    };
    (outcome == 0).then(|| SocketTiming {
        silence: Duration::from_millis(info.tcpi_last_data_recv.into()),
        round_trip: Duration::from_micros(info.tcpi_min_rtt.into()),
    })
}

#[cfg(not(target_os = "linux"))]
pub(super) fn timing(_socket: RawFd) -> Option<SocketTiming> {
    None
}
