//! Continues after Debezium's last record, on its slot and its publication.

mod position;
mod shape;

use std::collections::BTreeSet;

use position::{DebeziumOffset, PartitionTail, TakeoverStart};
use serde_json::{Value, json};
use shape::ObservedRecordShape;
use tidewire_cdc::precheck::unusable_slot;
use tidewire_cdc::replication::publish::operation_names;
use tidewire_cdc::values::envelope::{EnvelopeReader, RecordProvenance, payload};
use tidewire_cdc::values::facts::{PublicationFacts, SlotFacts};
use tidewire_import::TaskDocument;
use tidewire_kafka::KafkaSettings;
use tidewire_kafka::source::PartitionRange;
use tidewire_kafka::topics::KafkaAdmin;
use tidewire_postgres::{SourceConnector, Sql, publication, quote, server, slot};
use tidewire_registry::AvroDecoder;
use tidewire_shared::documents::spec::{
    Delivered, Encoding, ObjectRule, PostgresTask, SnapshotMode,
};
use tidewire_shared::{Fault, FaultKind, Remedy, counted};

use crate::cluster::{READ_TIMEOUT, check_quiet};
use crate::{TakeoverContext, TakeoverReport};

/// The numbers of offsets to read at the end of a partition. Each is tried in turn, until the
/// records include one from before the stored offset.
const TAIL_LENGTHS: [i64; 4] = [100, 5_000, 100_000, 2_000_000];
const REMEDY: &str = "check the configuration, or import it without --take-over for a new task";

/// Writes into the document where the task starts, and which later changes Debezium has already
/// delivered (docs/adr/0036-take-over-with-a-bound-for-each-partition.md).
///
/// `alreadyDelivered` gets Debezium's stored offset and, for each partition, the range of records
/// whose changes the slot may send again.
pub(crate) async fn take_over(
    task: &PostgresTask,
    slot: &str,
    publication: &str,
    takeover: TakeoverContext<'_>,
) -> Result<(), Fault> {
    let TakeoverContext { offsets, is_dry_run, is_version_known, document, report } = takeover;
    let sql = SourceConnector::new(&task.source, "tidewire import")?.connect().await?;
    let (slot, publication) =
        fetch_slot_and_publication(&sql, slot, publication, is_dry_run).await?;
    if let Some(reason) = unusable_slot(&slot, &task.source.database) {
        return Err(Fault::new(FaultKind::SourceState, format!("slot {}", slot.name), reason)
            .remedy(REMEDY));
    }
    let stored = offsets.iter().find(|(key, _)| key["server"] == task.topic_prefix());
    let offset = DebeziumOffset::of(stored.map_or(&Value::Null, |(_, offset)| offset));

    let topics = KafkaAdmin::new(&KafkaSettings::for_inspection(
        &task.target.brokers,
        &task.target.security,
    )?)?;
    let tables = table_topics(task, &publication)?;
    let options = &task.format.debezium;
    let others = [
        options.transactions.as_ref().map(|transactions| &transactions.topic),
        options.messages.as_ref().map(|messages| &messages.topic),
    ];
    let logs = topics.ranges(|topic| {
        tables.contains(topic) || others.iter().flatten().any(|other| *other == topic)
    })?;
    let start =
        TakeoverStart::new(&offset, &slot, server::flushed_end(&sql).await?).ok_or_else(|| {
            let message = "is beyond the end of the WAL, so it belongs to another database";
            Fault::new(FaultKind::SourceState, "the stored offset", message).remedy(REMEDY)
        })?;
    report.progress(&format!("reading the ends of {}", counted(logs.len(), "partition")));
    let tails = read_tails(&topics, &logs, task, &start)?;
    let ends: Vec<_> = logs.iter().zip(&tails).collect();
    let table_ends = ends.iter().filter(|(log, _)| tables.contains(&log.topic));
    let shapes = table_ends.clone().filter_map(|(log, tail)| Some((&log.topic, tail.last_shape?)));
    // Check the configuration against the newest record of any table.
    if let Some((topic, shape)) = shapes.max_by_key(|(_, shape)| shape.timestamp) {
        shape.check(topic, options)?;
        if !is_version_known {
            shape.check_version(topic, options)?;
        }
    }
    if !is_dry_run {
        check_quiet(&topics, &logs)?;
        document.set("start", start.lsn.map(|lsn| json!({"lsn": lsn.to_string()})));
    }

    warn_about_repeats(&ends, task, report);
    let has_delivered = offset.delivered != Delivered::default();
    let offset_bound = has_delivered.then(|| stored_bound(&offset.delivered));
    let partition_bounds = ends.iter().filter_map(|(log, tail)| {
        Some(json!({
            "topic": log.topic, "partition": log.partition, "before": start.wal_end.to_string(),
            "fromOffset": tail.first_offset?, "toOffset": log.offsets.end,
        }))
    });
    let bounds: Vec<_> = offset_bound.into_iter().chain(partition_bounds).collect();
    document.set("alreadyDelivered", Some(bounds).filter(|bounds| !bounds.is_empty()));
    document.set("source.slot", json!({"mode": "existing", "name": slot.name}));
    document.set("source.publication", json!({"mode": "existing", "name": publication.name}));
    limit_operations(task, &publication, document, report);
    document.set("partitionedTables", publication.via_root.then_some("root"));

    let mut table_ends = table_ends.peekable();
    let has_streamed =
        table_ends.peek().is_some() && table_ends.all(|(_, tail)| tail.ends_in_stream);
    document.set("snapshot.mode", snapshot_mode(task, &offset, has_streamed, report));
    Ok(())
}

/// Removes the operations that the publication omits, which Debezium has never received either.
fn limit_operations(
    task: &PostgresTask,
    publication: &PublicationFacts,
    document: &mut TaskDocument,
    report: &mut dyn TakeoverReport,
) {
    let published = operation_names(&[publication.operations()]);
    let mut objects = document.get("objects").clone();
    let mut omitted = BTreeSet::new();
    for (index, rule) in task.objects.iter().enumerate() {
        let (kept, left_out): (Vec<_>, Vec<_>) = operation_names(&[rule.operations])
            .into_iter()
            .partition(|operation| published.contains(operation));
        // The precheck reports a publication that publishes none of the rule's operations.
        if !kept.is_empty() && !left_out.is_empty() {
            objects[index]["operations"] = json!(kept);
            omitted.extend(left_out);
        }
    }
    if !omitted.is_empty() {
        document.set("objects", objects);
        report.warn(format!(
            "publication {} does not publish {}, so `operations` omits that too",
            publication.name,
            omitted.into_iter().collect::<Vec<_>>().join(" or ")
        ));
    }
}

/// Returns the task's `snapshot.mode`. `has_streamed` is whether each partition of the tables'
/// topics ends with a streamed change.
fn snapshot_mode(
    task: &PostgresTask,
    offset: &DebeziumOffset,
    has_streamed: bool,
    report: &mut dyn TakeoverReport,
) -> &'static str {
    if offset.has_incremental_snapshot {
        report.warn("Debezium has not finished an incremental snapshot, so the task takes a snapshot of all tables, and their rows repeat".to_owned());
        "initial"
    } else if offset.has_finished_snapshot || task.snapshot.mode == SnapshotMode::Never {
        "never"
    } else if has_streamed {
        report.warn(format!(
            "Debezium stored no offset after its snapshot, so a row that the brokers rejected in it would be \
             missing; run `tidewire task verify {}` after the start",
            task.name
        ));
        "never"
    } else {
        report.warn("nothing proves that Debezium finished its snapshot, so the task takes it again, and its rows repeat".to_owned());
        "initial"
    }
}

/// Returns the slot and the publication with which the task continues. If the connector's slot has
/// another plugin than pgoutput, the task continues with a copy that the user has to make.
async fn fetch_slot_and_publication(
    sql: &Sql,
    name: &str,
    publication: &str,
    is_dry_run: bool,
) -> Result<(SlotFacts, PublicationFacts), Fault> {
    let mut slot =
        slot::fetch(sql, name).await?.ok_or_else(|| missing_object(format!("slot {name}")))?;
    if !is_dry_run && let Some(pid) = slot.active_pid {
        let evidence = format!("process {pid} of the database streams from slot {name}");
        let fault = crate::still_running("the connector", evidence);
        let remedy =
            Remedy::run("check whether a task has already taken over", "tidewire task list");
        return Err(Fault { remedy: remedy.then(fault.remedy), ..fault });
    }

    if slot.plugin != "pgoutput" {
        // Shorten the name, so that it fits into PostgreSQL's 63 bytes together with the suffix.
        let copy = format!("{name:.54}_pgoutput");
        let create =
            format!("CREATE PUBLICATION {} FOR ALL TABLES;", quote::identifier(publication)?);
        let copy_slot = format!(
            "SELECT pg_copy_logical_replication_slot({}, {}, false, 'pgoutput');",
            quote::literal(name)?,
            quote::literal(&copy)?,
        );
        let remedy = Remedy::run("create the publication", create)
            .then("let the connector deliver a later change, and stop it")
            .then(Remedy::run("copy the slot", copy_slot))
            .then(format!("import again, and drop slot {name}"));
        let unusable = Fault::new(
            FaultKind::SourceState,
            format!("slot {name}"),
            format!("uses {}, and tasks need pgoutput", slot.plugin),
        );
        slot = slot::fetch(sql, &copy).await?.ok_or_else(|| unusable.remedy(remedy))?;
    }

    let facts = publication::fetch(sql, publication).await?;
    Ok((slot, facts.ok_or_else(|| missing_object(format!("publication {publication}")))?))
}

fn missing_object(object: String) -> Fault {
    let message = "does not exist, so there is no position to take over";
    Fault::new(FaultKind::SourceState, object, message).remedy(REMEDY)
}

/// Returns the topics of the published tables that the task selects. Outbox tables are left out,
/// because their rows choose the topics.
fn table_topics(
    task: &PostgresTask,
    publication: &PublicationFacts,
) -> Result<BTreeSet<String>, Fault> {
    let mut topics = BTreeSet::new();
    for table in &publication.tables {
        if let Some(rule) =
            ObjectRule::find(&task.objects, &table.name)?.filter(|rule| rule.outbox.is_none())
        {
            topics.insert(rule.topic_of(&task.source.database, &table.name)?);
        }
    }
    Ok(topics)
}

/// Reads the last records of each partition in `logs`. A partition whose tail is not complete is
/// read again from further back, with the next of [`TAIL_LENGTHS`].
fn read_tails(
    topics: &KafkaAdmin,
    logs: &[PartitionRange],
    task: &PostgresTask,
    start: &TakeoverStart,
) -> Result<Vec<PartitionTail>, Fault> {
    let mut decoder = AvroDecoder::new(&task.format)?;
    let mut tails = vec![PartitionTail::default(); logs.len()];
    for length in TAIL_LENGTHS {
        let mut ranges = Vec::new();
        for (log, tail) in logs.iter().zip(&mut tails) {
            // A complete tail gets an empty range, so that the indexes of `ranges` stay those of
            // `logs`.
            let from = log.offsets.end - if tail.is_complete { 0 } else { length };
            ranges.push(log.from(from));
            if !tail.is_complete {
                *tail = PartitionTail::new(from <= log.offsets.start);
            }
        }

        let mut readers = vec![EnvelopeReader::default(); logs.len()];
        topics.read(&ranges, READ_TIMEOUT, |index, record| {
            let value = record.value.map(|bytes| decoder.decode(bytes)).transpose()?;
            let value = value.map(|json| payload(&json));
            let provenance = readers[index].next(task.topic_prefix(), record.key, value.as_ref());
            let tail = &mut tails[index];

            // Skip tombstones. A tombstone has no value, so it shows neither a source position nor
            // the format in which the connector writes values.
            if provenance != RecordProvenance::OtherConnector
                && let Some(value) = value
            {
                tail.push(record.offset, provenance, start);
                tail.lacks_keys |= record.key.is_none();
                tail.last_shape = Some(ObservedRecordShape::of(record, &value));
            }
            Ok(true)
        })?;
    }
    Ok(tails)
}

fn warn_about_repeats(
    ends: &[(&PartitionRange, &PartitionTail)],
    task: &PostgresTask,
    report: &mut dyn TakeoverReport,
) {
    let unmatched = ends
        .iter()
        .filter(|(_, tail)| is_unmatchable(tail, task))
        .map(|(log, _)| log.topic.as_str());
    let outboxes =
        task.objects.iter().filter(|rule| rule.outbox.is_some()).map(|rule| rule.topic.as_str());
    let distinct: BTreeSet<_> = unmatched.chain(outboxes).collect();
    let topics: Vec<_> = distinct.into_iter().collect();
    if !topics.is_empty() {
        report.warn(format!(
            "the last records of {} cannot be matched with their changes; changes that Debezium delivered after \
             it last stored its offset repeat there",
            topics.join(", ")
        ));
    }
}

/// Whether the last records of a partition cannot be matched with their changes.
fn is_unmatchable(tail: &PartitionTail, task: &PostgresTask) -> bool {
    let options = &task.format.debezium;
    // Rows without a unique key are recognized by their values, which the task cannot read from its
    // own Avro.
    let [_, value_encoding] = options.encodings();
    let is_avro = value_encoding == Encoding::Avro;
    let needs_values = tail.lacks_keys || !options.key_columns.is_empty();
    tail.lacks_positions
        || !tail.is_complete
        || (is_avro && needs_values && tail.first_offset.is_some())
}

/// Writes Debezium's stored offset as an entry of `alreadyDelivered`. `count` has a meaning only
/// with `xid`.
fn stored_bound(Delivered { before, xid, lsn, count, .. }: &Delivered) -> Value {
    let [before, lsn] = [before, lsn].map(|lsn| lsn.map(|lsn| lsn.to_string()));
    json!({"before": before, "xid": xid, "lsn": lsn, "count": xid.map(|_| count)})
}
