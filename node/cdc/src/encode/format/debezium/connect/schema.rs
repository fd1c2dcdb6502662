//! The schema of a key or value, and its JSON form.
//!
//! Members follow the order of `org.apache.kafka.connect.json.JsonConverter#asJsonSchema`.

use crate::encode::{json, text};

/// A Kafka Connect schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConnectSchema {
    pub(crate) kind: ConnectType,
    pub(crate) is_optional: bool,
    pub(crate) name: Option<String>,
    pub(crate) version: Option<u32>,
    pub(crate) doc: Option<&'static str>,
    pub(crate) parameters: Vec<(&'static str, String)>,
    /// The default value, as JSON.
    pub(crate) default: Option<Vec<u8>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectType {
    Int16,
    Int32,
    Int64,
    Float,
    Double,
    Boolean,
    String,
    Bytes,
    Array(Box<ConnectSchema>),
    /// In JSON, an object if the keys are strings, and otherwise an array of pairs.
    Map(Box<[ConnectSchema; 2]>),
    Struct(Vec<(String, ConnectSchema)>),
}

impl ConnectType {
    pub(crate) fn required(self) -> ConnectSchema {
        ConnectSchema {
            kind: self,
            is_optional: false,
            name: None,
            version: None,
            doc: None,
            parameters: Vec::new(),
            default: None,
        }
    }

    pub(crate) fn optional(self) -> ConnectSchema {
        self.required().optional_if(true)
    }

    /// A semantic type of version 1.
    pub(crate) fn semantic(self, name: &str) -> ConnectSchema {
        self.required().named(name).version(1)
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Int16 => "int16",
            Self::Int32 => "int32",
            Self::Int64 => "int64",
            Self::Float => "float",
            Self::Double => "double",
            Self::Boolean => "boolean",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Struct(_) => "struct",
        }
    }
}

impl ConnectSchema {
    pub(crate) const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
    pub(crate) const DATE: &str = "org.apache.kafka.connect.data.Date";
    pub(crate) const TIME: &str = "org.apache.kafka.connect.data.Time";
    pub(crate) const TIMESTAMP: &str = "org.apache.kafka.connect.data.Timestamp";
    pub(crate) const PRECISION: &str = "connect.decimal.precision";

    pub(crate) fn structure<N: Into<String>>(fields: impl IntoIterator<Item = (N, Self)>) -> Self {
        ConnectType::Struct(
            fields.into_iter().map(|(name, schema)| (name.into(), schema)).collect(),
        )
        .required()
    }

    pub(crate) fn array(self) -> Self {
        ConnectType::Array(Box::new(self)).required()
    }

    pub(crate) fn map(keys: Self, values: Self) -> Self {
        ConnectType::Map(Box::new([keys, values])).required()
    }

    pub(crate) fn optional_if(self, is_optional: bool) -> Self {
        Self { is_optional, ..self }
    }

    pub(crate) fn named(self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self }
    }

    pub(crate) fn version(self, version: u32) -> Self {
        Self { version: Some(version), ..self }
    }

    pub(crate) fn doc(self, doc: &'static str) -> Self {
        Self { doc: Some(doc), ..self }
    }

    pub(crate) fn with(mut self, parameter: &'static str, value: impl ToString) -> Self {
        self.parameters.push((parameter, value.to_string()));
        self
    }

    pub(crate) fn is(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn write_parameters(&self, out: &mut Vec<u8>) {
        json::list(out, b"{}", &self.parameters, |out, (name, value)| {
            json::name(out, name);
            json::string(out, value.as_bytes());
        });
    }

    /// Writes the schema as JsonConverter embeds it. `field` is its name in the enclosing
    /// structure.
    pub(super) fn write_json(&self, out: &mut Vec<u8>, field: Option<&str>) {
        out.extend_from_slice(b"{\"type\":");
        json::string(out, self.kind.name().as_bytes());
        match &self.kind {
            ConnectType::Array(items) => items.write_json(json::member(out, "items"), None),
            ConnectType::Map(parts) => {
                parts[0].write_json(json::member(out, "keys"), None);
                parts[1].write_json(json::member(out, "values"), None);
            }
            ConnectType::Struct(fields) => {
                json::list(json::member(out, "fields"), b"[]", fields, |out, (name, schema)| {
                    schema.write_json(out, Some(name));
                })
            }
            _ => {}
        }

        json::member(out, "optional").extend_from_slice(if self.is_optional {
            b"true"
        } else {
            b"false"
        });
        json::text_member(out, "name", self.name.as_deref());
        if let Some(version) = self.version {
            text::number(json::member(out, "version"), version);
        }
        json::text_member(out, "doc", self.doc);

        if !self.parameters.is_empty() {
            self.write_parameters(json::member(out, "parameters"));
        }
        if let Some(default) = &self.default {
            json::member(out, "default").extend_from_slice(default);
        }
        json::text_member(out, "field", field);
        out.push(b'}');
    }
}
