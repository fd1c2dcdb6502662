//! Checks that the configuration is the one with which the connector wrote its last record.

use serde_json::Value;
use tidewire_cdc::values::envelope::has_schema;
use tidewire_kafka::SourceRecord;
use tidewire_shared::documents::spec::{DebeziumOptions, Encoding};
use tidewire_shared::{Fault, FaultKind, Remedy};

/// What a table's record shows about the converters and transforms.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedRecordShape {
    pub(super) timestamp: i64,
    /// The encodings of the key and of the value.
    encodings: [Option<Encoding>; 2],
    /// `None` if the value cannot be read.
    is_flattened: Option<bool>,
    /// The major and minor release in the envelope.
    version: Option<(u16, u16)>,
}

impl ObservedRecordShape {
    /// Determines the shape of `record`. `payload` is its decoded value.
    pub(super) fn of(record: &SourceRecord<'_>, payload: &Value) -> Self {
        Self {
            timestamp: record.timestamp.millis(),
            encodings: [record.key, record.value].map(|bytes| encoding(bytes?)),
            version: payload["source"]["version"].as_str().and_then(release),
            is_flattened: payload
                .is_object()
                .then(|| payload["source"]["connector"] != "postgresql"),
        }
    }

    /// Fails if another minor release of Debezium wrote the record than `options` name. Keys and
    /// schemas differ between minor releases.
    pub(super) fn check_version(self, topic: &str, options: &DebeziumOptions) -> Result<(), Fault> {
        let given = options.debezium_version.map(|version| (version.major, version.minor));
        let Some((major, minor)) = self.version.filter(|found| Some(*found) != given) else {
            return Ok(());
        };
        let message = format!(
            "contradicts the last record of topic {topic}, which Debezium {major}.{minor} wrote"
        );
        let remedy = Remedy::from(format!("import with --from-version {major}.{minor}"))
            .or("if the connector has been upgraded since, let it deliver a change first");
        Err(Fault::new(FaultKind::SourceState, "--from-version", message).remedy(remedy))
    }

    /// Fails if the record's encodings or its envelope differ from what `options` would write.
    pub(super) fn check(self, topic: &str, options: &DebeziumOptions) -> Result<(), Fault> {
        let contradiction = |what: String| {
            let message = format!("contradicts the last record of topic {topic}: {what}");
            Fault::new(FaultKind::SourceState, "the configuration", message)
                .remedy("import the running connector with --connect URL, and check that --worker names its worker's settings")
        };
        for ((part, found), configured) in
            ["key", "value"].iter().zip(self.encodings).zip(options.encodings())
        {
            if let Some(found) = found.filter(|found| *found != configured) {
                let [found, configured] = [found, configured].map(describe);
                return Err(contradiction(format!(
                    "its {part} is {found}, but {part}.converter writes {configured}"
                )));
            }
        }
        match (self.is_flattened, options.flatten.is_some()) {
            (Some(true), false) => {
                Err(contradiction("it has no envelope, but no transform removes that".into()))
            }
            (Some(false), true) => {
                Err(contradiction("it has the envelope, which a transform removes".into()))
            }
            _ => Ok(()),
        }
    }
}

/// Parses the major and minor number. Vendors append to the version, as in
/// `2.7.3.Final-redhat-00001`.
fn release(version: &str) -> Option<(u16, u16)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Guesses the encoding of a key or a value. Confluent's framing of Avro starts with a zero byte.
fn encoding(bytes: &[u8]) -> Option<Encoding> {
    match serde_json::from_slice::<Value>(bytes) {
        Ok(json) if has_schema(&json) => Some(Encoding::JsonWithSchema),
        Ok(_) => Some(Encoding::Json),
        Err(_) if bytes.starts_with(b"Struct{") => Some(Encoding::String),
        Err(_) => bytes.starts_with(&[0]).then_some(Encoding::Avro),
    }
}

fn describe(encoding: Encoding) -> &'static str {
    match encoding {
        Encoding::Json => "JSON without a schema",
        Encoding::JsonWithSchema => "JSON with a schema",
        Encoding::Avro => "Avro",
        Encoding::String => "a string",
    }
}
