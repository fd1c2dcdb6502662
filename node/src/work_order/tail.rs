//! Serves `task tail`: selects the task's target partitions, reads a page of records and decodes
//! it.
//!
//! The node keeps no state between pages, so any node can continue from a cursor. Errors and
//! warnings never contain record contents.

mod page;

use std::time::Duration;

use page::PageReader;
use tidewire_cdc::encode::reader::{DeliveredColumns, RecordReader};
use tidewire_cdc::encode::reader_for;
use tidewire_cdc::values::change::ChangeOperation;
use tidewire_copy::SourceTopic;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_proto::node::v1::Tail;
use tidewire_proto::tail::v1::record::Value;
use tidewire_proto::tail::v1::{self as pb};
use tidewire_readback::record_key::WantedKey;
use tidewire_registry::AvroDecoder;
use tidewire_shared::documents::spec::{glob_matches, try_any, try_filter};
use tidewire_shared::{Fault, FaultKind};
use tokio::sync::Semaphore;

use super::readers::ReaderLimit;
use crate::runtime::work_order::{parse, parse_rules};

const PARTITIONS_MAX: usize = 1_000;
const METADATA_TIMEOUT: Duration = Duration::from_secs(10);
const ACL_REMEDY: &str = "grant the task's user Describe and Read on its target topics";

static READERS: ReaderLimit = ReaderLimit {
    command: "task tail",
    permits: Semaphore::const_new(4),
    acl_remedy: Some(ACL_REMEDY),
};

pub(super) async fn read(order: Tail) -> Result<pb::TailTaskResponse, Fault> {
    READERS.run(move || read_page(order)).await
}

fn read_page(order: Tail) -> Result<pb::TailTaskResponse, Fault> {
    let spec = parse(order.spec)?;
    let request = order.request.unwrap_or_default();
    let rules = parse_rules(order.topics)?;
    let settings = KafkaSettings::new(spec.target(), spec.limits().record_bytes)?;
    let topics = KafkaAdmin::new(&settings)?;
    let listed = topics.list_basic(METADATA_TIMEOUT)?.with_all_of(&rules)?;
    let mut listed = try_filter(listed, |topic| try_any(&rules, |rule| rule.selects(&topic.name)))?;

    // Leave out the heartbeat topic unless the request has a topic filter. Its records would
    // displace all other records from the page.
    let heartbeats = spec.as_postgres().and_then(|task| task.format.debezium.heartbeats.as_ref());
    listed.retain(|topic| {
        !request.topic.is_empty()
            || heartbeats.is_none_or(|heartbeats| heartbeats.topic != topic.name)
    });

    let search = request.search.clone().unwrap_or_default();
    let mut partitions = select_partitions(&listed, &request.topic)?;
    partitions.retain(|(_, number)| search.partition.is_none_or(|wanted| wanted == *number));
    let key = search.key.as_deref().map(WantedKey::new);
    let reader = PageReader::new(&settings, &topics, &partitions, request.limit as usize, key);
    let mut page = match (&request.cursor, search.start) {
        (Some(cursor), _) => reader.after(cursor)?,
        (None, Some(start)) => reader.after(&reader.cursor_at(start)?)?,
        (None, None) => reader.last()?,
    };
    page.has_searched = request.search.is_some();
    if listed.is_empty() && request.cursor.is_none() {
        page.warnings.push(format!(
            "found no target topic. The task creates none before it has started, so check its \
             phase with `tidewire task get {}`. If a topic does exist, {ACL_REMEDY}",
            spec.name()
        ));
    }
    if let Some(task) = spec.as_postgres() {
        let reader = reader_for(task.format.kind);
        page.records.iter_mut().for_each(|record| decode_binary(reader, record));
        let mut avro = AvroDecoder::new(&task.format)?;
        if let Err(fault) =
            page.records.iter_mut().try_for_each(|record| decode_avro(&mut avro, record))
        {
            page.warnings.push(format!("Avro records are not decoded: {fault}"));
        }
        if request.decode_json {
            page.records.iter_mut().for_each(|record| record.decoded = decode_json(reader, record));
        }
    }
    Ok(page)
}

/// Returns the partitions of the topics that match `filter`, or of all topics if it is empty.
fn select_partitions<'t>(
    topics: &'t [SourceTopic],
    filter: &str,
) -> Result<Vec<(&'t str, u32)>, Fault> {
    let partitions: Vec<_> = topics
        .iter()
        .filter(|topic| filter.is_empty() || glob_matches(filter, &topic.name))
        .flat_map(|topic| (0..topic.partitions).map(|partition| (topic.name.as_str(), partition)))
        .collect();
    let similar = topics.iter().find(|topic| topic.name.contains(filter));
    match (partitions.len(), similar.or_else(|| topics.first())) {
        (0, Some(example)) => Err(bad_selection(&format!("none matches {filter:?}"))
            .remedy(format!("select one of the task's topics, such as {}", example.name))),
        (0..=PARTITIONS_MAX, _) => Ok(partitions),
        (count, _) => {
            Err(bad_selection(&format!("{count} partitions exceed the limit of {PARTITIONS_MAX}"))
                .remedy("select fewer topics with --topic, or with the filter of the console"))
        }
    }
}

fn bad_selection(reason: &str) -> Fault {
    Fault::new(FaultKind::Configuration, "target topics", reason)
}

/// Replaces a binary value with its row change. Other values, such as dead letters, stay raw.
fn decode_binary(reader: &dyn RecordReader, record: &mut pb::Record) {
    let Some(Value::Raw(bytes)) = &record.value else { return };
    let Some(change) = reader.printable(bytes) else { return };
    record.value = Some(Value::Change(pb::RowChange {
        operation: change.operation,
        table: change.table,
        position: change.position,
        before: columns(change.before),
        after: columns(change.after),
        statement: change.statement,
        is_snapshot: reader.is_snapshot(bytes),
    }));
}

fn decode_json(reader: &dyn RecordReader, record: &pb::Record) -> Option<pb::RowChange> {
    let Some(Value::Raw(bytes)) = &record.value else { return None };
    let change = reader.change(bytes)?;
    let operation = match change.operation {
        ChangeOperation::Insert => "INSERT",
        ChangeOperation::Update => "UPDATE",
        ChangeOperation::Delete => "DELETE",
        ChangeOperation::Truncate => "DDL",
    };
    Some(pb::RowChange {
        operation: operation.to_owned(),
        table: change.table.into_owned(),
        before: columns(change.before),
        after: columns(change.after),
        is_snapshot: reader.is_snapshot(bytes),
        ..pb::RowChange::default()
    })
}

fn columns(row: DeliveredColumns<'_>) -> Vec<pb::ColumnValue> {
    let columns = row.into_iter().map(|(name, value)| pb::ColumnValue {
        name: name.into_owned(),
        value: value.map(Into::into),
    });
    columns.collect()
}

/// Replaces an Avro key or value with its JSON.
fn decode_avro(avro: &mut AvroDecoder, record: &mut pb::Record) -> Result<(), Fault> {
    let value = record
        .value
        .as_mut()
        .and_then(|value| if let Value::Raw(bytes) = value { Some(bytes) } else { None });
    for bytes in record.key.iter_mut().chain(value) {
        *bytes = avro.decode(bytes)?.into_owned();
    }
    Ok(())
}
