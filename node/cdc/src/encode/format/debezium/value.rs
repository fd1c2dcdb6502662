//! Encodes individual column values as Debezium JSON.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use tidewire_shared::documents::spec::{BinaryMode, DecimalMode, HstoreMode, IntervalMode};

use super::connect::{ConnectSchema, ConnectType};
use super::kind::{DebeziumKind, TemporalPrecision};
use super::number::{double_of, float};
use super::temporal::{days, epoch, interval_micros, iso_interval, iso_timestamp};
use super::{geometry, vector};
use crate::encode::{json, text as texts};
use crate::values::data_type::binary;
use crate::values::data_type::collection::{self, ArrayToken};
use crate::values::data_type::number::{self, Decimal, Numeric};
use crate::values::data_type::temporal::{self, DAY_US, PgInstant};

/// Debezium's marker for a value that the source did not send.
const UNAVAILABLE: &[u8] = b"__debezium_unavailable_value";

/// Reusable buffers that avoid per-row heap allocation.
#[derive(Debug, Default)]
pub(super) struct ScratchBuffers {
    /// Working space for decimals.
    limbs: Vec<u32>,
    /// Bytes before they are written as text.
    pub(super) bytes: Vec<u8>,
    /// An unquoted hstore entry, or a money amount.
    piece: Vec<u8>,
    /// An unquoted element of an array.
    element: Vec<u8>,
}

impl DebeziumKind {
    /// Encodes a value from PostgreSQL's text format. Returns `None` if it is invalid for the type.
    pub(super) fn write(
        &self,
        out: &mut Vec<u8>,
        text: &[u8],
        work: &mut ScratchBuffers,
    ) -> Option<()> {
        match self {
            Self::Integer(_) => out.extend_from_slice(text),
            Self::Bool => boolean(out, binary::boolean(text)?),
            Self::Bit => boolean(out, binary::bit(text)?),
            Self::Float(_) => float(out, text)?,
            Self::Omitted => return None,
            Self::Text(_) | Self::Enum(_) | Self::Dropped | Self::Undetermined => {
                json::string(out, text);
            }
            Self::Decimal(mode, numeric) => decimal(out, text, *mode, *numeric, work)?,
            Self::Money(mode, numeric) => money(out, text, *mode, *numeric, work)?,
            Self::Bytes(mode) => {
                work.bytes.clear();
                binary::bytea(text, &mut work.bytes)?;
                bytes(out, &work.bytes, *mode);
            }
            Self::Unknown(mode) => bytes(out, text, *mode),
            Self::Bits(_) => {
                binary::bits(text, &mut work.bytes)?;
                bytes(out, &work.bytes, BinaryMode::Bytes);
            }
            Self::Date(precision) => date(out, text, *precision)?,
            Self::Time(precision) => time(out, text, *precision)?,
            Self::Timestamp(precision) => timestamp(out, text, *precision)?,
            Self::ZonedTimestamp(digits) => zoned_timestamp(out, text, *digits)?,
            Self::ZonedTime => zoned_time(out, text)?,
            Self::Interval(mode) => interval(out, text, *mode)?,
            Self::Point => geometry::point(out, text, work)?,
            Self::Line => geometry::line(out, text)?,
            Self::Segment => geometry::line_string(out, text, "lseg", work)?,
            Self::Path => geometry::line_string(out, text, "path", work)?,
            Self::Rectangle => geometry::rectangle(out, text, work)?,
            Self::Polygon => geometry::polygon(out, text, work)?,
            Self::Circle => geometry::circle(out, text, work)?,
            Self::Hstore(HstoreMode::Map) => hstore(out, text, &mut work.piece)?,
            Self::Hstore(HstoreMode::Json) => {
                work.bytes.clear();
                hstore(&mut work.bytes, text, &mut work.piece)?;
                json::string(out, &work.bytes);
            }
            Self::Array(element) => array(out, text, element, work)?,
            Self::Vector(_) => vector::spaced(out, text),
            Self::DenseVector(_) => vector::dense(out, text)?,
            Self::SparseVector => vector::sparse(out, text)?,
            Self::Geometry { has_extensions } => {
                geometry::postgis(out, text, *has_extensions, work)?
            }
            Self::Geography => geometry::postgis(out, text, false, work)?,
            Self::Lost { like, json } => out.extend_from_slice(match (text, &**like) {
                (b"", _) => b"null",
                (b"{}", Self::Array(_)) => b"[]",
                _ => json,
            }),
        }
        Some(())
    }

    /// Returns the substitute for an unchanged TOAST value that was not sent.
    pub(super) fn unavailable(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Self::Bytes(mode) | Self::Unknown(mode) if *mode == BinaryMode::Bytes => {
                bytes(&mut out, UNAVAILABLE, *mode);
            }
            Self::Hstore(mode) => {
                let mut map = b"{".to_vec();
                json::string(&mut map, UNAVAILABLE);
                map.push(b':');
                json::string(&mut map, UNAVAILABLE);
                map.push(b'}');
                match mode {
                    HstoreMode::Map => out = map,
                    HstoreMode::Json => json::string(&mut out, &map),
                }
            }
            Self::Array(element) => {
                out.push(b'[');
                match **element {
                    Self::Text(Some("io.debezium.data.Uuid")) => {
                        // The name-based UUID that Java derives from the marker.
                        json::string(&mut out, b"b68a35a7-17ad-35b3-af2a-ae46edb4545a");
                    }
                    Self::Integer(ConnectType::Int32 | ConnectType::Int64)
                    | Self::Date(TemporalPrecision::Millis) => {
                        return marker_as_numbers();
                    }
                    _ => json::string(&mut out, UNAVAILABLE),
                }
                out.push(b']');
            }
            _ => json::string(&mut out, UNAVAILABLE),
        }
        out
    }

    /// Like [`Self::unavailable`], for a substitute that must fit `schema`. Returns `None` if none
    /// does.
    pub(super) fn typed_unavailable(&self, schema: &ConnectSchema) -> Option<Vec<u8>> {
        let (scalar, is_array) = match &schema.kind {
            ConnectType::Array(element) => (&**element, true),
            _ => (schema, false),
        };
        match (&scalar.kind, is_array) {
            (ConnectType::String, _) | (ConnectType::Map(_), false) => Some(self.unavailable()),
            (ConnectType::Bytes, _) if scalar.is(ConnectSchema::DECIMAL) => None,
            (ConnectType::Bytes, false) => Some(marker_as_bytes()),
            (ConnectType::Bytes, true) => Some([b"[", &*marker_as_bytes(), b"]"].concat()),
            (
                ConnectType::Int16
                | ConnectType::Int32
                | ConnectType::Int64
                | ConnectType::Float
                | ConnectType::Double,
                true,
            ) => Some(marker_as_numbers()),
            _ => None,
        }
    }

    /// Whether Debezium has a substitute for an unchanged TOAST value, if the schema allows one.
    pub(super) fn has_substitute_in_debezium(&self) -> bool {
        match self {
            Self::Array(element) => matches!(
                **element,
                Self::Text(_) | Self::Integer(_) | Self::Date(_) | Self::Bytes(_)
            ),
            Self::Bytes(mode) => matches!(mode, BinaryMode::Bytes | BinaryMode::Hex),
            _ => true,
        }
    }

    /// Returns the zero value for a NOT NULL column that is absent from a partial old row.
    pub(super) fn absent(&self) -> Vec<u8> {
        let scaled;
        let zero: &[u8] = match self {
            Self::Integer(_) => b"0",
            Self::Bool => b"f",
            Self::Bit => b"0",
            Self::Float(_) => b"0",
            Self::Decimal(_, numeric) => {
                scaled = numeric.scaled("0");
                scaled.as_bytes()
            }
            Self::Money(..) => b"$0.00",
            Self::Bytes(_) => b"\\x",
            Self::Date(_) => b"1970-01-01",
            Self::Time(_) => b"00:00:00",
            Self::Timestamp(_) => b"1970-01-01 00:00:00",
            Self::ZonedTimestamp(_) => return b"\"1970-01-01T00:00:00Z\"".to_vec(),
            Self::ZonedTime => b"00:00:00+00",
            Self::Interval(_) => b"00:00:00",
            Self::Point => b"(0,0)",
            Self::Line => b"{0,1,0}",
            Self::Segment => b"[(0,0),(1,0)]",
            Self::Path => b"[(0,0),(1,0)]",
            Self::Rectangle => b"(0,0),(1,1)",
            Self::Polygon => b"((0,0),(1,0),(1,1))",
            Self::Circle => b"<(0,0),0>",
            Self::Array(_) => b"{}",
            Self::DenseVector(_) => b"[]",
            // An empty geometry collection.
            Self::Geometry { .. } | Self::Geography => b"010700000000000000",
            Self::SparseVector | Self::Lost { .. } | Self::Omitted => b"",
            Self::Text(_) | Self::Enum(_) | Self::Unknown(_) | Self::Bits(_) => b"",
            Self::Hstore(_) | Self::Vector(_) | Self::Dropped | Self::Undetermined => b"",
        };

        let mut out = Vec::new();
        let mut work = ScratchBuffers::default();
        if self.write(&mut out, zero, &mut work).is_none() {
            out = b"null".to_vec();
        }
        if *self == Self::Path {
            // Debezium omits `closed` from the zero value of a path.
            out = String::from_utf8_lossy(&out).replace(",\"closed\":\"false\"", "").into_bytes();
        }
        out
    }
}

fn boolean(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(if value { b"true" } else { b"false" });
}

fn decimal(
    out: &mut Vec<u8>,
    text: &[u8],
    mode: DecimalMode,
    numeric: Numeric,
    work: &mut ScratchBuffers,
) -> Option<()> {
    let Some(parsed) = Decimal::parse(text) else {
        let word: &[u8] = match (text, mode) {
            (b"NaN", DecimalMode::String) => b"NAN",
            (b"Infinity", DecimalMode::String) => b"POSITIVE_INFINITY",
            (b"-Infinity", DecimalMode::String) => b"NEGATIVE_INFINITY",
            _ if number::is_non_finite(text) => text,
            _ => return None,
        };
        json::string(out, word);
        return Some(());
    };

    match (mode, numeric) {
        // A scale of 1,024 or more occurs only if a negative scale is read as unsigned, as Debezium
        // does. Pad the value with zeros to that scale.
        (DecimalMode::String, Numeric::Fixed { scale: 1_024.., .. }) => {
            json::string(out, numeric.scaled(str::from_utf8(text).ok()?).as_bytes())
        }
        (DecimalMode::String, _) => json::string(out, text),
        (DecimalMode::Double, _) => double_of(out, text)?,
        (DecimalMode::Precise, Numeric::Fixed { scale, .. }) => {
            parsed.unscaled(scale, &mut work.limbs, &mut work.bytes);
            bytes(out, &work.bytes, BinaryMode::Bytes);
        }
        (DecimalMode::Precise, Numeric::Variable) => {
            let parsed = parsed.stripped();
            let scale = i32::try_from(parsed.fraction.len()).ok()?;
            parsed.unscaled(scale, &mut work.limbs, &mut work.bytes);
            out.extend_from_slice(b"{\"scale\":");
            texts::number(out, scale);
            out.extend_from_slice(b",\"value\":");
            bytes(out, &work.bytes, BinaryMode::Bytes);
            out.push(b'}');
        }
    }
    Some(())
}

fn money(
    out: &mut Vec<u8>,
    text: &[u8],
    mode: DecimalMode,
    numeric: Numeric,
    work: &mut ScratchBuffers,
) -> Option<()> {
    let mut amount = std::mem::take(&mut work.piece);
    number::money(text, &mut amount);
    let written = decimal(out, &amount, mode, numeric, work);
    work.piece = amount;
    written
}

/// Writes bytes as a JSON string, encoded according to the `binary` option.
fn bytes(out: &mut Vec<u8>, bytes: &[u8], mode: BinaryMode) {
    out.push(b'"');
    match mode {
        BinaryMode::Hex => out.extend(bytes.iter().copied().flat_map(binary::hex_digits)),
        BinaryMode::Bytes | BinaryMode::Base64 => base64(out, bytes, &STANDARD),
        BinaryMode::Base64UrlSafe => base64(out, bytes, &URL_SAFE),
    }
    out.push(b'"');
}

pub(super) fn base64(
    out: &mut Vec<u8>,
    bytes: &[u8],
    engine: &base64::engine::general_purpose::GeneralPurpose,
) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = out.get_mut(start..).map_or(0, |into| {
        // The buffer has exactly the required size, so this cannot fail.
        engine.encode_slice(bytes, into).unwrap_or(0)
    });
    out.truncate(start + written);
}

fn date(out: &mut Vec<u8>, text: &[u8], precision: TemporalPrecision) -> Option<()> {
    let days = days(temporal::date(text)?);
    if precision == TemporalPrecision::Iso {
        out.push(b'"');
        texts::iso_date(out, days);
        out.extend_from_slice(b"Z\"");
    } else {
        texts::number(out, days);
    }
    Some(())
}

fn time(out: &mut Vec<u8>, text: &[u8], precision: TemporalPrecision) -> Option<()> {
    let time = temporal::time(text)?.micros();
    match precision {
        TemporalPrecision::Iso => {
            out.push(b'"');
            texts::iso_time(out, time, 0);
            out.extend_from_slice(b"Z\"");
        }
        TemporalPrecision::Micros => texts::number(out, time),
        TemporalPrecision::Millis | TemporalPrecision::Connect => texts::number(out, time / 1_000),
    }
    Some(())
}

fn timestamp(out: &mut Vec<u8>, text: &[u8], precision: TemporalPrecision) -> Option<()> {
    let at = temporal::timestamp(text, false)?;
    match precision {
        TemporalPrecision::Micros => texts::number(out, epoch(at, 1)),
        TemporalPrecision::Millis | TemporalPrecision::Connect => {
            texts::number(out, epoch(at, 1_000))
        }
        TemporalPrecision::Iso => iso_timestamp(out, at, 0),
    }
    Some(())
}

fn zoned_timestamp(out: &mut Vec<u8>, text: &[u8], digits: usize) -> Option<()> {
    match temporal::timestamp(text, true)? {
        at @ PgInstant::At(_) => iso_timestamp(out, at, digits),
        PgInstant::Future | PgInstant::Past => json::string(out, text),
    }
    Some(())
}

fn zoned_time(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    let (time, zone) = temporal::time_with_zone(text)?;
    let utc = time.micros() - zone.micros();
    // Keep 24:00:00, which PostgreSQL allows. Any other time wraps around midnight.
    let utc = if utc == DAY_US { utc } else { utc.rem_euclid(DAY_US) };
    out.push(b'"');
    texts::iso_time(out, utc, 0);
    out.extend_from_slice(b"Z\"");
    Some(())
}

fn interval(out: &mut Vec<u8>, text: &[u8], mode: IntervalMode) -> Option<()> {
    if let b"infinity" | b"-infinity" = text {
        match mode {
            IntervalMode::Numeric => {
                texts::number(out, if text[0] == b'-' { i64::MIN } else { i64::MAX })
            }
            IntervalMode::String => json::string(out, text),
        }
        return Some(());
    }
    let parts = temporal::interval(text)?;
    match mode {
        IntervalMode::Numeric => texts::number(out, interval_micros(parts)),
        IntervalMode::String => {
            out.push(b'"');
            iso_interval(out, parts);
            out.push(b'"');
        }
    }
    Some(())
}

/// Writes an hstore as a JSON object.
fn hstore(out: &mut Vec<u8>, text: &[u8], buffer: &mut Vec<u8>) -> Option<()> {
    out.push(b'{');
    let start = out.len();
    collection::hstore(text, buffer, |key, value| {
        if out.len() > start {
            out.push(b',');
        }
        json::string(out, key);
        out.push(b':');
        match value {
            Some(value) => json::string(out, value),
            None => out.extend_from_slice(b"null"),
        }
    })?;
    out.push(b'}');
    Some(())
}

/// Writes an array as JSON, with one level of nesting per dimension.
fn array(
    out: &mut Vec<u8>,
    text: &[u8],
    element: &DebeziumKind,
    work: &mut ScratchBuffers,
) -> Option<()> {
    let mut innermost = element;
    while let DebeziumKind::Array(inner) = innermost {
        innermost = inner;
    }
    // The delimiter is the element type's `pg_type.typdelim`.
    let delimiter = match innermost {
        DebeziumKind::Rectangle => b';',
        DebeziumKind::Geometry { .. } | DebeziumKind::Geography => b':',
        _ => b',',
    };
    let mut buffer = std::mem::take(&mut work.element);
    let written = collection::array(text, delimiter, &mut buffer, |token| {
        match token {
            ArrayToken::Open => out.push(b'['),
            ArrayToken::Close => out.push(b']'),
            ArrayToken::Delimiter => out.push(b','),
            ArrayToken::Null => out.extend_from_slice(b"null"),
            ArrayToken::Element(text) => element.write(out, text, work)?,
        }
        Some(())
    });
    work.element = buffer;
    written
}

fn marker_as_numbers() -> Vec<u8> {
    let mut out = Vec::new();
    json::list(&mut out, b"[]", UNAVAILABLE, |out, byte| texts::number(out, *byte));
    out
}

fn marker_as_bytes() -> Vec<u8> {
    DebeziumKind::Bytes(BinaryMode::Bytes).unavailable()
}
