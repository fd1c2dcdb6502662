//! Maps logical types to Debezium encodings according to the task's options.
//!
//! Source: "Data type mappings" in the connector's documentation, and its output for the `cargo x
//! parity` corpus.

use tidewire_shared::documents::spec::{
    BinaryMode, DebeziumOptions, DecimalMode, HstoreMode, IntervalMode, TimeMode,
};

use super::connect::ConnectType;
use super::profile::{DebeziumBehaviour, DebeziumProfile};
use crate::tables::relation::{ColumnDetail, RelationColumn};
use crate::values::data_type::LogicalType;
use crate::values::data_type::number::Numeric;

/// PostgreSQL's `FirstNormalObjectId`. Built-in types have lower OIDs.
const FIRST_USER_OID: u32 = 16_384;

/// The Debezium encoding of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum DebeziumKind {
    /// An integer, written verbatim.
    Integer(ConnectType),
    /// `t` or `f`.
    Bool,
    Float(ConnectType),
    Decimal(DecimalMode, Numeric),
    Money(DecimalMode, Numeric),
    /// A string. Holds the semantic type name, if it has one.
    Text(Option<&'static str>),
    /// An enum. Holds the allowed labels.
    Enum(Vec<String>),
    /// `\x` and hexadecimal digits.
    Bytes(BinaryMode),
    /// The text of a type that Debezium does not know, as bytes.
    Unknown(BinaryMode),
    /// A dropped type of which only the name is known. Values are written as strings. Without
    /// `unknownTypes`, values that look like a composite or a range are left out of rows.
    Dropped,
    /// A dropped domain whose encoding depends on its lost type modifier. Values are written as
    /// strings.
    Undetermined,
    /// `bit(1)`.
    Bit,
    /// A bit string as little-endian bytes. Holds the maximum length, or −1 if unlimited.
    Bits(i32),
    Date(TemporalPrecision),
    Time(TemporalPrecision),
    Timestamp(TemporalPrecision),
    /// A `timestamptz`. Holds the minimum number of fractional digits.
    ZonedTimestamp(usize),
    ZonedTime,
    Interval(IntervalMode),
    Point,
    Line,
    Segment,
    Rectangle,
    Path,
    Polygon,
    Circle,
    Hstore(HstoreMode),
    Array(Box<DebeziumKind>),
    /// `oidvector` or `int2vector`: space-separated numbers.
    Vector(ConnectType),
    /// PostGIS's `geometry`.
    Geometry {
        has_extensions: bool,
    },
    Geography,
    /// pgvector's `vector` or `halfvec`.
    DenseVector(ConnectType),
    SparseVector,
    /// A type for which Debezium has the schema of `like`, but writes `json` for every value.
    Lost {
        like: Box<DebeziumKind>,
        json: &'static [u8],
    },
    /// A type whose columns Debezium leaves out.
    Omitted,
}

/// How a date or time is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TemporalPrecision {
    /// Days, or milliseconds.
    Millis,
    /// Microseconds. Equivalent to `Millis` for dates.
    Micros,
    /// Like `Millis`, but with Kafka Connect's logical types.
    Connect,
    /// ISO 8601.
    Iso,
}

impl TemporalPrecision {
    /// The unit that Debezium's adaptive mode uses for a column with this type modifier.
    fn adaptive(modifier: i32) -> Self {
        if (0..=3).contains(&modifier) { Self::Millis } else { Self::Micros }
    }
}

impl DebeziumKind {
    /// Returns the encoding of `column`, or `None` if it is omitted from records.
    pub(super) fn of(column: &RelationColumn, profile: &DebeziumProfile) -> Option<Self> {
        let options = &profile.options;
        let (logical_type, levels) =
            column.element_type().unwrap_or_else(|| (column.logical_type(), 0));
        let mut kind = Self::scalar(logical_type, &column.detail, options);
        if column.detail.type_dropped && kind.depends_on_modifier(options) {
            return Some(Self::Undetermined);
        }
        for _ in 0..levels {
            kind = Self::Array(Box::new(kind));
        }
        if profile.reproduces_debezium() {
            kind = kind.in_release(column, logical_type, profile);
        } else if options.extension_types && logical_type == LogicalType::Other && levels <= 1 {
            // Do not use an extension's encoding for a composite type, which may have the same name
            // as an extension's type, or for a sparse vector, which Debezium limits to 32,767
            // dimensions.
            let is_base_type = column.type_kind != 'c' && column.detail.element_kind != 'c';
            let extension = Self::of_extension(column, profile);
            kind = extension
                .filter(|kind| is_base_type && *kind != Self::SparseVector)
                .unwrap_or(kind);
        }
        (kind != Self::Omitted && (options.unknown_types || !kind.is_unknown())).then_some(kind)
    }

    /// Returns the encoding of a column whose type has the name of one of PostGIS or pgvector.
    fn of_extension(column: &RelationColumn, profile: &DebeziumProfile) -> Option<Self> {
        let is_array = column.element_type().is_some();
        let name = if is_array { &column.detail.element_name } else { &column.type_name };
        let kind = match name.as_str() {
            "geometry" => Self::Geometry {
                has_extensions: profile.has(DebeziumBehaviour::GeometryExtensions),
            },
            "geography" => Self::Geography,
            _ if is_array || !profile.has(DebeziumBehaviour::PgVector) => return None,
            "vector" => Self::DenseVector(ConnectType::Double),
            "halfvec" => Self::DenseVector(ConnectType::Float),
            "sparsevec" => Self::SparseVector,
            _ => return None,
        };
        Some(if is_array { Self::Array(Box::new(kind)) } else { kind })
    }

    /// Adapts an encoding to the types that a release of Debezium knows. `base` is the type of the
    /// column or of its elements.
    fn in_release(
        self,
        column: &RelationColumn,
        base: LogicalType,
        profile: &DebeziumProfile,
    ) -> Self {
        use LogicalType as Base;

        let is_array = matches!(self, Self::Array(_));
        let unknown = Self::Unknown(profile.options.binary);
        let lost = |like, json| {
            if profile.keeps_values { like } else { Self::Lost { like: Box::new(like), json } }
        };
        let name = if is_array { &column.detail.element_name } else { &column.type_name };
        // Recognize an array of a domain by the array type's name, because the catalog reports only
        // the base type of the elements.
        let declared = column.type_name.trim_start_matches('_').trim_end_matches("[]");
        let has_domain_elements = is_array
            && column.type_oid >= FIRST_USER_OID
            && !name.trim_start_matches('_').starts_with(declared);
        match (base, Self::of_extension(column, profile)) {
            _ if has_domain_elements => Self::Array(Box::new(unknown)),
            (Base::Other, Some(kind)) => kind,
            (
                Base::Money
                | Base::Name
                | Base::Interval
                | Base::Xml
                | Base::Point
                | Base::RefCursor
                | Base::VarBit,
                _,
            ) if is_array => Self::Omitted,
            (Base::Bit, _) if is_array && !profile.keeps_values => {
                lost(Self::scalar(base, &column.detail, &profile.options), b"null")
            }
            (Base::Int2Vector | Base::OidVector, _) if !is_array => lost(self, b"[]"),
            (Base::Name, _) if !profile.options.unknown_types => lost(self, b"null"),
            (Base::Time, _)
                if self == Self::Array(Box::new(Self::Time(TemporalPrecision::Connect)))
                    && !profile.has(DebeziumBehaviour::ConnectTimeArrays) =>
            {
                lost(Self::Array(Box::new(Self::Time(TemporalPrecision::Micros))), b"null")
            }
            _ if Self::is_shape(base) && !profile.has(DebeziumBehaviour::GeometricTypes) => unknown,
            (Base::TsVector, _) if !profile.has(DebeziumBehaviour::TsVector) => unknown,
            _ => match self {
                // Debezium reads a negative scale, which has 11 bits in the type modifier, as an
                // unsigned number.
                Self::Decimal(mode, Numeric::Fixed { precision, scale })
                    if !profile.keeps_values =>
                {
                    Self::Decimal(mode, Numeric::Fixed { precision, scale: scale & 0x7FF })
                }
                other => other,
            },
        }
    }

    /// Whether a type is geometric, and not `point`.
    pub(super) fn is_shape(base: LogicalType) -> bool {
        use LogicalType as Base;
        matches!(
            base,
            Base::Line | Base::Segment | Base::Box | Base::Path | Base::Polygon | Base::Circle
        )
    }

    fn scalar(logical_type: LogicalType, detail: &ColumnDetail, options: &DebeziumOptions) -> Self {
        let modifier = detail.type_modifier;
        match logical_type {
            LogicalType::Bool => Self::Bool,
            LogicalType::Bytea => Self::Bytes(options.binary),
            LogicalType::Int8 | LogicalType::Oid => Self::Integer(ConnectType::Int64),
            LogicalType::Int2 => Self::Integer(ConnectType::Int16),
            LogicalType::Int4 => Self::Integer(ConnectType::Int32),
            LogicalType::Int2Vector => Self::Vector(ConnectType::Int16),
            LogicalType::OidVector => Self::Vector(ConnectType::Int64),
            LogicalType::Text
            | LogicalType::PaddedText
            | LogicalType::Char
            | LogicalType::Name
            | LogicalType::Citext
            | LogicalType::Network
            | LogicalType::Range => Self::Text(None),
            LogicalType::Json | LogicalType::Jsonb => Self::Text(Some("io.debezium.data.Json")),
            LogicalType::Xml => Self::Text(Some("io.debezium.data.Xml")),
            LogicalType::Uuid => Self::Text(Some("io.debezium.data.Uuid")),
            LogicalType::TsVector => Self::Text(Some("io.debezium.data.Tsvector")),
            LogicalType::Ltree => Self::Text(Some("io.debezium.data.Ltree")),
            LogicalType::Point => Self::Point,
            LogicalType::Segment => Self::Segment,
            LogicalType::Path => Self::Path,
            LogicalType::Box => Self::Rectangle,
            LogicalType::Polygon => Self::Polygon,
            LogicalType::Line => Self::Line,
            LogicalType::Circle => Self::Circle,
            LogicalType::Float4 => Self::Float(ConnectType::Float),
            LogicalType::Float8 => Self::Float(ConnectType::Double),
            LogicalType::Money => Self::Money(options.decimal, Numeric::of_money(modifier)),
            LogicalType::Numeric => Self::Decimal(options.decimal, Numeric::of(modifier)),
            LogicalType::Date => Self::Date(match options.time {
                TimeMode::Isostring => TemporalPrecision::Iso,
                TimeMode::Connect => TemporalPrecision::Connect,
                TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds => {
                    TemporalPrecision::Millis
                }
            }),
            LogicalType::Time => Self::Time(match options.time {
                TimeMode::Isostring => TemporalPrecision::Iso,
                TimeMode::Connect => TemporalPrecision::Connect,
                TimeMode::Adaptive => TemporalPrecision::adaptive(modifier),
                TimeMode::AdaptiveTimeMicroseconds => TemporalPrecision::Micros,
            }),
            LogicalType::Timestamp => Self::Timestamp(match options.time {
                TimeMode::Isostring => TemporalPrecision::Iso,
                TimeMode::Connect => TemporalPrecision::Connect,
                TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds => {
                    TemporalPrecision::adaptive(modifier)
                }
            }),
            LogicalType::TimestampTz => {
                Self::ZonedTimestamp(usize::try_from(modifier).unwrap_or(6))
            }
            LogicalType::TimeTz => Self::ZonedTime,
            LogicalType::Interval => Self::Interval(options.interval),
            LogicalType::Bit | LogicalType::VarBit if modifier == 1 => Self::Bit,
            LogicalType::Bit | LogicalType::VarBit => Self::Bits(modifier),
            LogicalType::Enum => Self::Enum(detail.labels.clone()),
            LogicalType::Hstore => Self::Hstore(options.hstore),
            LogicalType::Dropped => Self::Dropped,
            LogicalType::RefCursor | LogicalType::Other => Self::Unknown(options.binary),
        }
    }

    /// Whether a type modifier would change the unit or JSON type of a value.
    fn depends_on_modifier(&self, options: &DebeziumOptions) -> bool {
        match self {
            Self::Decimal(DecimalMode::Precise, _)
            | Self::Bits(_)
            | Self::Timestamp(TemporalPrecision::Micros) => true,
            Self::Time(_) => options.time == TimeMode::Adaptive,
            _ => false,
        }
    }

    pub(super) fn is_unknown(&self) -> bool {
        match self {
            Self::Unknown(_) => true,
            Self::Array(element) => element.is_unknown(),
            _ => false,
        }
    }
}
