//! Splits the replication connection's bytes into frames without copying.
//!
//! A frame is a CopyData message: the tag `d`, a length that includes itself but not the tag, then
//! either `w` XLogData (start, end, server time, payload) or `k` keepalive (end, server time, reply
//! flag).
//!
//! Source: PostgreSQL documentation, "Streaming Replication Protocol".

use tidewire_shared::Lsn;

/// A replication message from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationFrame<'a> {
    /// A logical message of the output plugin.
    XLogData {
        /// The LSN of the WAL record that the message describes, or zero.
        start: Lsn,
        /// End of WAL on the server when it was sent.
        wal_end: Lsn,
        /// The message.
        payload: &'a [u8],
    },
    /// Everything before `wal_end` has been decoded and sent.
    Keepalive {
        /// The position up to which the server has sent WAL.
        wal_end: Lsn,
        /// Whether the server requests an immediate status reply.
        reply_requested: bool,
    },
}

/// The result of parsing the start of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameParse<'a> {
    /// A complete frame and its length in bytes.
    Frame(ReplicationFrame<'a>, usize),
    /// The buffer is empty or holds an incomplete frame.
    Partial,
    /// Not a frame of the replication stream.
    Malformed(&'static str),
}

/// The size of a CopyData message's tag and length.
const COPY_DATA_HEADER: usize = 5;
const XLOG_DATA_HEADER: usize = 25;
const KEEPALIVE: usize = 18;

/// Parses the frame at the start of `buffer`.
#[must_use]
#[inline]
pub fn next(buffer: &[u8]) -> FrameParse<'_> {
    let Some((header, rest)) = buffer.split_first_chunk::<COPY_DATA_HEADER>() else {
        return match buffer.first() {
            Some(tag) if *tag != b'd' => FrameParse::Malformed("message is not CopyData"),
            _ => FrameParse::Partial,
        };
    };
    let [tag, length @ ..] = *header;
    if tag != b'd' {
        return FrameParse::Malformed("message is not CopyData");
    }
    let length = u32::from_be_bytes(length) as usize;
    let Some(body_length) = length.checked_sub(4).filter(|n| *n > 0) else {
        return FrameParse::Malformed("CopyData is shorter than its header");
    };
    let Some(body) = rest.get(..body_length) else { return FrameParse::Partial };
    match frame(body) {
        Ok(frame) => FrameParse::Frame(frame, COPY_DATA_HEADER + body_length),
        Err(reason) => FrameParse::Malformed(reason),
    }
}

#[inline]
fn frame(body: &[u8]) -> Result<ReplicationFrame<'_>, &'static str> {
    match body.first() {
        Some(b'w') => {
            let (header, payload) = body
                .split_first_chunk::<XLOG_DATA_HEADER>()
                .ok_or("XLogData is shorter than its header")?;
            Ok(ReplicationFrame::XLogData {
                start: lsn(header, 1),
                wal_end: lsn(header, 9),
                payload,
            })
        }
        Some(b'k') => {
            let header: &[u8; KEEPALIVE] =
                body.try_into().map_err(|_| "keepalive has an invalid length")?;
            Ok(ReplicationFrame::Keepalive {
                wal_end: lsn(header, 1),
                reply_requested: header[17] != 0,
            })
        }
        _ => Err("CopyData contains neither XLogData nor a keepalive"),
    }
}

/// Reads the LSN at offset `at`, which callers keep within their fixed-size header.
fn lsn(header: &[u8], at: usize) -> Lsn {
    header
        .get(at..)
        .and_then(|rest| rest.first_chunk::<8>())
        .map_or(Lsn::ZERO, |bytes| Lsn(u64::from_be_bytes(*bytes)))
}
