//! Copies a row message into a batch, with one byte copy per tuple and one small struct per column.

use tidewire_shared::Remedy;
use tidewire_shared::documents::spec::Operations;

use super::Charset;
use super::relations::IncludedTable;
use super::selection::ColumnSelection;
use crate::stream::batch::ChangeBatch;
use crate::tables::relation::RelationColumn;
use crate::values::change::{ChangeOperation, ColumnKind, ImageColumn, OldRow, RowDefect};
use crate::values::data_type::binary::hex_digits;
use crate::values::facts::ReplicaIdentity;
use crate::values::oversized::omitted_bytes;
use crate::values::pgoutput::{TupleColumn, TupleCursor, TupleHeader, TupleKind};
use crate::values::remedy::then_repair;

/// The locations in a batch of one row message's images.
#[derive(Clone, Copy, Debug)]
pub(super) struct ImageLocations {
    pub(super) old_row: OldRow,
    pub(super) old: u32,
    pub(super) new: u32,
    /// Set if the row cannot be encoded.
    pub(super) defect: Option<RowDefect>,
    /// A column that is NOT NULL in the current catalog holds NULL.
    pub(super) unexpected_null: bool,
    /// The server left out an unchanged TOAST value.
    pub(super) has_unchanged: bool,
}

impl ImageLocations {
    /// No row images, as for a truncate.
    pub(super) const NONE: Self = Self {
        old_row: OldRow::Absent,
        old: 0,
        new: 0,
        defect: None,
        unexpected_null: false,
        has_unchanged: false,
    };
}

/// An error in a row message.
#[derive(Debug)]
pub(super) struct RowError {
    pub(super) reason: String,
    /// Whether the message is well-formed, but lacks a value that the row filter needs.
    pub(super) is_unfilterable: bool,
}

impl From<String> for RowError {
    fn from(reason: String) -> Self {
        Self { reason, is_unfilterable: false }
    }
}

/// Copies a row message into `batch` and applies the task's filters. Returns `None` and leaves the
/// batch unchanged if the row is filtered out. A row filter can turn an update into an insert or
/// delete.
#[inline]
pub(super) fn copy(
    operation: ChangeOperation,
    rows: TupleCursor<'_>,
    table: &IncludedTable,
    charset: Option<&Charset>,
    batch: &mut ChangeBatch,
) -> Result<Option<(ChangeOperation, ImageLocations)>, RowError> {
    let Some(selection) = &table.selection else {
        if !operation.is_in(table.operations) {
            return Ok(None);
        }
        let relation = &table.relation;
        let images = copy_tuples(operation, rows, table, &relation.columns, charset, batch)?;
        return Ok(Some((operation, images)));
    };

    let operations = table.operations;
    // A row filter never turns a delete into another operation.
    if operation == ChangeOperation::Delete && !operations.delete {
        return Ok(None);
    }

    let bytes = batch.bytes.len();
    let columns = batch.columns.len();
    let mut images = copy_tuples(operation, rows, table, &selection.sent, charset, batch)?;
    let effective = match images.defect {
        Some(RowDefect::NoOldRow) if selection.filter.is_some() => Err(no_old_row()),
        Some(defect) if defect.prevents_filtering() => {
            Ok(keep_undecidable(operation, images, operations))
        }
        _ => apply_filter(operation, images, selection, operations, batch),
    };

    let Ok(Some(effective)) = effective else {
        batch.bytes.truncate(bytes);
        batch.columns.truncate(columns);
        return effective.map(|_| None);
    };

    selection.project(&mut images, &mut batch.columns);
    if effective == ChangeOperation::Insert {
        images.old_row = OldRow::Absent;
    }
    Ok(Some((effective, images)))
}

/// Copies the delete of a repair, which has only the columns that locate its row. The row filter
/// does not apply, because the topic has the row.
pub(super) fn copy_repair_delete(
    rows: TupleCursor<'_>,
    table: &IncludedTable,
    charset: Option<&Charset>,
    batch: &mut ChangeBatch,
) -> Result<ImageLocations, RowError> {
    let sent =
        table.selection.as_ref().map_or(&table.relation.columns, |selection| &selection.sent);
    let mut images = copy_tuples(ChangeOperation::Delete, rows, table, sent, charset, batch)?;
    if let Some(selection) = &table.selection {
        selection.project(&mut images, &mut batch.columns);
    }
    Ok(ImageLocations { old_row: OldRow::Identity, ..images })
}

/// Applies the row filter. Returns the resulting operation if the task replicates it.
#[inline]
fn apply_filter(
    operation: ChangeOperation,
    images: ImageLocations,
    selection: &ColumnSelection,
    operations: Operations,
    batch: &ChangeBatch,
) -> Result<Option<ChangeOperation>, RowError> {
    let inserts_only = !operations.update && !operations.delete;
    let effective = match selection.operation(operation, images, batch) {
        // Insert-only tasks do not require the replica identity to cover the filter's columns. If
        // it does not, skip the update, as an insert-only publication would.
        Err(_) if operation == ChangeOperation::Update && inserts_only => None,
        result => result.map_err(|reason| RowError { reason, is_unfilterable: true })?,
    };
    Ok(effective.filter(|effective| effective.is_in(operations)))
}

/// Keeps a row whose filter cannot be evaluated, so that the encoder rejects it. An update with an
/// old row could have become any row operation, so it is skipped only if all three are disabled.
#[cold]
fn keep_undecidable(
    operation: ChangeOperation,
    images: ImageLocations,
    operations: Operations,
) -> Option<ChangeOperation> {
    let any = operations.insert || operations.update || operations.delete;
    let split = operation == ChangeOperation::Update && images.old_row != OldRow::Absent;
    (operation.is_in(operations) || (split && any)).then_some(operation)
}

/// Returns the remedy for a row whose filter cannot be evaluated. It keeps the filter, because
/// removing it would deliver the rows that it hides.
#[cold]
pub(super) fn unfilterable_remedy() -> Remedy {
    let identity = "set REPLICA IDENTITY FULL on the table and all its partitions";
    let skip = "select the table by a pattern such as /schema\\.table/ instead of its name, so that \
                the task skips the changes that lack the value";
    let resume = Remedy::run("resume the task", "tidewire task resume <task>");
    then_repair(Remedy::from(identity).then(Remedy::apply(skip)).then(resume))
}

#[cold]
fn no_old_row() -> RowError {
    let reason =
        "the `where` condition needs the old row of an update, but the server did not send it";
    RowError { reason: reason.to_owned(), is_unfilterable: true }
}

/// Whether a row of a REPLICA IDENTITY FULL table comes from a partition with the default identity,
/// which `keyed` describes. Such a partition sends no old row for updates that keep the key. Its
/// other old rows are marked as complete, but have NULL outside the key, even in NOT NULL columns.
pub(super) fn has_default_identity(
    operation: ChangeOperation,
    mut rows: TupleCursor<'_>,
    keyed: &IncludedTable,
) -> bool {
    if !matches!(operation, ChangeOperation::Update | ChangeOperation::Delete) {
        return false;
    }
    let sent =
        keyed.selection.as_ref().map_or(&keyed.relation.columns, |selection| &selection.sent);
    match rows.header() {
        Ok(TupleHeader { kind: TupleKind::New, .. }) => operation == ChangeOperation::Update,
        Ok(header) => sent.iter().take(header.width).any(|column| {
            let not_null = column.in_identity || column.detail.not_null;
            matches!(rows.column(), Ok(TupleColumn::Null)) && not_null
        }),
        // Ignore a malformed header here, because copying the row reports the error.
        Err(_) => false,
    }
}

/// Copies all tuples of a row message.
fn copy_tuples(
    operation: ChangeOperation,
    mut rows: TupleCursor<'_>,
    table: &IncludedTable,
    columns: &[RelationColumn],
    charset: Option<&Charset>,
    batch: &mut ChangeBatch,
) -> Result<ImageLocations, String> {
    let start = end_of(&batch.columns)?;
    let mut images = ImageLocations { old: start, new: start, ..ImageLocations::NONE };
    let mut header = rows.header()?;

    if header.kind != TupleKind::New {
        if table.key_only {
            header.kind = TupleKind::OldKey;
        }
        if operation == ChangeOperation::Insert {
            return Err("insert has an old row".to_owned());
        }
        images.old_row = match header.kind {
            TupleKind::OldKey => OldRow::Identity,
            _ => OldRow::Full,
        };
        copy_tuple(&mut rows, header, table, columns, charset, &mut images, batch)?;
        images.new = end_of(&batch.columns)?;
        if operation == ChangeOperation::Update {
            header = rows.header()?;
        }
    }

    match operation {
        ChangeOperation::Insert | ChangeOperation::Update if header.kind == TupleKind::New => {
            copy_tuple(&mut rows, header, table, columns, charset, &mut images, batch)?;
        }
        ChangeOperation::Delete if header.kind != TupleKind::New => {}
        _ => return Err("row message has its tuples in the wrong order".to_owned()),
    }
    rows.end()?;

    if operation == ChangeOperation::Update {
        if images.old_row != OldRow::Absent {
            fill_unchanged(batch, images);
        } else if table.relation.identity == ReplicaIdentity::Full {
            // Under FULL, the server omits the old row only for partitions with a different
            // identity.
            images.defect = Some(RowDefect::NoOldRow);
        }
    }
    Ok(images)
}

/// Combines the defects of both images, preferring one that prevents filter evaluation.
fn worst_defect(old: Option<RowDefect>, new: Option<RowDefect>) -> Option<RowDefect> {
    if new.is_some_and(RowDefect::prevents_filtering) { new } else { old.or(new) }
}

/// Returns the index at which the next row image of a batch begins.
pub(super) fn end_of(columns: &[ImageColumn]) -> Result<u32, String> {
    u32::try_from(columns.len()).map_err(|_| "batch has too many columns".to_owned())
}

/// Copies one tuple and records any defect in `images`. A value that cannot be represented in UTF-8
/// is stored in the hexadecimal format of `bytea`.
fn copy_tuple(
    rows: &mut TupleCursor<'_>,
    header: TupleHeader,
    table: &IncludedTable,
    columns: &[RelationColumn],
    charset: Option<&Charset>,
    images: &mut ImageLocations,
    batch: &mut ChangeBatch,
) -> Result<(), String> {
    if header.width != columns.len() {
        return Err("row and Relation message have different column counts".to_owned());
    }

    let from = rows.position();
    let base = batch.bytes.len();
    let first = batch.columns.len();
    let start = *rows;
    let mut is_utf8 = true;
    for described in columns {
        // An old key has NULL for the columns outside the replica identity, which are unknown.
        let sent = header.kind != TupleKind::OldKey || described.in_identity;
        let column = match rows.column()? {
            TupleColumn::Text(text) => {
                is_utf8 &= needs_no_conversion(text, charset);
                // The whole tuple is copied below, so a value keeps its offset within the tuple.
                ImageColumn::text(base + (rows.position() - text.len() - from), text.len())?
            }
            TupleColumn::Null => {
                images.unexpected_null |= sent && described.detail.not_null;
                ImageColumn::NULL
            }
            TupleColumn::Unchanged => {
                images.has_unchanged = true;
                ImageColumn::MISSING
            }
            TupleColumn::Binary(_) => {
                return Err("row is in binary format, but text format was requested".to_owned());
            }
        };
        batch.columns.push(if sent { column } else { ImageColumn::MISSING });
    }
    batch.bytes.extend_from_slice(rows.consumed_since(from));

    if !is_utf8 {
        let failed = convert(start, first, charset, batch)?;
        images.defect = worst_defect(images.defect, oversize_defect(&failed.oversized, table));
        images.defect = worst_defect(images.defect, encoding_defect(&failed.invalid, table));
    }
    Ok(())
}

#[inline]
fn needs_no_conversion(text: &[u8], charset: Option<&Charset>) -> bool {
    text.is_ascii() || (charset.is_none() && std::str::from_utf8(text).is_ok())
}

/// The indexes of the values that could not be converted.
#[derive(Default)]
struct Unconverted {
    invalid: Vec<usize>,
    oversized: Vec<usize>,
}

/// Converts the tuple that was just copied to the batch's columns from `first` on.
#[inline(never)]
fn convert(
    mut rows: TupleCursor<'_>,
    first: usize,
    charset: Option<&Charset>,
    batch: &mut ChangeBatch,
) -> Result<Unconverted, String> {
    let mut failed = Unconverted::default();
    for (index, column) in batch.columns.iter_mut().skip(first).enumerate() {
        let TupleColumn::Text(text) = rows.column()? else { continue };
        if column.kind != ColumnKind::Text || needs_no_conversion(text, charset) {
            continue;
        }
        let offset = batch.bytes.len();
        *column = if let Some(length) = omitted_bytes(text) {
            failed.oversized.push(index);
            append_placeholder(length, &mut batch.bytes)?
        } else if charset.is_some_and(|charset| charset.decode(text, &mut batch.bytes)) {
            ImageColumn::text(offset, batch.bytes.len() - offset)?
        } else {
            failed.invalid.push(index);
            append_hex(text, &mut batch.bytes)?
        };
    }
    Ok(failed)
}

fn encoding_defect(indexes: &[usize], table: &IncludedTable) -> Option<RowDefect> {
    match &table.selection {
        Some(selection) => selection.encoding_defect(indexes),
        None => {
            indexes.first().and_then(|first| u16::try_from(*first).ok()).map(RowDefect::InvalidUtf8)
        }
    }
}

/// Returns the defect of a row whose values at `indexes` were left out as oversized. An oversized
/// value affects the same rows as a value with an invalid encoding.
fn oversize_defect(indexes: &[usize], table: &IncludedTable) -> Option<RowDefect> {
    encoding_defect(indexes, table).map(|defect| match defect {
        RowDefect::InvalidUtf8(column) => RowDefect::Oversized(column),
        _ => RowDefect::FilterOnOversized,
    })
}

/// Appends what a dead letter shows for a value that was left out.
#[cold]
pub(super) fn append_placeholder(
    length: usize,
    arena: &mut Vec<u8>,
) -> Result<ImageColumn, String> {
    let offset = arena.len();
    arena.extend_from_slice(format!("__tidewire_omitted_{length}_bytes").as_bytes());
    ImageColumn::text(offset, arena.len() - offset)
}

#[cold]
pub(super) fn append_hex(bytes: &[u8], arena: &mut Vec<u8>) -> Result<ImageColumn, String> {
    let offset = arena.len();
    arena.extend_from_slice(b"\\x");
    for byte in bytes {
        arena.extend(hex_digits(*byte));
    }
    ImageColumn::text(offset, arena.len() - offset)
}

/// Fills unchanged TOAST values in the new row from the old row. An old NULL is not copied: it
/// cannot be a TOAST value, and comes from a partition without REPLICA IDENTITY FULL.
fn fill_unchanged(batch: &mut ChangeBatch, images: ImageLocations) {
    let tail = batch.columns.get_mut(images.old as usize..).unwrap_or_default();
    let (old, new) = tail.split_at_mut((images.new - images.old) as usize);
    for (new, old) in new.iter_mut().zip(old) {
        if new.kind == ColumnKind::Missing && old.kind != ColumnKind::Null {
            *new = *old;
        }
    }
}
