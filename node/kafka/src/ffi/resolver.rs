//! Reverse DNS lookups, which the standard library lacks.

use std::ffi::CStr;
use std::io;
use std::net::SocketAddr;

use socket2::SockAddr;

/// `NI_MAXHOST`, which includes the final NUL.
const NAME_BYTES: u16 = 1025;

/// Returns the host name of an address. Like librdkafka, it returns the IP address as text if that
/// has no name, or if the resolver fails temporarily.
///
/// # Errors
/// If the resolver fails permanently.
pub fn host_name(address: SocketAddr) -> io::Result<String> {
    let socket = SockAddr::from(address);
    let mut name = [0_u8; NAME_BYTES as usize];
    // SAFETY: both pointers are valid for their stated lengths, and no service name is requested.
    let code = unsafe {
        let host = name.as_mut_ptr().cast();
        let service = std::ptr::null_mut();
        libc::getnameinfo(
            socket.as_ptr().cast(),
            socket.len(),
            host,
            NAME_BYTES.into(),
            service,
            0,
            0,
        )
    };
    match code {
        0 => {
            let name = CStr::from_bytes_until_nul(&name).map_err(io::Error::other)?;
            Ok(name.to_string_lossy().into_owned())
        }
        libc::EAI_AGAIN => Ok(address.ip().to_string()),
        _ => Err(io::Error::other(format!(
            "the reverse lookup of {} failed with code {code}",
            address.ip()
        ))),
    }
}
