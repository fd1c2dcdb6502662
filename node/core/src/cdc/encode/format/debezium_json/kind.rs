//! Maps PostgreSQL types to Debezium encodings according to the task's options.
//!
//! Source: "Data type mappings" in the connector's documentation, and its output for the `cargo x
//! parity` corpus.

use tidewire_shared::spec::{
    BinaryMode, DebeziumOptions, DecimalMode, HstoreMode, IntervalMode, TimeMode,
};

use crate::cdc::encode::sql_type;
use crate::cdc::schema::RelationColumn;
use crate::cdc::schema::types::DROPPED_TYPE;

/// The Debezium encoding of a column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An integer, written verbatim. Holds the schema type name.
    Integer(&'static str),
    /// `t` or `f`.
    Bool,
    /// A floating-point number. Holds the schema type name.
    Float(&'static str),
    Decimal(DecimalMode, Numeric),
    Money(DecimalMode),
    /// A string. Holds the semantic type name, which may be empty.
    Text(&'static str),
    /// An enum. Holds the allowed labels.
    Enum(Vec<String>),
    /// `\x` and hexadecimal digits.
    Bytes(BinaryMode),
    /// The text of a type that Debezium does not know, as bytes.
    Unknown(BinaryMode),
    /// A dropped type of which only the name is known. Text that cannot be an array, composite or
    /// range is written as a string, like an enum label; other values are refused.
    Dropped,
    /// A dropped domain whose encoding depends on its lost type modifier. Values are refused.
    Undetermined,
    /// `bit(1)`.
    Bit,
    /// A bit string as little-endian bytes. Holds the maximum length, or −1 if unlimited.
    Bits(i32),
    Date(Precision),
    Time(Precision),
    Timestamp(Precision),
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
    Array(Box<Kind>),
    /// `oidvector` or `int2vector`: space-separated numbers.
    Vector(&'static str),
}

/// The declared precision and scale of a `numeric`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Numeric {
    /// Unconstrained: each value has its own scale.
    Variable,
    /// With precision and scale.
    Fixed {
        /// The total number of digits.
        precision: i32,
        /// Digits after the point.
        scale: i32,
    },
}

/// How a date or time is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precision {
    /// Days, or milliseconds.
    Millis,
    /// Microseconds. Equivalent to `Millis` for dates.
    Micros,
    /// Like `Millis`, but with Kafka Connect's logical types.
    Connect,
    /// ISO 8601.
    Iso,
}

impl Kind {
    /// Returns the encoding of `column`, or `None` if it is omitted from records.
    pub(super) fn of(column: &RelationColumn, options: &DebeziumOptions) -> Option<Self> {
        let detail = &column.detail;
        let element = match detail.element {
            0 => sql_type::element_of(column.type_oid),
            element => Some(element),
        };
        let (base_type, levels) = match element {
            Some(oid) => {
                let base_type = Type { oid, kind: detail.element_kind, name: &detail.element_name };
                (base_type, 1 + detail.inner_arrays)
            }
            None => {
                (Type { oid: column.type_oid, kind: column.type_kind, name: &column.type_name }, 0)
            }
        };
        let mut kind = base_type.kind(detail.type_modifier, &detail.labels, options);
        if detail.type_dropped && kind.depends_on_modifier(options) {
            return Some(Self::Undetermined);
        }
        for _ in 0..levels {
            kind = Self::Array(Box::new(kind));
        }
        (options.unknown_types || !kind.is_unknown()).then_some(kind)
    }

    /// Whether a type modifier would change the unit or JSON type of a value.
    fn depends_on_modifier(&self, options: &DebeziumOptions) -> bool {
        match self {
            Self::Decimal(DecimalMode::Precise, _)
            | Self::Bits(_)
            | Self::Timestamp(Precision::Micros) => true,
            Self::Time(_) => options.time == TimeMode::Adaptive,
            _ => false,
        }
    }

    fn is_unknown(&self) -> bool {
        match self {
            Self::Unknown(_) => true,
            Self::Array(element) => element.is_unknown(),
            _ => false,
        }
    }
}

/// A `pg_type` entry.
struct Type<'a> {
    oid: u32,
    kind: char,
    name: &'a str,
}

impl Type<'_> {
    fn kind(&self, modifier: i32, labels: &[String], options: &DebeziumOptions) -> Kind {
        let adaptive = |precision: i32| {
            if (0..=3).contains(&precision) { Precision::Millis } else { Precision::Micros }
        };
        match self.oid {
            16 => Kind::Bool,
            17 => Kind::Bytes(options.binary),
            20 | 26 => Kind::Integer("int64"),
            21 => Kind::Integer("int16"),
            23 => Kind::Integer("int32"),
            22 => Kind::Vector("int16"),
            30 => Kind::Vector("int64"),
            18 | 19 | 25 | 650 | 774 | 829 | 869 | 1042 | 1043 | 3904 | 3906 | 3908 | 3910
            | 3912 | 3926 => Kind::Text(""),
            114 | 3802 => Kind::Text("io.debezium.data.Json"),
            142 => Kind::Text("io.debezium.data.Xml"),
            2950 => Kind::Text("io.debezium.data.Uuid"),
            3614 => Kind::Text("io.debezium.data.Tsvector"),
            600 => Kind::Point,
            601 => Kind::Segment,
            602 => Kind::Path,
            603 => Kind::Rectangle,
            604 => Kind::Polygon,
            628 => Kind::Line,
            718 => Kind::Circle,
            700 => Kind::Float("float"),
            701 => Kind::Float("double"),
            790 => Kind::Money(options.decimal),
            1700 => Kind::Decimal(options.decimal, Numeric::of(modifier)),
            1082 => Kind::Date(match options.time {
                TimeMode::Isostring => Precision::Iso,
                TimeMode::Connect => Precision::Connect,
                TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds => Precision::Millis,
            }),
            1083 => Kind::Time(match options.time {
                TimeMode::Isostring => Precision::Iso,
                TimeMode::Connect => Precision::Connect,
                TimeMode::Adaptive => adaptive(modifier),
                TimeMode::AdaptiveTimeMicroseconds => Precision::Micros,
            }),
            1114 => Kind::Timestamp(match options.time {
                TimeMode::Isostring => Precision::Iso,
                TimeMode::Connect => Precision::Connect,
                TimeMode::Adaptive | TimeMode::AdaptiveTimeMicroseconds => adaptive(modifier),
            }),
            1184 => Kind::ZonedTimestamp(usize::try_from(modifier).unwrap_or(6)),
            1266 => Kind::ZonedTime,
            1186 => Kind::Interval(options.interval),
            1560 | 1562 if modifier == 1 => Kind::Bit,
            1560 | 1562 => Kind::Bits(modifier),
            _ if self.kind == 'e' => Kind::Enum(labels.to_vec()),
            _ => match self.name {
                "hstore" => Kind::Hstore(options.hstore),
                "citext" => Kind::Text(""),
                "ltree" => Kind::Text("io.debezium.data.Ltree"),
                _ if self.kind == DROPPED_TYPE => Kind::Dropped,
                _ => Kind::Unknown(options.binary),
            },
        }
    }
}

impl Numeric {
    /// Pads a decimal string with zeros to the declared scale.
    pub(super) fn scaled(self, text: &str) -> String {
        let Self::Fixed { scale, .. } = self else { return text.to_owned() };
        let given = text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        let missing = usize::try_from(scale).unwrap_or(0).saturating_sub(given);
        let point = if given == 0 && missing > 0 { "." } else { "" };
        format!("{text}{point}{}", "0".repeat(missing))
    }

    /// Unpacks a type modifier like PostgreSQL's `numeric_typmod_precision` and
    /// `numeric_typmod_scale`. The scale is a signed 11-bit number.
    fn of(modifier: i32) -> Self {
        if modifier < 4 {
            return Self::Variable;
        }
        let packed = modifier - 4;
        Self::Fixed { precision: packed >> 16, scale: ((packed & 0x7FF) ^ 1_024) - 1_024 }
    }
}
