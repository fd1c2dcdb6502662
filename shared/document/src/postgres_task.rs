//! Parses a `postgres_to_kafka` document.

use tidewire_shared::spec::{
    BadRecord, Delivery, KeyChange, Limits, ObjectRule, PartitionPolicy, PostgresTask, Retry,
    StartAt,
};
use tidewire_shared::{ByteSize, Lsn, Period, TaskName};

use super::alerts::{POSTGRES_CONDITIONS, alerts};
use super::cursor::{Cursor, Keys, ParseResult};
use super::source::{self, period};
use super::{format, objects, target};

const KEYS: &[&str] = &[
    "apiVersion",
    "kind",
    "name",
    "displayName",
    "source",
    "target",
    "objects",
    "format",
    "partition",
    "keyChange",
    "delivery",
    "atomic",
    "start",
    "retry",
    "limits",
    "onBadRecord",
    "alerts",
];

pub(super) const POLICIES: [(&str, PartitionPolicy); 4] = [
    ("all_to_partition_0", PartitionPolicy::AllToPartition0),
    ("by_table", PartitionPolicy::ByTable),
    ("by_primary_key", PartitionPolicy::ByPrimaryKey),
    ("by_record_key", PartitionPolicy::ByRecordKey),
];

pub(super) fn task(cursor: &Cursor<'_>, warnings: &mut Vec<String>) -> ParseResult<PostgresTask> {
    let below = [("source", source::KEYS), ("target", target::KEYS), LIMITS_SECTION];
    let keys = cursor.keys_with_nested(KEYS, &below)?;
    let name: TaskName = keys.require("name")?.parsed()?;
    let display_name = keys.get_or("displayName", "", Cursor::text)?.to_owned();
    let partition =
        keys.get_or("partition", PartitionPolicy::ByPrimaryKey, |at| at.keyword(&POLICIES))?;
    let objects = objects::objects(&keys.require("objects")?, partition)?;
    let on_bad_record = bad_records(&keys, &objects)?;
    let mut format = format::format(keys.get("format").as_ref())?;
    // Normalize an explicit default, so that the spec equals one that omits it.
    format.debezium.topic_prefix.take_if(|prefix| *prefix == name.as_str());
    let spec = PostgresTask {
        name,
        display_name,
        source: source::source(&keys.require("source")?, warnings)?,
        target: target::target(&keys.require("target")?, warnings)?,
        objects,
        format,
        partition,
        key_change: keys.get_or("keyChange", KeyChange::Split, |at| {
            at.keyword(&[("split", KeyChange::Split), ("keep", KeyChange::Keep)])
        })?,
        delivery: delivery(&keys)?,
        atomic: atomic(&keys)?,
        start: start(&keys)?,
        on_bad_record,
        retry: retry(&keys)?,
        limits: limits(&keys)?,
        alerts: alerts(&keys, POSTGRES_CONDITIONS)?,
    };
    Ok(spec)
}

pub(super) fn retry(keys: &Keys<'_>) -> ParseResult<Retry> {
    let Retry { connection, other } = Retry::default();
    let Some(cursor) = keys.get("retry") else { return Ok(Retry { connection, other }) };
    let keys = cursor.keys(&["connection", "other"])?;
    let retry = Retry {
        connection: keys
            .get_or("connection", connection, |at| bounded(at, Retry::CONNECTION_BOUNDS))?,
        other: keys.get_or("other", other, |at| bounded(at, Retry::OTHER_BOUNDS))?,
    };
    if retry.other > retry.connection {
        return cursor.error(
            format_args!(
                "`other` ({}) is longer than `connection` ({})",
                retry.other, retry.connection
            ),
            "shorten `other` or lengthen `connection`",
        );
    }
    Ok(retry)
}

fn bounded(cursor: &Cursor<'_>, (min, max): (Period, Period)) -> ParseResult<Period> {
    period(cursor, min, max)
}

const LIMITS: &[&str] = &["bytesPerSecond", "rowsPerSecond", "recordBytes"];

/// The `limits` section and its keys, for errors about misplaced keys.
pub(super) const LIMITS_SECTION: (&str, &[&str]) = ("limits", LIMITS);

pub(super) fn limits(keys: &Keys<'_>) -> ParseResult<Limits> {
    let default = Limits::default();
    let Some(cursor) = keys.get("limits") else { return Ok(default) };
    let keys = cursor.keys(LIMITS)?;
    let bytes_per_second =
        keys.get_or("bytesPerSecond", default.bytes_per_second, Cursor::parsed)?;
    let rows_per_second = keys.get_or("rowsPerSecond", 0, |at| {
        Ok(u64::try_from(at.integer(0, i64::MAX)?).unwrap_or(0))
    })?;
    let record_bytes = keys.get_or("recordBytes", default.record_bytes, |at| {
        let size: ByteSize = at.parsed()?;
        if size.0 == 0 || size > Limits::MAX_RECORD_BYTES {
            return at.error(
                format_args!("{size} is out of range"),
                format!("use a size from 1B to {}", Limits::MAX_RECORD_BYTES),
            );
        }
        Ok(size)
    })?;
    Ok(Limits { record_bytes, bytes_per_second, rows_per_second })
}

pub(super) const DELIVERIES: [(&str, Delivery); 2] =
    [("exactly_once", Delivery::ExactlyOnce), ("at_least_once", Delivery::AtLeastOnce)];

pub(super) fn delivery(keys: &Keys<'_>) -> ParseResult<Delivery> {
    keys.get_or("delivery", Delivery::default(), |at| at.keyword(&DELIVERIES))
}

fn atomic(keys: &Keys<'_>) -> ParseResult<bool> {
    let Some(cursor) = keys.get("atomic") else { return Ok(false) };
    let atomic = cursor.boolean()?;
    if atomic && delivery(keys)? == Delivery::AtLeastOnce {
        return cursor.error(
            "requires Kafka transactions",
            "set delivery: exactly_once, or set atomic: false",
        );
    }
    Ok(atomic)
}

fn start(keys: &Keys<'_>) -> ParseResult<StartAt> {
    let Some(cursor) = keys.get("start") else { return Ok(StartAt::Now) };
    if let Some(text) = cursor.as_text() {
        return match text {
            "now" => Ok(StartAt::Now),
            _ => {
                cursor.error(format_args!("unknown value `{text}`"), "use now, or {lsn: 0/16B3748}")
            }
        };
    }
    let lsn = cursor.keys(&["lsn"])?.require("lsn")?;
    let start: Lsn = lsn.parsed()?;
    let slot = keys.require("source")?.unchecked_keys()?.get("slot");
    let named =
        slot.map(|slot| slot.unchecked_keys()).transpose()?.and_then(|slot| slot.get("name"));
    if named.is_none() {
        return lsn.error("requires an existing slot", "add slot: {mode: existing, name: …}");
    }
    Ok(StartAt::Lsn(start))
}

fn bad_records(keys: &Keys<'_>, objects: &[ObjectRule]) -> ParseResult<BadRecord> {
    let Some(cursor) = keys.get("onBadRecord") else { return Ok(BadRecord::Stop) };
    if cursor.as_text().is_some() {
        return cursor.keyword(&[("stop", ())]).map(|()| BadRecord::Stop);
    }
    let topic = cursor.keys(&["deadLetterTopic"])?.require("deadLetterTopic")?;
    let name = objects::topic_name(&topic)?;
    if objects.iter().any(|rule| rule.topic == name) {
        return topic
            .error("is also used for table changes", "use a separate topic for dead letters");
    }
    Ok(BadRecord::DeadLetter(name))
}
