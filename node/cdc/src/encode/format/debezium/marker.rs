//! Writes heartbeat records, and the records that begin and end a transaction.

use super::connect::{ConnectSchema, ConnectType, SchemaSerializer};
use super::envelope::transaction_id;
use super::profile::DebeziumProfile;
use crate::encode::marker::{EventCounts, MarkerRecord};
use crate::encode::{json, text};
use crate::values::hash::JavaHash;

/// The serializers for the keys and values of markers.
#[derive(Debug)]
pub(super) struct MarkerSerializers {
    heartbeat_key: SchemaSerializer,
    heartbeat_value: SchemaSerializer,
    transaction_key: SchemaSerializer,
    transaction_value: SchemaSerializer,
    server_name: String,
}

impl MarkerSerializers {
    pub(super) fn new(profile: &DebeziumProfile) -> Self {
        let [keys, values] = profile.encodings();
        Self {
            heartbeat_key: SchemaSerializer::new(keys, || {
                common_schema("ServerNameKey", vec![string_field("serverName")])
            }),
            heartbeat_value: SchemaSerializer::new(values, || {
                common_schema("Heartbeat", vec![int64_field("ts_ms")])
            }),
            transaction_key: SchemaSerializer::new(keys, || {
                common_schema("TransactionMetadataKey", vec![string_field("id")])
            }),
            transaction_value: SchemaSerializer::new(values, transaction_value_schema),
            server_name: profile.prefix().to_owned(),
        }
    }

    pub(super) fn serializer(&self, marker: &MarkerRecord<'_>, is_key: bool) -> &SchemaSerializer {
        match marker {
            MarkerRecord::Heartbeat if is_key => &self.heartbeat_key,
            MarkerRecord::Heartbeat => &self.heartbeat_value,
            MarkerRecord::Boundary { .. } if is_key => &self.transaction_key,
            MarkerRecord::Boundary { .. } => &self.transaction_value,
        }
    }

    pub(super) fn write_key(&self, out: &mut Vec<u8>, marker: &MarkerRecord<'_>) {
        match marker {
            MarkerRecord::Heartbeat => {
                out.extend_from_slice(b"{\"serverName\":");
                json::string(out, self.server_name.as_bytes());
            }
            MarkerRecord::Boundary { transaction, lsn, .. } => {
                out.extend_from_slice(b"{\"id\":");
                transaction_id(out, transaction, *lsn);
            }
        }
        out.push(b'}');
    }
}

/// Returns the schema of the value that begins or ends a transaction.
fn transaction_value_schema() -> ConnectSchema {
    let table_count =
        ConnectSchema::structure([string_field("data_collection"), int64_field("event_count")])
            .named("event.collection")
            .version(1)
            .optional_if(true);
    let fields = vec![
        string_field("status"),
        string_field("id"),
        ("event_count", ConnectType::Int64.optional()),
        ("data_collections", table_count.array().optional_if(true)),
        int64_field("ts_ms"),
    ];
    common_schema("TransactionMetadataValue", fields)
}

/// Returns a required field of type string.
fn string_field(name: &str) -> (&str, ConnectSchema) {
    (name, ConnectType::String.required())
}

/// Returns a required field of type int64.
fn int64_field(name: &str) -> (&str, ConnectSchema) {
    (name, ConnectType::Int64.required())
}

/// Returns a structure in the namespace that all Debezium connectors share.
fn common_schema(name: &str, fields: Vec<(&str, ConnectSchema)>) -> ConnectSchema {
    ConnectSchema::structure(fields)
        .named(&format!("io.debezium.connector.common.{name}"))
        .version(1)
}

pub(super) fn write_value(out: &mut Vec<u8>, marker: &MarkerRecord<'_>, now_ms: &[u8]) {
    let MarkerRecord::Boundary { transaction, lsn, counts } = marker else {
        return out.extend([b"{\"ts_ms\":", now_ms, b"}"].into_iter().flatten());
    };
    out.extend_from_slice(if counts.is_some() {
        b"{\"status\":\"END\""
    } else {
        b"{\"status\":\"BEGIN\""
    });
    transaction_id(json::member(out, "id"), transaction, *lsn);
    match counts {
        Some(counts) => write_counts(out, counts),
        None => out.extend_from_slice(b",\"event_count\":null,\"data_collections\":null"),
    }
    text::number(json::member(out, "ts_ms"), transaction.commit_time_us.div_euclid(1_000));
    out.push(b'}');
}

/// Lists the tables in the order of a Java `HashMap`, as Debezium does.
fn write_counts(out: &mut Vec<u8>, counts: &EventCounts) {
    let mut tables: Vec<_> = counts.tables.iter().collect();
    // A `HashMap` has a power of two of buckets, at least 16, and fills at most three quarters of
    // them. It mixes the upper half of a hash into the lower half to choose the bucket.
    let buckets = u32::try_from((tables.len() * 4).div_ceil(3).next_power_of_two().max(16))
        .unwrap_or(u32::MAX);
    tables.sort_by_key(|table| {
        let hash = JavaHash::of(&table.name).cast_unsigned();
        (hash ^ (hash >> 16)) % buckets
    });
    text::number(json::member(out, "event_count"), counts.total);
    json::list(json::member(out, "data_collections"), b"[]", tables, |out, table| {
        out.extend_from_slice(b"{\"data_collection\":");
        json::string(out, table.name.as_bytes());
        text::number(json::member(out, "event_count"), table.events);
        out.push(b'}');
    });
}
