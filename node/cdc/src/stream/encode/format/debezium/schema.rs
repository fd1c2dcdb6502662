//! The Connect schema of each column encoding.

use tidewire_shared::documents::spec::{BinaryMode, DecimalMode, HstoreMode, IntervalMode};

use super::connect::{Schema, Type};
use super::kind::{Kind, Precision};
use super::profile::Profile;
use crate::values::data_type::number::Numeric;

impl Kind {
    /// Returns the schema of a NOT NULL column. Debezium makes some geometric types optional
    /// regardless.
    pub(super) fn schema(&self, profile: &Profile) -> Schema {
        match self {
            Self::Integer(kind) | Self::Float(kind) => kind.clone().required(),
            Self::Bool | Self::Bit => Type::Boolean.required(),
            Self::Decimal(mode, numeric) => decimal(*mode, *numeric),
            Self::Money(DecimalMode::Precise, Numeric::Fixed { scale, .. }) => {
                Type::Bytes.semantic(Schema::DECIMAL).with("scale", scale)
            }
            Self::Money(mode, _) => decimal(*mode, Numeric::Variable),
            Self::Text("") | Self::Omitted | Self::Dropped | Self::Undetermined => {
                Type::String.required()
            }
            Self::Text(name) => Type::String.semantic(name),
            Self::Enum(labels) => enumeration(&labels.join(",")),
            Self::Bytes(BinaryMode::Bytes) | Self::Unknown(BinaryMode::Bytes) => {
                Type::Bytes.required()
            }
            Self::Bytes(_) | Self::Unknown(_) => Type::String.required(),
            Self::Bits(length) => Type::Bytes
                .semantic("io.debezium.data.Bits")
                .with("length", if *length < 0 { i32::MAX } else { *length }),
            Self::Date(_) | Self::Time(_) | Self::Timestamp(_) => temporal(self),
            Self::ZonedTimestamp(_) => Type::String.semantic("io.debezium.time.ZonedTimestamp"),
            Self::ZonedTime => Type::String.semantic("io.debezium.time.ZonedTime"),
            Self::Interval(IntervalMode::Numeric) => {
                Type::Int64.semantic("io.debezium.time.MicroDuration")
            }
            Self::Interval(IntervalMode::String) => {
                Type::String.semantic("io.debezium.time.Interval")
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
            Self::Hstore(HstoreMode::Json) => Type::String.semantic("io.debezium.data.Json"),
            Self::Hstore(HstoreMode::Map) => {
                Schema::map(Type::String.required(), Type::String.optional())
            }
            Self::Array(element) => {
                // Debezium marks these elements as required, although they can be NULL.
                let is_required = matches!(**element, Self::Enum(_) | Self::Unknown(_))
                    && profile.has_required_elements();
                element.schema(profile).optional_if(!is_required).array()
            }
            Self::Vector(kind) => kind.clone().required().array(),
            Self::DenseVector(Type::Float) => {
                Type::Float.required().array().named("io.debezium.data.FloatVector").version(1)
            }
            Self::DenseVector(_) => {
                Type::Double.required().array().named("io.debezium.data.DoubleVector").version(1)
            }
            Self::SparseVector => {
                let vector = Schema::map(Type::Int16.required(), Type::Double.required());
                let fields = [("dimensions", Type::Int16.required()), ("vector", vector)];
                Schema::structure(fields)
                    .named("io.debezium.data.SparseDoubleVector")
                    .version(1)
                    .doc("Sparse double vector")
            }
            Self::Lost { like, .. } => like.schema(profile),
        }
    }
}

pub(super) fn enumeration(labels: &str) -> Schema {
    Type::String.semantic("io.debezium.data.Enum").with("allowed", labels)
}

fn decimal(mode: DecimalMode, numeric: Numeric) -> Schema {
    match (mode, numeric) {
        (DecimalMode::String, _) => Type::String.required(),
        (DecimalMode::Double, _) => Type::Double.required(),
        (DecimalMode::Precise, Numeric::Variable) => {
            let fields = [("scale", Type::Int32.required()), ("value", Type::Bytes.required())];
            Schema::structure(fields)
                .named("io.debezium.data.VariableScaleDecimal")
                .version(1)
                .doc("Variable scaled decimal")
        }
        (DecimalMode::Precise, Numeric::Fixed { precision, scale }) => Type::Bytes
            .semantic(Schema::DECIMAL)
            .with("scale", scale)
            .with(Schema::PRECISION, precision),
    }
}

fn temporal(kind: &Kind) -> Schema {
    let (kind, name) = match kind {
        Kind::Date(Precision::Iso) => (Type::String, "io.debezium.time.IsoDate"),
        Kind::Date(Precision::Connect) => (Type::Int32, Schema::DATE),
        Kind::Date(_) => (Type::Int32, "io.debezium.time.Date"),
        Kind::Time(Precision::Iso) => (Type::String, "io.debezium.time.IsoTime"),
        Kind::Time(Precision::Connect) => (Type::Int32, Schema::TIME),
        Kind::Time(Precision::Millis) => (Type::Int32, "io.debezium.time.Time"),
        Kind::Time(Precision::Micros) => (Type::Int64, "io.debezium.time.MicroTime"),
        Kind::Timestamp(Precision::Iso) => (Type::String, "io.debezium.time.IsoTimestamp"),
        Kind::Timestamp(Precision::Connect) => (Type::Int64, Schema::TIMESTAMP),
        Kind::Timestamp(Precision::Millis) => (Type::Int64, "io.debezium.time.Timestamp"),
        _ => (Type::Int64, "io.debezium.time.MicroTimestamp"),
    };
    kind.semantic(name)
}

type Fields = Vec<(&'static str, Schema)>;

fn shape(name: &str, doc: &'static str, fields: Fields) -> Schema {
    Schema::structure(fields)
        .named(&format!("io.debezium.data.geometry.{name}"))
        .version(1)
        .doc(doc)
}

fn doubles(names: &[&'static str]) -> Fields {
    names.iter().map(|name| (*name, Type::Double.required())).collect()
}

fn spatial_fields() -> Fields {
    vec![("wkb", Type::Bytes.required()), ("srid", Type::Int32.optional())]
}

fn point() -> Schema {
    let spatial = vec![("wkb", Type::Bytes.optional()), ("srid", Type::Int32.optional())];
    shape("Point", "Geometry (POINT)", [doubles(&["x", "y"]), spatial].concat())
}

fn geometry(has_extensions: bool) -> Schema {
    let mut fields = spatial_fields();
    let extensions =
        Schema::map(Type::String.required(), Type::String.required()).optional_if(true);
    fields.extend(has_extensions.then_some(("extensions", extensions)));
    shape("Geometry", "Geometry", fields)
        .version(if has_extensions { 2 } else { 1 })
        .optional_if(true)
}
