//! What the decoder does for changelogs: it finds the keys that the server must order, and gives
//! the records of a repair their old rows.

use std::collections::HashMap;

use tidewire_shared::Xid;

use super::super::frames::{self, FrameParse, ReplicationFrame};
use super::super::relations::{RelationEntry, Relations};
use super::super::rows::end_of;
use super::ChangeDecoder;
use crate::snapshot::{OrderRequest, StreamedChange};
use crate::stream::batch::ChangeBatch;
use crate::tables::changelog::DeliveredRow;
use crate::tables::relation::Relation;
use crate::values::change::{ChangeOperation, ImageColumn, OldRow, SourceChange};
use crate::values::pgoutput::{self, PgoutputMessage};

/// The number of keys at which an [`OrderRequest`] stops collecting keys from later frames. The
/// response is valid only until the next snapshot chunk.
const MAX_KEYS_AHEAD: usize = 4_000;

impl ChangeDecoder {
    /// Returns a request for the server's sort order of keys, if the change in the first frame
    /// needs that order. The request also includes the keys of the following frames.
    #[inline(never)]
    pub(super) fn order_request(&mut self, mut bytes: &[u8]) -> Option<OrderRequest> {
        let mut request: Option<OrderRequest> = None;
        while let FrameParse::Frame(frame, length) = frames::next(bytes) {
            bytes = &bytes[length..];
            // Stop at a Relation message, because the rows after it may have other columns.
            if matches!(frame, ReplicationFrame::XLogData { payload: [b'R', ..], .. }) {
                break;
            }
            match (row_change(frame, &mut self.relations), &mut request) {
                // The first frame decides whether there is a request at all.
                (None, None) => return None,
                (Some(change), None) => request = Some(self.tracker.order_request(&change)?),
                (_, Some(request)) if request.keys.len() >= MAX_KEYS_AHEAD => break,
                (Some(change), Some(request)) => request.add(&change),
                (None, Some(_)) => {}
            }
        }
        request
    }
}

/// Returns the change in a frame, if that has a row of a table that the task replicates.
fn row_change<'a>(
    frame: ReplicationFrame<'a>,
    relations: &'a mut Relations,
) -> Option<StreamedChange<'a>> {
    let ReplicationFrame::XLogData { payload, .. } = frame else { return None };
    let (operation, table, rows) = match pgoutput::parse(payload).ok()? {
        PgoutputMessage::Insert { relation, rows } => (ChangeOperation::Insert, relation, rows),
        PgoutputMessage::Update { relation, rows } => (ChangeOperation::Update, relation, rows),
        PgoutputMessage::Delete { relation, rows } => (ChangeOperation::Delete, relation, rows),
        _ => return None,
    };
    let RelationEntry::IncludedTable(included) = relations.get(table)? else { return None };
    Some(included.streamed(Xid::INVALID, operation, rows.remaining()))
}

/// Makes `row` the old row of a repair's `change`, and turns an insert into an update. Returns
/// `false` if a value had to be hidden. With `may_predate_masks`, a value that looks like a digest
/// may be an unmasked value.
pub(super) fn set_old_row(
    change: &mut SourceChange,
    row: &DeliveredRow,
    relation: &Relation,
    may_predate_masks: bool,
    batch: &mut ChangeBatch,
) -> Result<bool, String> {
    let values: HashMap<_, _> =
        row.values.iter().map(|(name, value)| (name, value.as_bytes())).collect();
    let mut is_whole = true;
    change.old = end_of(&batch.columns)?;
    for (index, column) in relation.columns.iter().enumerate() {
        let value = values.get(&column.name);
        // The record may be older than the column's mask.
        let is_unmasked = value.zip(column.detail.mask.as_ref()).is_some_and(|(text, mask)| {
            !mask.has_produced(
                column,
                text,
                batch.new_image(change).value(index),
                may_predate_masks,
            )
        });
        is_whole &= !is_unmasked;
        match value {
            Some(text) if !is_unmasked => {
                batch.columns.push(ImageColumn::text(batch.bytes.len(), text.len())?);
                batch.bytes.extend_from_slice(text);
            }
            None if row.is_partial => batch.columns.push(ImageColumn::MISSING),
            _ => batch.columns.push(ImageColumn::NULL),
        }
    }

    change.old_row = OldRow::Delivered;
    if change.operation == ChangeOperation::Insert {
        change.operation = ChangeOperation::Update;
    }
    Ok(is_whole)
}
