//! A row message that omits TOAST values, and its rewriting.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tidewire_shared::{RowKey, Xid};

use super::layout::RelationLayout;
use crate::decode::frames::{self, FrameParse, ReplicationFrame};
use crate::snapshot::{Chunk, RowImages, SentColumns, write_value};
use crate::values::pgoutput::{self, PgoutputMessage, TupleColumn, TupleHeader, TupleKind};

/// A change whose new row lacks values that the task needs.
pub(super) struct PartialChange {
    pub(super) frame: Bytes,
    pub(super) layout: Arc<RelationLayout>,
    pub(super) xid: Xid,
    /// The number of bytes before it in the stream.
    pub(super) offset: u64,
    /// The key of the new row.
    pub(super) key: RowKey,
    /// The indexes of the missing values.
    pub(super) omitted: Vec<usize>,
    pub(super) outcome: LookupOutcome,
}

/// What is known about the missing values of a change.
pub(super) enum LookupOutcome {
    Pending,
    /// The values at the time of the change cannot be determined, so the change is delivered
    /// without them.
    Unknown,
    /// The missing values, in the order of their columns.
    Found(Vec<Bytes>),
}

impl LookupOutcome {
    pub(super) fn is_pending(&self) -> bool {
        matches!(self, Self::Pending)
    }
}

impl PartialChange {
    /// Copies the missing values from a row of a lookup.
    pub(super) fn values_in(
        &self,
        lookup: &Chunk,
        sent: SentColumns,
        row: usize,
    ) -> Option<Vec<Bytes>> {
        let found = RowImages::parse(lookup.rows.tuple(row)?)?;
        // Treat NULL as not found. A TOAST value is never NULL, but a lookup returns NULL for a
        // column that the role may not read.
        self.omitted
            .iter()
            .map(|column| match found.new_value(sent.read_index(*column))? {
                TupleColumn::Text(value) => Some(Bytes::copy_from_slice(value)),
                _ => None,
            })
            .collect()
    }

    /// Appends the frame, with the values if they were found.
    pub(super) fn write(&self, output: &mut Vec<u8>) {
        let start = output.len();
        if self.write_complete(output).is_none() {
            output.truncate(start);
            output.extend_from_slice(&self.frame);
        }
    }

    /// Appends the frame with the found values in place of the omitted ones. Returns `None`,
    /// possibly after appending a part, if there are no values or the frame is malformed.
    fn write_complete(&self, output: &mut Vec<u8>) -> Option<()> {
        let LookupOutcome::Found(values) = &self.outcome else { return None };
        let mut values = values.iter();
        let FrameParse::Frame(ReplicationFrame::XLogData { payload, .. }, _) =
            frames::next(&self.frame)
        else {
            return None;
        };
        let (PgoutputMessage::Insert { mut rows, .. } | PgoutputMessage::Update { mut rows, .. }) =
            pgoutput::parse(payload).ok()?
        else {
            return None;
        };

        let start = output.len();
        let mut copied = 0;
        while let Ok(TupleHeader { kind, width }) = rows.header() {
            for index in 0..width {
                let at = self.frame.len() - rows.remaining().len();
                rows.column().ok()?;
                if kind == TupleKind::New && self.omitted.contains(&index) {
                    output.extend_from_slice(&self.frame[copied..at]);
                    write_value(output, Some(values.next()?));
                    // Skip the one byte that marks the value as unchanged.
                    copied = at + 1;
                }
            }
        }
        output.extend_from_slice(&self.frame[copied..]);

        // The length of a CopyData message follows its tag, and does not count that.
        let length = u32::try_from(output.len() - start - 1).ok()?;
        output[start + 1..start + 5].copy_from_slice(&length.to_be_bytes());
        Some(())
    }
}

impl fmt::Debug for PartialChange {
    /// Omits the frame, which holds row values.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartialChange").field("offset", &self.offset).finish_non_exhaustive()
    }
}
