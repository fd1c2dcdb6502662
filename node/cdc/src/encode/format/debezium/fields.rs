//! Describes the JSON types of a table's columns, from which the definitions for consumers are
//! generated.

use tidewire_shared::documents::spec::{BinaryMode, DebeziumOptions, DecimalMode, IntervalMode};

use super::column::DebeziumColumn;
use super::connect::ConnectType;
use super::kind::{DebeziumKind, TemporalPrecision};
use super::profile::DebeziumProfile;
use crate::tables::relation::{Relation, RelationColumn};
use crate::values::data_type::number::Numeric;

/// The largest precision that SQL engines commonly support.
const DECIMAL_DIGITS_MAX: i32 = 38;

/// A member of `before` and `after`.
#[derive(Debug)]
pub(crate) struct RowField {
    /// The index of its column in the relation.
    pub(crate) column: usize,
    pub(crate) name: String,
    /// The field's type, or `None` for a decimal in base64, which only Kafka Connect decodes.
    pub(crate) value: Option<FieldType>,
}

/// What a JSON value means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FieldType {
    Bool,
    Int16,
    Int32,
    Int64,
    Float32,
    Float64,
    /// A string of digits.
    Decimal {
        precision: i32,
        scale: i32,
    },
    /// A string, or an object that is read as its JSON text.
    Text,
    Bytes(BinaryMode),
    /// Days since 1970.
    Date,
    /// A number since midnight.
    Time(TimeUnit),
    /// A number since 1970, without a time zone.
    Timestamp(TimeUnit),
    /// `2026-08-10Z`
    IsoDate,
    /// `06:16:00.5Z`
    IsoTime,
    /// `2026-08-10T06:16:00.5Z`, without a time zone despite its suffix.
    IsoTimestamp,
    /// `2026-08-10T06:16:00.5Z`
    Instant,
    Array(Box<FieldType>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Millis,
    Micros,
}

/// Whether a column's type has no encoding, so that records have the bytes of its text.
pub(crate) fn is_sent_as_bytes(column: &RelationColumn, options: &DebeziumOptions) -> bool {
    let profile = DebeziumProfile { options: options.clone(), ..DebeziumProfile::default() };
    DebeziumKind::of(column, &profile).is_some_and(|kind| kind.is_unknown())
}

impl RowField {
    /// Returns the fields of a table's rows, in order.
    pub(crate) fn all(relation: &Relation, options: &DebeziumOptions) -> Vec<Self> {
        let profile = DebeziumProfile { options: options.clone(), ..DebeziumProfile::default() };
        (0..relation.columns.len())
            .filter_map(|index| DebeziumColumn::new(relation, index, &profile))
            .map(|column| Self {
                column: column.index,
                value: FieldType::of(&column.kind),
                name: column.field,
            })
            .collect()
    }
}

impl FieldType {
    fn of(kind: &DebeziumKind) -> Option<Self> {
        Some(match kind {
            DebeziumKind::Bool | DebeziumKind::Bit => Self::Bool,
            DebeziumKind::Integer(ConnectType::Int16) => Self::Int16,
            DebeziumKind::Integer(ConnectType::Int32) => Self::Int32,
            DebeziumKind::Integer(_) | DebeziumKind::Interval(IntervalMode::Numeric) => Self::Int64,
            DebeziumKind::Float(ConnectType::Float) => Self::Float32,
            DebeziumKind::Float(_) => Self::Float64,
            DebeziumKind::Decimal(mode, numeric) | DebeziumKind::Money(mode, numeric) => match mode
            {
                DecimalMode::Precise => return None,
                DecimalMode::Double => Self::Float64,
                DecimalMode::String => Self::decimal(*numeric),
            },
            DebeziumKind::Bytes(mode) | DebeziumKind::Unknown(mode) => Self::Bytes(*mode),
            DebeziumKind::Bits(_) => Self::Bytes(BinaryMode::Bytes),
            DebeziumKind::Date(TemporalPrecision::Iso) => Self::IsoDate,
            DebeziumKind::Date(_) => Self::Date,
            DebeziumKind::Time(TemporalPrecision::Iso) => Self::IsoTime,
            DebeziumKind::Time(TemporalPrecision::Micros) => Self::Time(TimeUnit::Micros),
            DebeziumKind::Time(_) => Self::Time(TimeUnit::Millis),
            DebeziumKind::Timestamp(TemporalPrecision::Iso) => Self::IsoTimestamp,
            DebeziumKind::Timestamp(TemporalPrecision::Micros) => Self::Timestamp(TimeUnit::Micros),
            DebeziumKind::Timestamp(_) => Self::Timestamp(TimeUnit::Millis),
            DebeziumKind::ZonedTimestamp(_) => Self::Instant,
            DebeziumKind::Array(element) => Self::array_of(element)?,
            DebeziumKind::Vector(number) => Self::array_of(&DebeziumKind::Integer(number.clone()))?,
            DebeziumKind::DenseVector(number) => {
                Self::array_of(&DebeziumKind::Float(number.clone()))?
            }
            DebeziumKind::Lost { like, .. } => Self::of(like)?,
            _ => Self::Text,
        })
    }

    fn array_of(element: &DebeziumKind) -> Option<Self> {
        Some(Self::Array(Box::new(Self::of(element)?)))
    }

    /// Returns the type of a decimal that is written as a string. A number that an SQL decimal
    /// would round stays text.
    fn decimal(numeric: Numeric) -> Self {
        match numeric {
            Numeric::Fixed { precision, scale }
                if precision <= DECIMAL_DIGITS_MAX && (0..=precision).contains(&scale) =>
            {
                Self::Decimal { precision, scale }
            }
            _ => Self::Text,
        }
    }
}
