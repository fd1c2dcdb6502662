//! Asks the kernel about librdkafka's sockets, because librdkafka reports only complete responses.

use std::os::fd::RawFd;
use std::time::Duration;

/// Returns the time since a TCP socket last received data, if the kernel reports it.
#[cfg(target_os = "linux")]
pub(super) fn silence(socket: RawFd) -> Option<Duration> {
    // SAFETY: the struct consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
    // SAFETY: the kernel writes at most `size` bytes, and refuses a descriptor that was closed.
    let outcome = unsafe {
        let info = (&raw mut info).cast();
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, info, &raw mut size)
    };
    (outcome == 0).then(|| Duration::from_millis(info.tcpi_last_data_recv.into()))
}

#[cfg(not(target_os = "linux"))]
pub(super) fn silence(_socket: RawFd) -> Option<Duration> {
    None
}
