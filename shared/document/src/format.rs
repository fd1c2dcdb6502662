//! Parses the `format` section of a `postgres_to_kafka` document.

use tidewire_shared::spec::{
    BinaryMode, DebeziumOptions, DecimalMode, Format, FormatKind, HstoreMode, IntervalMode,
    RecordKey, TimeMode, TimestampUnit,
};

use super::cursor::{Cursor, Keys, ParseResult};

const KEYS: &[&str] = &[
    "type",
    "key",
    "headers",
    "sourceTimestampUnit",
    "decimal",
    "time",
    "interval",
    "binary",
    "hstore",
    "unknownTypes",
    "tombstones",
    "schemas",
    "topicPrefix",
];

/// Options of `debezium_json`, named after their Debezium equivalents.
const DEBEZIUM: [&str; 9] = [
    "decimal",
    "time",
    "interval",
    "binary",
    "hstore",
    "unknownTypes",
    "tombstones",
    "schemas",
    "topicPrefix",
];

pub(super) const KINDS: [(&str, FormatKind); 4] = [
    ("dts_avro", FormatKind::DtsAvro),
    ("shareplex_json", FormatKind::ShareplexJson),
    ("canal_json", FormatKind::CanalJson),
    ("debezium_json", FormatKind::DebeziumJson),
];

pub(super) fn format(cursor: Option<&Cursor<'_>>) -> ParseResult<Format> {
    let default = Format::default();
    let Some(cursor) = cursor else { return Ok(default) };
    let keys = cursor.keys(KEYS)?;
    let kind = keys.get_or("type", default.kind, |at| at.keyword(&KINDS))?;
    if kind != FormatKind::DebeziumJson
        && let Some(at) = DEBEZIUM.iter().find_map(|key| keys.get(key))
    {
        return at.error("applies only to debezium_json", "remove it");
    }
    Ok(Format {
        kind,
        key: keys.get_or("key", default.key, |at| {
            at.keyword(&[("json", RecordKey::Json), ("none", RecordKey::None)])
        })?,
        identity_headers: keys
            .get_or("headers", false, |at| at.keyword(&[("identity", true), ("none", false)]))?,
        source_timestamp_unit: unit(&keys, kind)?,
        debezium: debezium(&keys)?,
    })
}

fn debezium(keys: &Keys<'_>) -> ParseResult<DebeziumOptions> {
    let default = DebeziumOptions::default();
    Ok(DebeziumOptions {
        decimal: keys.get_or("decimal", default.decimal, |at| at.keyword(DecimalMode::WORDS))?,
        time: keys.get_or("time", default.time, |at| at.keyword(TimeMode::WORDS))?,
        interval: keys
            .get_or("interval", default.interval, |at| at.keyword(IntervalMode::WORDS))?,
        binary: keys.get_or("binary", default.binary, |at| at.keyword(BinaryMode::WORDS))?,
        hstore: keys.get_or("hstore", default.hstore, |at| at.keyword(HstoreMode::WORDS))?,
        unknown_types: keys.get_or("unknownTypes", default.unknown_types, Cursor::boolean)?,
        tombstones: keys.get_or("tombstones", default.tombstones, Cursor::boolean)?,
        schemas: keys.get_or("schemas", default.schemas, Cursor::boolean)?,
        topic_prefix: keys
            .get("topicPrefix")
            .map(|at| Ok(at.non_empty_text()?.to_owned()))
            .transpose()?,
    })
}

fn unit(keys: &Keys<'_>, kind: FormatKind) -> ParseResult<TimestampUnit> {
    let Some(cursor) = keys.get("sourceTimestampUnit") else {
        return Ok(TimestampUnit::Milliseconds);
    };
    let unit =
        cursor.keyword(&[("ms", TimestampUnit::Milliseconds), ("s", TimestampUnit::Seconds)])?;
    if kind != FormatKind::DtsAvro {
        return cursor.error("applies only to dts_avro", "remove it");
    }
    Ok(unit)
}
