//! Replaces, hashes or truncates column values.

use std::sync::Arc;

use sha2::Digest;
use tidewire_shared::documents::spec::{HashAlgorithm, Mask};
use tidewire_shared::{Secret, SecretRef};

use crate::stream::batch::ChangeBatch;
use crate::tables::relation::{ColumnMask, Relation, RelationColumn};
use crate::values::change::{ColumnKind, ColumnValue, ImageColumn};
use crate::values::data_type::LogicalType;
use crate::values::data_type::binary::hex_digits;

/// Whether `mask` would change the values of a column. Truncation ignores types without a length.
fn applies(mask: &Mask, logical_type: LogicalType, modifier: i32) -> bool {
    mask.truncate.is_none_or(|length| {
        let can_be_longer =
            declared_length(modifier).is_none_or(|declared| declared > length as usize);
        if logical_type.is_text() { can_be_longer } else { logical_type.is_truncatable() }
    })
}

/// Explains why `mask` cannot be applied to a column. `locates_rows` is whether the column is in
/// the key or replica identity, or decides the partition.
pub(crate) fn refusal(
    mask: &Mask,
    logical_type: LogicalType,
    modifier: i32,
    locates_rows: bool,
) -> Option<&'static str> {
    if !applies(mask, logical_type, modifier) {
        None
    } else if locates_rows {
        Some("identifies rows, so it cannot be masked")
    } else if mask.truncate.is_none() && !logical_type.is_text() {
        Some("is not text, so it can be excluded but not masked")
    } else {
        None
    }
}

/// Returns the mask for `column`, if `mask` changes its values. The node has resolved any salt.
pub(crate) fn bind(
    mask: &Mask,
    column: &RelationColumn,
    locates_rows: bool,
) -> Result<Option<Arc<ColumnMask>>, String> {
    let logical_type = column.logical_type();
    let modifier = column.detail.type_modifier;
    if let Some(reason) = refusal(mask, logical_type, modifier, locates_rows) {
        return Err(format!("column {} {reason}", column.name));
    }

    let bound = match (&mask.replace, &mask.hash, mask.truncate) {
        _ if !applies(mask, logical_type, modifier) => return Ok(None),
        (_, _, Some(length)) => ColumnMask::Truncate(length as usize),
        (_, Some(hash), _) => {
            let SecretRef::Value(salt) = &hash.salt else {
                return Err(format!("the salt for column {} is not available", column.name));
            };
            ColumnMask::Hash {
                algorithm: hash.algorithm,
                salt: Secret::new(salt.clone()),
                is_serialized: hash.java_serialization,
            }
        }
        (text, ..) => ColumnMask::Replace {
            text: text.clone().unwrap_or_default(),
            keeps_null: mask.keep_null,
        },
    };
    Ok(Some(Arc::new(bound)))
}

/// The `n` of `varchar(n)` or `char(n)`. Their type modifier is `n` plus the 4 bytes of a value's
/// header, or −1 without a limit.
fn declared_length(modifier: i32) -> Option<usize> {
    usize::try_from(modifier.checked_sub(4)?).ok()
}

impl ColumnMask {
    /// Appends the masked form of a value of `column`.
    pub(crate) fn apply(&self, column: &RelationColumn, value: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Replace { text, .. } => out.extend_from_slice(text.as_bytes()),
            Self::Truncate(length) => out.extend_from_slice(truncated(column, value, *length)),
            Self::Hash { algorithm, salt, is_serialized } => {
                let start = out.len();
                let serialized = is_serialized.then(|| java_serialization(value));
                let digest = match algorithm {
                    HashAlgorithm::Md5 => digest::<md5::Md5>,
                    HashAlgorithm::Sha1 => digest::<sha1::Sha1>,
                    HashAlgorithm::Sha256 => digest::<sha2::Sha256>,
                    HashAlgorithm::Sha384 => digest::<sha2::Sha384>,
                    HashAlgorithm::Sha512 => digest::<sha2::Sha512>,
                };
                digest(salt, serialized.as_deref().unwrap_or(value), out);
                out.truncate(
                    declared_length(column.detail.type_modifier)
                        .map_or(usize::MAX, |length| start + length),
                );
            }
        }
    }

    /// Whether `value` is evidently a result of this mask. `now` is the current masked value of the
    /// same row and column. A digest other than `now` is not recognized if it is short, because it
    /// could be a number, or if the value `may_predate_mask`, because it could be unmasked
    /// hexadecimal text.
    pub(crate) fn has_produced(
        &self,
        column: &RelationColumn,
        value: &[u8],
        now: ColumnValue<'_>,
        may_predate_mask: bool,
    ) -> bool {
        const MIN_DIGITS: usize = 32;
        let mut masked = Vec::new();
        self.apply(column, value, &mut masked);
        match self {
            _ if now == ColumnValue::Text(value) => true,
            Self::Hash { .. } => {
                !may_predate_mask
                    && now != ColumnValue::Text(&masked)
                    && value.len() == masked.len()
                    && value.len() >= MIN_DIGITS
                    && value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            }
            Self::Replace { .. } | Self::Truncate(_) => masked == value,
        }
    }
}

fn digest<D: Digest>(salt: &Secret, value: &[u8], out: &mut Vec<u8>) {
    let digest = D::new().chain_update(salt.expose()).chain_update(value).finalize();
    out.extend(digest.iter().copied().flat_map(hex_digits));
}

/// Returns the first `length` bytes of a `bytea`, or the first `length` UTF-16 code units of text,
/// as Debezium does. Never splits a character.
fn truncated<'v>(column: &RelationColumn, value: &'v [u8], length: usize) -> &'v [u8] {
    if column.logical_type() == LogicalType::Bytea {
        // The text is `\x` and two digits for each byte.
        return &value[..value.len().min(length.saturating_mul(2).saturating_add(2))];
    }
    let mut units = 0;
    for (at, byte) in value.iter().enumerate() {
        units += match byte {
            // A continuation byte.
            0x80..0xC0 => 0,
            // The first of four bytes, whose character needs a surrogate pair.
            0xF0.. => 2,
            _ => 1,
        };
        if units > length {
            return &value[..at];
        }
    }
    value
}

/// Serializes `value` as a Java string. Source: "Object Serialization Stream Protocol" and
/// `java.io.DataInput`, modified UTF-8.
fn java_serialization(value: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    for unit in String::from_utf8_lossy(value).encode_utf16() {
        let [high, middle, low] =
            [unit >> 12, unit >> 6, unit].map(|bits| bits.to_le_bytes()[0] & 0x3F);
        match unit {
            1..0x80 => text.push(unit.to_le_bytes()[0]),
            0..0x800 => text.extend([0xC0 | middle, 0x80 | low]),
            _ => text.extend([0xE0 | high, 0x80 | middle, 0x80 | low]),
        }
    }
    // 0x74 is `TC_STRING`, and 0x7C is `TC_LONGSTRING`. The stream begins with its magic number and
    // version 5.
    let head = match u16::try_from(text.len()) {
        Ok(length) => [&[0x74], &length.to_be_bytes()[..]].concat(),
        Err(_) => [&[0x7C], &(text.len() as u64).to_be_bytes()[..]].concat(),
    };
    [&[0xAC, 0xED, 0, 5], &*head, &text].concat()
}

/// Masks the images of the batch's last row, which start at its column `first`.
pub(crate) fn mask_row(relation: &Relation, first: usize, batch: &mut ChangeBatch) {
    let mut masked = Vec::new();
    for (value, column) in batch.columns.iter_mut().skip(first).zip(relation.columns.iter().cycle())
    {
        let Some(mask) = column.detail.mask.as_deref() else { continue };
        let is_masked = match mask {
            ColumnMask::Replace { keeps_null, .. } => !keeps_null || value.kind != ColumnKind::Null,
            _ => value.kind == ColumnKind::Text,
        };
        if is_masked {
            masked.clear();
            mask.apply(
                column,
                &batch.bytes[value.offset as usize..][..value.len as usize],
                &mut masked,
            );
            *value =
                ImageColumn::text(batch.bytes.len(), masked.len()).unwrap_or(ImageColumn::MISSING);
            batch.bytes.extend_from_slice(&masked);
        }
    }
}
