//! Describes the JSON types of a table's columns, from which the definitions for consumers are
//! generated.

use tidewire_shared::documents::spec::{BinaryMode, DebeziumOptions, DecimalMode, IntervalMode};

use super::column::Column;
use super::connect::Type;
use super::kind::{Kind, Precision};
use super::profile::Profile;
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
    let profile = Profile { options: options.clone(), ..Profile::default() };
    Kind::of(column, &profile).is_some_and(|kind| kind.is_unknown())
}

impl RowField {
    /// Returns the fields of a table's rows, in order.
    pub(crate) fn all(relation: &Relation, options: &DebeziumOptions) -> Vec<Self> {
        let profile = Profile { options: options.clone(), ..Profile::default() };
        (0..relation.columns.len())
            .filter_map(|index| Column::new(relation, index, &profile))
            .map(|column| Self {
                column: column.index,
                value: FieldType::of(&column.kind),
                name: column.field,
            })
            .collect()
    }
}

impl FieldType {
    fn of(kind: &Kind) -> Option<Self> {
        let array = |element: &Kind| Some(Self::Array(Box::new(Self::of(element)?)));
        Some(match kind {
            Kind::Bool | Kind::Bit => Self::Bool,
            Kind::Integer(Type::Int16) => Self::Int16,
            Kind::Integer(Type::Int32) => Self::Int32,
            Kind::Integer(_) | Kind::Interval(IntervalMode::Numeric) => Self::Int64,
            Kind::Float(Type::Float) => Self::Float32,
            Kind::Float(_) => Self::Float64,
            Kind::Decimal(mode, numeric) | Kind::Money(mode, numeric) => match mode {
                DecimalMode::Precise => return None,
                DecimalMode::Double => Self::Float64,
                DecimalMode::String => Self::decimal(*numeric),
            },
            Kind::Bytes(mode) | Kind::Unknown(mode) => Self::Bytes(*mode),
            Kind::Bits(_) => Self::Bytes(BinaryMode::Bytes),
            Kind::Date(Precision::Iso) => Self::IsoDate,
            Kind::Date(_) => Self::Date,
            Kind::Time(Precision::Iso) => Self::IsoTime,
            Kind::Time(Precision::Micros) => Self::Time(TimeUnit::Micros),
            Kind::Time(_) => Self::Time(TimeUnit::Millis),
            Kind::Timestamp(Precision::Iso) => Self::IsoTimestamp,
            Kind::Timestamp(Precision::Micros) => Self::Timestamp(TimeUnit::Micros),
            Kind::Timestamp(_) => Self::Timestamp(TimeUnit::Millis),
            Kind::ZonedTimestamp(_) => Self::Instant,
            Kind::Array(element) => array(element)?,
            Kind::Vector(number) => array(&Kind::Integer(number.clone()))?,
            Kind::DenseVector(number) => array(&Kind::Float(number.clone()))?,
            Kind::Lost { like, .. } => Self::of(like)?,
            _ => Self::Text,
        })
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
