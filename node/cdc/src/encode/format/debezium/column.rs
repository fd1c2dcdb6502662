//! Writes the columns of a row, with the substitutes for values that are missing or that a schema
//! cannot hold.

use std::sync::atomic::{AtomicBool, Ordering};

use tidewire_shared::documents::spec::DecimalMode;

use super::connect::{ConnectSchema, ConnectType};
use super::deviation;
use super::kind::DebeziumKind;
use super::profile::DebeziumProfile;
use super::value::ScratchBuffers;
use crate::encode::format::InvalidValue;
use crate::encode::json;
use crate::encode::rejection::RowRejection;
use crate::stream::batch::RowImage;
use crate::tables::relation::{ColumnMask, Relation, RelationColumn};
use crate::values::change::ColumnValue;

const NULL: &[u8] = b"null";

/// An output column.
#[derive(Debug)]
pub(super) struct DebeziumColumn {
    /// The column's index in row images.
    pub(super) index: usize,
    /// The field name.
    pub(super) field: String,
    /// `"name":`
    pub(super) name: Vec<u8>,
    pub(super) kind: DebeziumKind,
    pub(super) schema: ConnectSchema,
    /// What NULL is written as.
    null: Vec<u8>,
    /// The substitute for an unchanged TOAST value that was not sent, if the schema allows one.
    unavailable: Option<Vec<u8>>,
    /// The substitute for a value absent from a partial old row.
    pub(super) absent: Vec<u8>,
    /// Whether some values of its type need a substitute.
    has_substitutes: bool,
    reproduces_debezium: bool,
    replacements: &'static [deviation::ValueReplacement],
    /// Whether the column has a geometric type that the reproduced Debezium release does not know.
    is_shape: bool,
    /// Whether values that look like a composite or a range are left out. Set if the column's type
    /// was dropped and `unknownTypes` is off.
    omit_unknown: bool,
    /// `SCHEMA.TABLE.COLUMN`, for warnings.
    qualified_name: String,
    /// Whether a lost value has been reported.
    is_loss_reported: AtomicBool,
}

/// Why a row image lacks a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingValue {
    /// It is an unchanged TOAST value.
    Unavailable,
    /// The image has only the replica identity.
    Absent,
}

/// Working space, and the warnings for the task's log.
#[derive(Debug, Default)]
pub(super) struct ValueWriter {
    scratch: ScratchBuffers,
    pub(super) warnings: Vec<String>,
}

impl DebeziumColumn {
    /// Returns `None` if the column is omitted from records.
    pub(super) fn new(
        relation: &Relation,
        index: usize,
        profile: &DebeziumProfile,
    ) -> Option<Self> {
        Some(Self::of_kind(
            relation,
            index,
            DebeziumKind::of(relation.columns.get(index)?, profile)?,
            profile,
        ))
    }

    /// Like [`Self::new`], but writes a column that would be omitted as text.
    pub(super) fn required(relation: &Relation, index: usize, profile: &DebeziumProfile) -> Self {
        Self::new(relation, index, profile)
            .unwrap_or_else(|| Self::of_kind(relation, index, DebeziumKind::Text(None), profile))
    }

    fn of_kind(
        relation: &Relation,
        index: usize,
        kind: DebeziumKind,
        profile: &DebeziumProfile,
    ) -> Self {
        let column = &relation.columns[index];
        let field = profile.field_name(&column.out_name);
        let mut name = Vec::new();
        json::name(&mut name, &field);

        let mut schema = kind.schema(profile);
        schema.is_optional |= !column.detail.not_null;
        schema.default = kind.default(column, profile);
        let null = match &schema.default {
            Some(default) if profile.null_as_default() => default.clone(),
            _ => NULL.to_vec(),
        };
        let mut absent = if column.detail.not_null {
            schema.default.clone().unwrap_or_else(|| kind.absent())
        } else {
            null.clone()
        };

        let mut unavailable = match (profile.is_typed(), profile.reproduces_debezium()) {
            (false, _) => Some(kind.unavailable()),
            (true, false) => kind.typed_unavailable(&schema),
            (true, true) => kind
                .typed_unavailable(&schema)
                .filter(|typed| *typed == kind.unavailable() && kind.has_substitute_in_debezium()),
        };

        if profile.reproduces_debezium()
            && let Some(mask) = column.detail.mask.as_deref()
        {
            schema = match mask {
                ColumnMask::Truncate(length) => schema.with("truncateLength", length),
                _ => schema.with("masked", true),
            };
            if schema.kind == ConnectType::String {
                if let Some(unavailable) = &mut unavailable {
                    mask_json(unavailable, mask, column);
                }
                if column.detail.not_null {
                    mask_json(&mut absent, mask, column);
                }
            }
        }

        let replacements = deviation::replacements(&kind, profile);
        let is_shape = profile.reproduces_debezium()
            && matches!(kind, DebeziumKind::Unknown(_))
            && DebeziumKind::is_shape(column.logical_type());
        let has_substitutes = !replacements.is_empty()
            || is_shape
            || matches!(kind, DebeziumKind::Dropped | DebeziumKind::Undetermined)
            || profile.is_typed()
                && matches!(
                    kind,
                    DebeziumKind::Decimal(DecimalMode::Precise, _)
                        | DebeziumKind::Array(_)
                        | DebeziumKind::Lost { .. }
                );

        let omit_unknown = kind == DebeziumKind::Dropped && !profile.options.unknown_types;
        Self {
            index,
            field,
            name,
            kind,
            schema,
            null,
            unavailable,
            absent,
            has_substitutes,
            reproduces_debezium: profile.reproduces_debezium(),
            replacements,
            is_shape,
            omit_unknown,
            qualified_name: format!("{}.{}", relation.name, column.name),
            is_loss_reported: AtomicBool::new(false),
        }
    }

    /// Returns the schema of a structure with these columns.
    pub(super) fn structure<'c>(columns: impl IntoIterator<Item = &'c Self>) -> ConnectSchema {
        ConnectSchema::structure(
            columns.into_iter().map(|column| (&column.field, column.schema.clone())),
        )
    }

    pub(super) fn invalid(&self) -> InvalidValue {
        InvalidValue { index: self.index, expected: "a value of its type" }
    }

    /// Whether `value` is written as null.
    pub(super) fn is_null(&self, value: ColumnValue<'_>) -> bool {
        value == ColumnValue::Null && self.null == NULL
    }
}

/// Applies `mask` to a substitute that is a JSON string, because Debezium also masks its own
/// substitutes.
fn mask_json(substitute: &mut Vec<u8>, mask: &ColumnMask, column: &RelationColumn) {
    if let Ok(text) = serde_json::from_slice::<String>(substitute) {
        let mut masked = Vec::new();
        mask.apply(column, text.as_bytes(), &mut masked);
        substitute.clear();
        json::string(substitute, &masked);
    }
}

impl ValueWriter {
    /// Writes the columns as the members of an object, without its closing brace.
    #[inline]
    pub(super) fn open_row<'c>(
        &mut self,
        out: &mut Vec<u8>,
        columns: impl IntoIterator<Item = &'c DebeziumColumn>,
        image: RowImage<'_>,
        missing: MissingValue,
    ) -> Result<(), RowRejection> {
        out.push(b'{');
        let start = out.len();
        for column in columns {
            let value = image.value(column.index);
            if column.omit_unknown && matches!(value, ColumnValue::Text([b'(' | b'[', ..])) {
                continue;
            }
            if out.len() > start {
                out.push(b',');
            }
            out.extend_from_slice(&column.name);
            match (value, missing) {
                (ColumnValue::Missing, MissingValue::Absent) => {
                    out.extend_from_slice(&column.absent)
                }
                _ => self.write(out, column, value)?,
            }
        }
        Ok(())
    }

    #[inline]
    pub(super) fn write(
        &mut self,
        out: &mut Vec<u8>,
        column: &DebeziumColumn,
        value: ColumnValue<'_>,
    ) -> Result<(), RowRejection> {
        match (value, &column.unavailable) {
            (ColumnValue::Null, _) => out.extend_from_slice(&column.null),
            (ColumnValue::Missing, Some(unavailable)) => out.extend_from_slice(unavailable),
            (ColumnValue::Missing, None) => {
                return self.lose(out, column, "an unchanged TOASTed value");
            }
            (ColumnValue::Text(text), _) => {
                if column.has_substitutes && self.substitute(out, column, text)? {
                    return Ok(());
                }
                column.kind.write(out, text, &mut self.scratch).ok_or_else(|| column.invalid())?;
            }
        }
        Ok(())
    }

    /// Handles a value that the column's schema cannot hold. Returns whether it wrote a substitute.
    fn substitute(
        &mut self,
        out: &mut Vec<u8>,
        column: &DebeziumColumn,
        text: &[u8],
    ) -> Result<bool, RowRejection> {
        let (scalar, is_array) = match &column.kind {
            DebeziumKind::Array(element) => (&**element, true),
            kind => (kind, false),
        };

        match scalar {
            // In the text of a numeric, only `NaN` has an `a`, and only `Infinity` has an `I`.
            DebeziumKind::Decimal(mode, _)
                if (*mode == DecimalMode::Precise || column.reproduces_debezium)
                    && memchr::memchr2(b'a', b'I', text).is_some() =>
            {
                return self.lose(out, column, "NaN or an infinity").map(|()| true);
            }
            DebeziumKind::Dropped | DebeziumKind::Undetermined => self.warn_once(column, |name| {
                format!("column {name} is delivered as text, because its type was dropped")
            }),
            DebeziumKind::Lost { .. } => {
                self.warn(column, "Debezium does not deliver the values of its type")
            }
            _ if is_array && text.starts_with(b"{{") => {
                self.warn(column, "its schema cannot describe an array with several dimensions");
                if column.reproduces_debezium {
                    // Debezium writes NULL for each inner array.
                    let mut nested = Vec::new();
                    column.kind.write(&mut nested, text, &mut self.scratch);
                    let outer: Vec<serde::de::IgnoredAny> =
                        serde_json::from_slice(&nested).unwrap_or_default();
                    json::list(out, b"[]", outer, |out, _| out.extend_from_slice(NULL));
                    return Ok(true);
                }
            }
            _ if !column.replacements.is_empty() && deviation::is_extreme(text) => {
                let mut json = Vec::new();
                let start = out.len();
                column
                    .kind
                    .write(&mut json, text, &mut self.scratch)
                    .ok_or_else(|| column.invalid())?;
                deviation::replace(out, &json, column.replacements);
                if is_array && out.get(start..) != Some(&json) {
                    self.warn(column, "Debezium changes 24:00 and infinity in an array");
                }
                return Ok(true);
            }
            DebeziumKind::Unknown(_) if column.is_shape => {
                let text = deviation::shape_text(text).ok_or_else(|| column.invalid())?;
                return Ok(column.kind.write(out, &text, &mut self.scratch).is_some());
            }
            _ => {}
        }
        Ok(false)
    }

    /// Writes NULL in place of `what`, and warns. Rejects the row if the column can hold neither
    /// NULL nor a default.
    #[cold]
    fn lose(
        &mut self,
        out: &mut Vec<u8>,
        column: &DebeziumColumn,
        what: &'static str,
    ) -> Result<(), RowRejection> {
        if !column.schema.is_optional && column.null == NULL {
            return Err(RowRejection::Unrepresentable(column.index, what));
        }
        self.warn(column, &format!("its schema cannot hold {what}, which is delivered as NULL"));
        out.extend_from_slice(&column.null);
        Ok(())
    }

    fn warn(&mut self, column: &DebeziumColumn, cause: &str) {
        self.warn_once(column, |name| format!("consumers lose a value of column {name}: {cause}"));
    }

    fn warn_once(&mut self, column: &DebeziumColumn, warning: impl FnOnce(&str) -> String) {
        let was_reported = column.is_loss_reported.swap(true, Ordering::Relaxed);
        if !was_reported {
            self.warnings.push(warning(&column.qualified_name));
        }
    }
}
