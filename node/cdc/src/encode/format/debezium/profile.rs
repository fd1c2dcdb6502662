//! What a task's options and the Debezium release that it reproduces mean for its records.

use std::fmt::Write as _;

use tidewire_shared::documents::spec::{DebeziumOptions, Encoding, NameAdjustment};

/// A behaviour that a release of Debezium introduced. `cargo x parity` checks 2.7 and 3.7 only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DebeziumBehaviour {
    PgVector,
    VersionedSource,
    AllSnapshotMarks,
    TsVector,
    ContextHeaders,
    RunIdHeader,
    Origin,
    GeometryExtensions,
    GeometricTypes,
    UnescapedDefaults,
    MessagesInTransactions,
    Utf8ColumnNames,
    Infinities,
    EndOfDay,
    ConnectTimeArrays,
}

impl DebeziumBehaviour {
    fn release(self) -> (u16, u16) {
        match self {
            Self::PgVector | Self::MessagesInTransactions => (3, 0),
            Self::VersionedSource | Self::AllSnapshotMarks => (3, 1),
            Self::TsVector | Self::ContextHeaders => (3, 3),
            Self::RunIdHeader | Self::GeometryExtensions => (3, 4),
            Self::Origin | Self::Utf8ColumnNames => (3, 5),
            Self::Infinities
            | Self::EndOfDay
            | Self::ConnectTimeArrays
            | Self::GeometricTypes
            | Self::UnescapedDefaults => (3, 7),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct DebeziumProfile {
    pub(super) options: DebeziumOptions,
    /// Whether values are kept even where Debezium or a schema loses them, so that a verification
    /// notices the loss.
    pub(super) keeps_values: bool,
}

impl DebeziumProfile {
    /// Whether records are those of a Debezium release, including its losses.
    pub(super) fn reproduces_debezium(&self) -> bool {
        self.options.debezium_version.is_some()
    }

    /// Whether records have this behaviour. Without a release to reproduce, they follow the newest.
    pub(super) fn has(&self, behaviour: DebeziumBehaviour) -> bool {
        let (major, minor) = behaviour.release();
        !self.reproduces_debezium() || self.options.is_at_least(major, minor)
    }

    /// The encodings of keys and of values.
    pub(super) fn encodings(&self) -> [Encoding; 2] {
        if self.keeps_values { [Encoding::Json; 2] } else { self.options.encodings() }
    }

    /// Whether every value must fit its column's schema.
    pub(super) fn is_typed(&self) -> bool {
        let [_, value_encoding] = self.options.encodings();
        let has_schema = matches!(value_encoding, Encoding::JsonWithSchema | Encoding::Avro);
        !self.keeps_values && (self.reproduces_debezium() || has_schema)
    }

    /// Whether the schema marks the elements of an array of enums or unknown types as required, as
    /// Debezium does. With Avro they are optional unless a release is reproduced, because Avro
    /// could not hold a NULL in a required element.
    pub(super) fn has_required_elements(&self) -> bool {
        self.reproduces_debezium() || !self.uses_avro()
    }

    pub(super) fn null_as_default(&self) -> bool {
        self.options.null_as_default.unwrap_or_else(|| self.reproduces_debezium())
    }

    pub(super) fn prefix(&self) -> &str {
        self.options.topic_prefix.as_deref().unwrap_or_default()
    }

    pub(super) fn uses_avro(&self) -> bool {
        self.options.encodings().contains(&Encoding::Avro)
    }

    pub(super) fn schema_name(&self, name: &str) -> String {
        self.adjust(name, self.options.schema_names, true)
    }

    pub(super) fn field_name(&self, name: &str) -> String {
        let name: String = if self.has(DebeziumBehaviour::Utf8ColumnNames) {
            name.to_owned()
        } else {
            name.bytes().filter_map(misread_as_char).collect()
        };
        self.adjust(&name, self.options.field_names, false)
    }

    /// Makes `name` valid in Avro, if `mode` asks for that. An invalid character becomes `_`, and a
    /// leading digit gets `_` before it. In the Unicode mode, both become `_uXXXX`, as does `_`
    /// itself.
    fn adjust(&self, name: &str, mode: NameAdjustment, allows_dots: bool) -> String {
        let is_unicode = match mode {
            NameAdjustment::Auto if self.uses_avro() && !self.reproduces_debezium() => false,
            NameAdjustment::Auto | NameAdjustment::None => return name.to_owned(),
            mode => mode == NameAdjustment::AvroUnicode,
        };
        let mut adjusted = String::new();
        for unit in name.encode_utf16() {
            let character = u8::try_from(unit).map_or('?', char::from);
            // Avro also rejects a digit after a dot, which Debezium keeps.
            let is_first =
                adjusted.is_empty() || (adjusted.ends_with('.') && !self.reproduces_debezium());
            match character {
                'a'..='z' | 'A'..='Z' => adjusted.push(character),
                '0'..='9' | '.' if !is_first && (allows_dots || character != '.') => {
                    adjusted.push(character)
                }
                _ if is_unicode => drop(write!(adjusted, "_u{unit:04x}")),
                '0'..='9' => adjusted.extend(['_', character]),
                _ => adjusted.push('_'),
            }
        }
        adjusted
    }
}

/// Earlier releases of Debezium take each byte of a name for a character, and extend its sign.
fn misread_as_char(byte: u8) -> Option<char> {
    char::from_u32(u32::from(byte) | if byte.is_ascii() { 0 } else { 0xFF00 })
}
