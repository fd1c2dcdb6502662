//! The Connect schema of each column encoding.

use tidewire_shared::documents::spec::{BinaryMode, DecimalMode, HstoreMode, IntervalMode};

use super::connect::{ConnectSchema, ConnectType};
use super::kind::{DebeziumKind, TemporalPrecision};
use super::profile::DebeziumProfile;
use crate::values::data_type::number::Numeric;

impl DebeziumKind {
    /// Returns the schema of a NOT NULL column. Debezium makes some geometric types optional
    /// regardless.
    pub(super) fn schema(&self, profile: &DebeziumProfile) -> ConnectSchema {
        match self {
            Self::Integer(kind) | Self::Float(kind) => kind.clone().required(),
            Self::Bool | Self::Bit => ConnectType::Boolean.required(),
            Self::Decimal(mode, numeric) => decimal(*mode, *numeric),
            Self::Money(DecimalMode::Precise, Numeric::Fixed { scale, .. }) => {
                ConnectType::Bytes.semantic(ConnectSchema::DECIMAL).with("scale", scale)
            }
            Self::Money(mode, _) => decimal(*mode, Numeric::Variable),
            Self::Text(None) | Self::Omitted | Self::Dropped | Self::Undetermined => {
                ConnectType::String.required()
            }
            Self::Text(Some(name)) => ConnectType::String.semantic(name),
            Self::Enum(labels) => enumeration(&labels.join(",")),
            Self::Bytes(BinaryMode::Bytes) | Self::Unknown(BinaryMode::Bytes) => {
                ConnectType::Bytes.required()
            }
            Self::Bytes(_) | Self::Unknown(_) => ConnectType::String.required(),
            Self::Bits(length) => ConnectType::Bytes
                .semantic("io.debezium.data.Bits")
                .with("length", if *length < 0 { i32::MAX } else { *length }),
            Self::Date(_) | Self::Time(_) | Self::Timestamp(_) => temporal(self),
            Self::ZonedTimestamp(_) => {
                ConnectType::String.semantic("io.debezium.time.ZonedTimestamp")
            }
            Self::ZonedTime => ConnectType::String.semantic("io.debezium.time.ZonedTime"),
            Self::Interval(IntervalMode::Numeric) => {
                ConnectType::Int64.semantic("io.debezium.time.MicroDuration")
            }
            Self::Interval(IntervalMode::String) => {
                ConnectType::String.semantic("io.debezium.time.Interval")
            }
            Self::Point => point(),
            Self::Line => {
                shape("Line", "Geometry (LINE)", doubles(&["a", "b", "c"])).optional_if(true)
            }
            Self::Circle => {
                let fields = [vec![("center", point())], doubles(&["radius"])].concat();
                shape("Circle", "Geometry (CIRCLE)", fields).optional_if(true)
            }
            Self::Segment | Self::Rectangle | Self::Path | Self::Polygon => geometry(true),
            Self::Geometry { has_extensions } => geometry(*has_extensions),
            Self::Geography => shape("Geography", "Geography", spatial_fields()),
            Self::Hstore(HstoreMode::Json) => ConnectType::String.semantic("io.debezium.data.Json"),
            Self::Hstore(HstoreMode::Map) => {
                ConnectSchema::map(ConnectType::String.required(), ConnectType::String.optional())
            }
            Self::Array(element) => {
                // Debezium marks these elements as required, although they can be NULL.
                let is_required = matches!(**element, Self::Enum(_) | Self::Unknown(_))
                    && profile.has_required_elements();
                element.schema(profile).optional_if(!is_required).array()
            }
            Self::Vector(kind) => kind.clone().required().array(),
            Self::DenseVector(ConnectType::Float) => ConnectType::Float
                .required()
                .array()
                .named("io.debezium.data.FloatVector")
                .version(1),
            Self::DenseVector(_) => ConnectType::Double
                .required()
                .array()
                .named("io.debezium.data.DoubleVector")
                .version(1),
            Self::SparseVector => {
                let vector = ConnectSchema::map(
                    ConnectType::Int16.required(),
                    ConnectType::Double.required(),
                );
                let fields = [("dimensions", ConnectType::Int16.required()), ("vector", vector)];
                ConnectSchema::structure(fields)
                    .named("io.debezium.data.SparseDoubleVector")
                    .version(1)
                    .doc("Sparse double vector")
            }
            Self::Lost { like, .. } => like.schema(profile),
        }
    }
}

pub(super) fn enumeration(labels: &str) -> ConnectSchema {
    ConnectType::String.semantic("io.debezium.data.Enum").with("allowed", labels)
}

fn decimal(mode: DecimalMode, numeric: Numeric) -> ConnectSchema {
    match (mode, numeric) {
        (DecimalMode::String, _) => ConnectType::String.required(),
        (DecimalMode::Double, _) => ConnectType::Double.required(),
        (DecimalMode::Precise, Numeric::Variable) => {
            let fields = [
                ("scale", ConnectType::Int32.required()),
                ("value", ConnectType::Bytes.required()),
            ];
            ConnectSchema::structure(fields)
                .named("io.debezium.data.VariableScaleDecimal")
                .version(1)
                .doc("Variable scaled decimal")
        }
        (DecimalMode::Precise, Numeric::Fixed { precision, scale }) => ConnectType::Bytes
            .semantic(ConnectSchema::DECIMAL)
            .with("scale", scale)
            .with(ConnectSchema::PRECISION, precision),
    }
}

fn temporal(kind: &DebeziumKind) -> ConnectSchema {
    let (kind, name) = match kind {
        DebeziumKind::Date(TemporalPrecision::Iso) => {
            (ConnectType::String, "io.debezium.time.IsoDate")
        }
        DebeziumKind::Date(TemporalPrecision::Connect) => (ConnectType::Int32, ConnectSchema::DATE),
        DebeziumKind::Date(_) => (ConnectType::Int32, "io.debezium.time.Date"),
        DebeziumKind::Time(TemporalPrecision::Iso) => {
            (ConnectType::String, "io.debezium.time.IsoTime")
        }
        DebeziumKind::Time(TemporalPrecision::Connect) => (ConnectType::Int32, ConnectSchema::TIME),
        DebeziumKind::Time(TemporalPrecision::Millis) => {
            (ConnectType::Int32, "io.debezium.time.Time")
        }
        DebeziumKind::Time(TemporalPrecision::Micros) => {
            (ConnectType::Int64, "io.debezium.time.MicroTime")
        }
        DebeziumKind::Timestamp(TemporalPrecision::Iso) => {
            (ConnectType::String, "io.debezium.time.IsoTimestamp")
        }
        DebeziumKind::Timestamp(TemporalPrecision::Connect) => {
            (ConnectType::Int64, ConnectSchema::TIMESTAMP)
        }
        DebeziumKind::Timestamp(TemporalPrecision::Millis) => {
            (ConnectType::Int64, "io.debezium.time.Timestamp")
        }
        _ => (ConnectType::Int64, "io.debezium.time.MicroTimestamp"),
    };
    kind.semantic(name)
}

type Fields = Vec<(&'static str, ConnectSchema)>;

fn shape(name: &str, doc: &'static str, fields: Fields) -> ConnectSchema {
    ConnectSchema::structure(fields)
        .named(&format!("io.debezium.data.geometry.{name}"))
        .version(1)
        .doc(doc)
}

fn doubles(names: &[&'static str]) -> Fields {
    names.iter().map(|name| (*name, ConnectType::Double.required())).collect()
}

fn spatial_fields() -> Fields {
    vec![("wkb", ConnectType::Bytes.required()), ("srid", ConnectType::Int32.optional())]
}

fn point() -> ConnectSchema {
    let spatial =
        vec![("wkb", ConnectType::Bytes.optional()), ("srid", ConnectType::Int32.optional())];
    shape("Point", "Geometry (POINT)", [doubles(&["x", "y"]), spatial].concat())
}

fn geometry(has_extensions: bool) -> ConnectSchema {
    let mut fields = spatial_fields();
    let extensions =
        ConnectSchema::map(ConnectType::String.required(), ConnectType::String.required())
            .optional_if(true);
    fields.extend(has_extensions.then_some(("extensions", extensions)));
    shape("Geometry", "Geometry", fields)
        .version(if has_extensions { 2 } else { 1 })
        .optional_if(true)
}
