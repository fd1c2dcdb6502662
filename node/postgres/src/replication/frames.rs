//! Finds frame boundaries in the replication stream, extracts LSNs and reply requests, and writes
//! the frames for messages that were read by SQL.
//!
//! A frame is a protocol message: a tag, a length that includes itself, and the content. Nearly all
//! streamed frames are CopyData: `w` (WAL data: start, end, clock) or `k` (keepalive: end, clock,
//! reply requested).

use bytes::BufMut;
use tidewire_shared::Lsn;

/// The longest frame that is accepted: PostgreSQL builds messages below 1 GiB.
const MAX_FRAME_BYTES: usize = 1 << 30;

/// The length of the header that precedes the message in a WAL data frame: two LSNs and a
/// timestamp.
const WAL_HEADER_BYTES: usize = 24;

/// How far a stream has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StreamCursor {
    /// All transactions that commit before this LSN have been read.
    pub(super) lsn: Lsn,
    /// Whether a part of the next transaction has been read too.
    pub(super) is_in_transaction: bool,
    /// The start of the commit record of the last transaction that has begun.
    pub(super) commit: Lsn,
    /// The same for the transaction before it.
    pub(super) previous_commit: Lsn,
}

impl StreamCursor {
    /// Returns the cursor of a stream that starts at `lsn`, and so follows every commit before it.
    pub(super) fn at(lsn: Lsn) -> Self {
        Self { lsn, commit: Lsn(lsn.0.saturating_sub(1)), ..Self::default() }
    }
}

/// Where a scan stops at the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanLimit {
    EndOfInput,
    EndOfTransaction,
}

/// Summary of the complete CopyData frames at the start of a buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct FrameScan {
    /// Total length of the frames in bytes.
    pub(super) complete_bytes: usize,
    /// The highest LSN in the frames.
    pub(super) highest_lsn: Lsn,
    /// Whether a keepalive requested a reply.
    pub(super) reply_requested: bool,
    /// The cursor after the frames.
    pub(super) cursor: StreamCursor,
    /// Tag and total length of the next frame, if its header has arrived.
    pub(super) next_header: Option<(u8, usize)>,
}

/// A frame that violates the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InvalidFrame(pub(super) &'static str);

/// Scans complete CopyData frames, stopping at any other message or the end of `bytes`.
pub(super) fn scan_frames(
    bytes: &[u8],
    cursor: StreamCursor,
    until: ScanLimit,
) -> Result<FrameScan, InvalidFrame> {
    let mut scan = FrameScan { cursor, ..FrameScan::default() };
    loop {
        let rest = bytes.get(scan.complete_bytes..).unwrap_or_default();
        let Some((tag, length)) = header(rest)? else { return Ok(scan) };
        let content = match rest.get(5..length) {
            Some(content) if tag == b'd' => content,
            _ => {
                scan.next_header = Some((tag, length));
                return Ok(scan);
            }
        };
        peek(content, &mut scan)?;
        scan.complete_bytes += length;
        if until == ScanLimit::EndOfTransaction && !scan.cursor.is_in_transaction {
            return Ok(scan);
        }
    }
}

/// Appends `message` in a WAL data frame, as a walsender would send it but with a timestamp of
/// zero.
pub(super) fn put_message(out: &mut Vec<u8>, lsn: Lsn, message: &[u8]) {
    out.put_u8(b'd');
    // A message is shorter than 1 GiB.
    out.put_u32(u32::try_from(5 + WAL_HEADER_BYTES + message.len()).unwrap_or(u32::MAX));
    out.put_u8(b'w');
    out.put_u64(lsn.0);
    out.put_u64(lsn.0);
    out.put_u64(0);
    out.put_slice(message);
}

/// Appends a keepalive that requests a reply.
pub(super) fn put_keepalive(out: &mut Vec<u8>, end: Lsn) {
    out.put_u8(b'd');
    // The length counts its own 4 bytes, the tag, the LSN, a timestamp of zero and the reply flag.
    out.put_u32(4 + 18);
    out.put_u8(b'k');
    out.put_u64(end.0);
    out.put_u64(0);
    out.put_u8(1);
}

/// Returns the tag of the first frame and its length including the tag, or `None` if its header has
/// not arrived.
fn header(bytes: &[u8]) -> Result<Option<(u8, usize)>, InvalidFrame> {
    let Some((tag, rest)) = bytes.split_first() else { return Ok(None) };
    let Some(length) = rest.first_chunk() else { return Ok(None) };
    match usize::try_from(u32::from_be_bytes(*length)) {
        Ok(length @ 4..=MAX_FRAME_BYTES) => Ok(Some((*tag, length + 1))),
        _ => Err(InvalidFrame("invalid frame length")),
    }
}

/// Updates `scan` with the content of one CopyData frame. Reads only the LSNs and the type of a
/// pgoutput message, from which it follows the beginning and end of transactions.
fn peek(content: &[u8], scan: &mut FrameScan) -> Result<(), InvalidFrame> {
    let position = match content.split_first() {
        Some((b'w', wal)) if wal.len() >= WAL_HEADER_BYTES => {
            // The LSN of a commit or a logical decoding message is the end of its WAL record.
            match wal.get(WAL_HEADER_BYTES) {
                Some(b'B') => {
                    scan.cursor.is_in_transaction = true;
                    scan.cursor.previous_commit = scan.cursor.commit;
                    scan.cursor.commit = lsn(wal, WAL_HEADER_BYTES + 1);
                }
                Some(b'C') => scan.cursor.is_in_transaction = false,
                _ => {}
            }
            // The header begins with the start and the end of the WAL data.
            lsn(wal, 0).max(lsn(wal, 8))
        }
        Some((b'k', keepalive)) if keepalive.len() == 17 => {
            scan.reply_requested |= keepalive.last() == Some(&1);
            lsn(keepalive, 0)
        }
        _ => return Err(InvalidFrame("a frame is neither WAL data nor a keepalive")),
    };
    scan.highest_lsn = scan.highest_lsn.max(position);
    if !scan.cursor.is_in_transaction {
        scan.cursor.lsn = scan.cursor.lsn.max(position);
    }
    Ok(())
}

fn lsn(bytes: &[u8], at: usize) -> Lsn {
    let chunk = bytes.get(at..).and_then(|rest| rest.first_chunk());
    Lsn(chunk.map_or(0, |chunk| u64::from_be_bytes(*chunk)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scan_frames(bytes: &[u8]) -> Result<FrameScan, InvalidFrame> {
        super::scan_frames(bytes, StreamCursor::default(), ScanLimit::EndOfInput)
    }

    fn frame(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len() + 4).expect("length");
        [&[tag], &length.to_be_bytes()[..], content].concat()
    }

    fn wal(start: u64, payload: &[u8]) -> Vec<u8> {
        let clock = [0; 8];
        let parts = [b"w", &start.to_be_bytes()[..], &start.to_be_bytes(), &clock, payload];
        frame(b'd', &parts.concat())
    }

    fn keepalive(end: u64, reply: u8) -> Vec<u8> {
        frame(b'd', &[b"k", &end.to_be_bytes()[..], &[0; 8], &[reply]].concat())
    }

    #[test]
    fn scan_summarizes_complete_frames() {
        let mut bytes = [wal(7, b"row"), keepalive(9, 0), keepalive(8, 1)].concat();
        let complete_bytes = bytes.len();
        let next = wal(100, &[1; 50]);
        bytes.extend_from_slice(&next[..40]);
        let scan = scan_frames(&bytes).expect("front");
        assert_eq!(
            (scan.complete_bytes, scan.highest_lsn, scan.reply_requested),
            (complete_bytes, Lsn(9), true)
        );
        assert_eq!(scan.next_header, Some((b'd', next.len())));
    }

    #[test]
    fn scan_stops_at_other_messages() {
        let notice = frame(b'N', b"x\0");
        let bytes = [wal(7, b""), notice.clone(), wal(8, b"")].concat();
        let scan = scan_frames(&bytes).expect("front");
        assert_eq!((scan.complete_bytes, scan.highest_lsn), (wal(7, b"").len(), Lsn(7)));
        assert_eq!(scan.next_header, Some((b'N', notice.len())));
    }

    #[test]
    fn cursor_moves_only_between_transactions() {
        let open = [keepalive(5, 0), wal(3, b"B"), wal(7, b"I"), keepalive(8, 0)].concat();
        let cursor = scan_frames(&open).expect("frames").cursor;
        assert_eq!(
            cursor,
            StreamCursor { lsn: Lsn(5), is_in_transaction: true, ..StreamCursor::default() }
        );
        let rest = [wal(9, b"C"), wal(6, b"B")].concat();
        let scan = super::scan_frames(&rest, cursor, ScanLimit::EndOfTransaction).expect("frames");
        assert_eq!(scan.cursor, StreamCursor { lsn: Lsn(9), ..StreamCursor::default() });
        assert_eq!(scan.complete_bytes, wal(9, b"C").len());
    }

    #[test]
    fn cursor_knows_where_the_open_transaction_commits() {
        let begin = |commit: u64| wal(1, &[b"B", &commit.to_be_bytes()[..]].concat());
        let bytes = [begin(20), wal(28, b"C"), begin(40)].concat();
        let cursor = scan_frames(&bytes).expect("frames").cursor;
        assert_eq!((cursor.previous_commit, cursor.commit), (Lsn(20), Lsn(40)));
    }

    #[test]
    fn invalid_frames_are_rejected() {
        assert!(scan_frames(&[b'd', 0, 0, 0, 3]).is_err());
        assert!(scan_frames(&[b'd', 0xFF, 0xFF, 0xFF, 0xFF]).is_err());
        assert!(scan_frames(&frame(b'd', b"w too short")).is_err());
        assert!(scan_frames(&frame(b'd', b"z")).is_err());
        assert!(scan_frames(&frame(b'd', b"")).is_err());
    }

    proptest! {
        #[test]
        fn split_point_does_not_affect_frames(
            rows in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 1..20),
            cut in any::<prop::sample::Index>(),
        ) {
            let frames: Vec<_> = (1u64..).zip(&rows).map(|(i, row)| wal(i, row)).collect();
            let bytes = frames.concat();
            let cut = cut.index(bytes.len() + 1);
            let first = scan_frames(&bytes[..cut]).expect("front").complete_bytes;
            let second = scan_frames(&bytes[first..]).expect("front").complete_bytes;
            prop_assert!(first <= cut);
            prop_assert_eq!(first + second, bytes.len());
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(scan) = scan_frames(&bytes) {
                prop_assert!(scan.complete_bytes <= bytes.len());
            }
        }
    }
}
