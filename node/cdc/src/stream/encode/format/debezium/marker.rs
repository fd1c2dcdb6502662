//! Writes heartbeat records, and the records that begin and end a transaction.

use super::connect::{ConnectSchema, ConnectType, SchemaSerializer};
use super::envelope::transaction_id;
use super::profile::DebeziumProfile;
use crate::stream::encode::marker::{EventCounts, MarkerRecord};
use crate::stream::encode::{json, text};
use crate::values::hash::JavaHash;

/// The serializers for the keys and values of markers.
#[derive(Debug)]
pub(super) struct MarkerSerializers {
    heartbeat: [SchemaSerializer; 2],
    transaction: [SchemaSerializer; 2],
    server_name: String,
}

impl MarkerSerializers {
    pub(super) fn new(profile: &DebeziumProfile) -> Self {
        let [keys, values] = profile.encodings();
        let serializers = |key, value| {
            [SchemaSerializer::new(keys, || key), SchemaSerializer::new(values, || value)]
        };
        let count = ConnectSchema::structure([
            ("data_collection", ConnectType::String.required()),
            ("event_count", ConnectType::Int64.required()),
        ])
        .named("event.collection")
        .version(1)
        .optional_if(true);
        let boundary = vec![
            ("status", ConnectType::String.required()),
            ("id", ConnectType::String.required()),
            ("event_count", ConnectType::Int64.optional()),
            ("data_collections", count.array().optional_if(true)),
            ("ts_ms", ConnectType::Int64.required()),
        ];

        Self {
            heartbeat: serializers(
                common_schema(
                    "ServerNameKey",
                    vec![("serverName", ConnectType::String.required())],
                ),
                common_schema("Heartbeat", vec![("ts_ms", ConnectType::Int64.required())]),
            ),
            transaction: serializers(
                common_schema(
                    "TransactionMetadataKey",
                    vec![("id", ConnectType::String.required())],
                ),
                common_schema("TransactionMetadataValue", boundary),
            ),
            server_name: profile.prefix().to_owned(),
        }
    }

    pub(super) fn serializer(&self, marker: &MarkerRecord<'_>, is_key: bool) -> &SchemaSerializer {
        let pair = if matches!(marker, MarkerRecord::Heartbeat) {
            &self.heartbeat
        } else {
            &self.transaction
        };
        &pair[usize::from(!is_key)]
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
