//! The parts of a record that two tools must write alike.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use serde_json::Value;
use tidewire_cdc::values::envelope::{EnvelopeReader, RecordProvenance, has_schema};
use tidewire_kafka::SourceRecord;
use tidewire_readback::rehearsal::{DifferenceKind, HashedRecord};
use tidewire_registry::AvroDecoder;
use tidewire_shared::documents::spec::{AddedField, PostgresTask};
use tidewire_shared::{Fault, TaskSpec};

/// The fields of the envelope that depend on when the tool ran, and on which commits it received.
const RUN_FIELDS: [&str; 4] = ["ts_ms", "ts_us", "ts_ns", "source.sequence"];
const RUN_HEADER: &str = "__debezium.context.runId";
/// The length of the magic byte and the schema ID of an Avro value.
const AVRO_HEADER_BYTES: usize = 5;

/// A record without the details of the run that wrote it.
pub(super) struct RecordContent {
    key: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    /// What is compared byte for byte: the header of an Avro value, or a whole value that is not
    /// JSON.
    bytes: Option<Vec<u8>>,
    json: Value,
    /// Whether the names of the record's fields are column names. The field names of an outbox
    /// event are row values.
    has_column_names: bool,
}

pub(super) struct ContentReader<'a> {
    /// The CDC task and its Avro decoder. `None` for a copy, whose records are compared as they
    /// are.
    cdc: Option<(&'a PostgresTask, AvroDecoder)>,
}

impl<'a> ContentReader<'a> {
    pub(super) fn new(spec: &'a TaskSpec) -> Result<Self, Fault> {
        let task = spec.as_postgres();
        Ok(Self { cdc: task.zip(task.map(|task| AvroDecoder::new(&task.format)).transpose()?) })
    }

    /// Returns the content of a record, and where in the source it comes from. The fields and
    /// headers that describe the run are set to null, because they differ between any two tools.
    pub(super) fn read(
        &mut self,
        record: &SourceRecord<'_>,
        envelopes: &mut EnvelopeReader,
    ) -> Result<(RecordContent, RecordProvenance), Fault> {
        let headers = record.headers.iter().map(|(name, value)| {
            (String::from_utf8_lossy(name).into_owned(), value.map(<[u8]>::to_vec))
        });
        let mut content = RecordContent {
            key: record.key.map(<[u8]>::to_vec),
            headers: headers.collect(),
            bytes: record.value.map(<[u8]>::to_vec),
            json: Value::Null,
            has_column_names: false,
        };

        let Some((task, decoder)) = &mut self.cdc else {
            return Ok((content, RecordProvenance::Unknown));
        };
        if let Some(bytes) = &mut content.bytes
            && let Ok(json) = serde_json::from_slice(&decoder.decode(bytes)?)
        {
            content.json = json;
            // An Avro value begins with the magic byte 0, which cannot begin JSON.
            let is_avro = bytes.first() == Some(&0);
            bytes.truncate(if is_avro { AVRO_HEADER_BYTES } else { 0 });
        }

        let json = &mut content.json;
        let payload = if has_schema(json) { &mut json["payload"] } else { json };
        let value = record.value.map(|_| &*payload);
        let provenance = envelopes.next(task.topic_prefix(), record.key, value);

        let flatten = task.format.debezium.flatten.as_deref();
        let (fields, headers) =
            flatten.map_or((&[][..], &[][..]), |flatten| (&flatten.fields, &flatten.headers));
        let pointers = match provenance {
            RecordProvenance::Unknown => fields
                .iter()
                .filter(|field| is_run_field(field))
                .map(|field| format!("/{}", field.name))
                .collect::<Vec<_>>(),
            _ => RUN_FIELDS.map(|path| format!("/{}", path.replace('.', "/"))).into(),
        };
        for pointer in pointers {
            if let Some(field) = payload.pointer_mut(&pointer) {
                *field = Value::Null;
            }
        }

        for (name, value) in &mut content.headers {
            if name == RUN_HEADER
                || headers.iter().any(|header| is_run_field(header) && header.name == *name)
            {
                *value = None;
            }
        }

        content.has_column_names = provenance != RecordProvenance::Unknown
            || task.objects.iter().all(|rule| rule.outbox.is_none());
        Ok((content, provenance))
    }
}

fn is_run_field(added: &AddedField) -> bool {
    RUN_FIELDS.contains(&added.from.as_str())
}

impl RecordContent {
    pub(super) fn hashes(&self) -> HashedRecord {
        HashedRecord {
            key: hash(&self.key),
            headers: hash(&self.headers),
            value: self.bytes.as_ref().map(|bytes| hash((bytes, &self.json))),
            ..HashedRecord::default()
        }
    }

    /// Names the first header or field in which the records differ.
    pub(super) fn first_difference(&self, other: &Self, kind: DifferenceKind) -> Option<String> {
        match kind {
            DifferenceKind::Headers => {
                let mut all = self.headers.iter().chain(&other.headers);
                let differing =
                    all.find(|name| !self.headers.contains(name) || !other.headers.contains(name));
                Some(differing.map_or("their order", |(name, _)| name).to_owned())
            }
            DifferenceKind::Value if self.has_column_names => {
                let path = differing_path(&self.json, &other.json);
                Some(path.join(".")).filter(|path| !path.is_empty())
            }
            _ => None,
        }
    }
}

/// Returns the path at which two values differ. Descends only through the envelope, because the
/// member names inside a column can be row values.
fn differing_path<'v>(one: &'v Value, other: &'v Value) -> Vec<&'v str> {
    let (Some(left), Some(right)) = (one.as_object(), other.as_object()) else { return Vec::new() };
    let mut names = left.keys().chain(right.keys());
    let Some(name) = names.find(|name| left.get(*name) != right.get(*name)) else {
        return Vec::new();
    };
    let is_envelope = left.contains_key("op") && left.contains_key("source");
    match name.as_str() {
        "payload" if has_schema(one) => differing_path(&one[name], &other[name]),
        "before" | "after" | "source" | "transaction" if is_envelope => {
            [vec![name.as_str()], differing_path(&one[name], &other[name])].concat()
        }
        name => vec![name],
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
