//! Continues after Debezium's last record, on its slot and its publication.

mod position;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidewire_import::TaskDocument;
use tidewire_kafka::Settings;
use tidewire_node_core::cdc::facts::{PublicationFacts, SlotFacts};
use tidewire_postgres::{Source, Sql, publication, quote, slot};
use tidewire_registry::AvroDecoder;
use tidewire_shared::spec::{Delivered, ObjectRule, PostgresTask, SnapshotMode};
use tidewire_shared::{Fault, FaultKind, Lsn, Remedy};

use crate::Report;
use crate::cluster::{Cluster, Log};
use crate::worker::{StoppedConnector, payload};
use position::{Offset, Tail};

/// How many offsets are read at the end of a partition: first a few, then more where they share an LSN.
const TAIL_LENGTHS: [i64; 2] = [50, 5_000];

pub(crate) async fn take_over(
    task: &PostgresTask,
    connector: &StoppedConnector,
    (slot, publication): (&str, &str),
    document: &mut TaskDocument,
    report: &mut dyn Report,
) -> Result<(), Fault> {
    let sql = Source::new(&task.source, "tidewire import")?.connect().await?;
    let (slot, publication) = replication(&sql, slot, publication).await?;
    let prefix = task.format.debezium.topic_prefix.as_deref().unwrap_or_else(|| task.name.as_str());
    let stored = connector.offsets.iter().find(|(key, _)| key["server"] == prefix);
    let offset = Offset::of(stored.map_or(&Value::Null, |(_, offset)| offset));
    let start = offset.delivered.before.max(slot.confirmed_flush);

    let cluster =
        Cluster::new(Settings::for_inspection(&task.target.brokers, &task.target.security)?)?;
    let tables = table_topics(task, &publication)?;
    let options = &task.format.debezium;
    let others = [
        options.transactions.as_ref().map(|it| &it.topic),
        options.messages.as_ref().map(|it| &it.topic),
    ];
    let logs = cluster
        .logs(|topic| tables.contains(topic) || others.iter().flatten().any(|it| *it == topic))?;
    report.progress(&format!("reading the ends of {} partitions", logs.len()));
    let mut tails = tails(&cluster, &logs, task, prefix)?;
    cluster.check_quiet(&logs)?;
    let wal_end = Some(tidewire_postgres::server::flushed_end(&sql).await?);
    let is_foreign = |bound: &Delivered| bound.before.max(bound.lsn) > wal_end;
    if is_foreign(&offset.delivered) {
        return Err(Fault::new(
            FaultKind::SourceState,
            "the stored offset",
            "is beyond the end of the WAL, so it belongs to another database",
        )
        .remedy("check the configuration, or import it without --take-over to start anew"));
    }
    // These records are from before a restore or a move. Their bound would drop new changes.
    tails.iter_mut().for_each(|tail| tail.bound = tail.bound.take().filter(|it| !is_foreign(it)));
    let ends: Vec<_> = logs.iter().zip(&tails).collect();

    let mut bounds = vec![offset.delivered.clone()];
    bounds.extend(partition_bounds(&ends, offset.delivered.before, task, report));
    let bounds: Vec<_> =
        bounds.iter().filter(|it| **it != Delivered::default()).map(written).collect();
    document.set("alreadyDelivered", Some(bounds).filter(|it| !it.is_empty()));
    document.set("start", start.map(|lsn| json!({"lsn": lsn.to_string()})));
    document.set("source.slot", json!({"mode": "existing", "name": slot.name}));
    document.set("source.publication", json!({"mode": "existing", "name": publication.name}));
    document.set("partitionedTables", publication.via_root.then_some("root"));

    // Each partition has a prefix of its records, so one that ends in a change has its whole snapshot.
    let mut table_ends = ends.iter().filter(|(log, _)| tables.contains(&log.topic)).peekable();
    let has_streamed =
        table_ends.peek().is_some() && table_ends.all(|(_, tail)| tail.is_after(slot.restart_lsn));
    if offset.has_incremental_snapshot {
        document.set("snapshot.mode", "initial");
        report.warn("Debezium has not finished an incremental snapshot, so the task takes a snapshot of all tables, and their rows repeat".to_owned());
    } else if offset.has_finished_snapshot || has_streamed {
        document.set("snapshot.mode", "never");
    } else if task.snapshot.mode != SnapshotMode::Never {
        report.warn("nothing proves that Debezium finished its snapshot, so the task takes it again, and its rows repeat".to_owned());
    }
    Ok(())
}

/// Returns the slot and the publication with which the task continues.
async fn replication(
    sql: &Sql,
    name: &str,
    publication: &str,
) -> Result<(SlotFacts, PublicationFacts), Fault> {
    let missing = |object: String| {
        Fault::new(
            FaultKind::SourceState,
            object,
            "does not exist, so there is no position to take over",
        )
        .remedy("check the configuration, or import it without --take-over to start anew")
    };
    let mut slot = slot::fetch(sql, name).await?.ok_or_else(|| missing(format!("slot {name}")))?;
    if let Some(pid) = slot.active_pid {
        return Err(crate::still_running(
            "the connector",
            format!("process {pid} of the database streams from slot {name}"),
        ));
    }
    if slot.plugin != "pgoutput" {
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
    Ok((slot, facts.ok_or_else(|| missing(format!("publication {publication}")))?))
}

fn table_topics(
    task: &PostgresTask,
    publication: &PublicationFacts,
) -> Result<BTreeSet<String>, Fault> {
    let mut topics = BTreeSet::new();
    for table in &publication.tables {
        if let Some(rule) = ObjectRule::find(&task.objects, &table.name)? {
            topics.insert(rule.topic_of(&task.source.database, &table.name)?);
        }
    }
    Ok(topics)
}

fn tails(
    cluster: &Cluster,
    logs: &[Log],
    task: &PostgresTask,
    prefix: &str,
) -> Result<Vec<Tail>, Fault> {
    let mut decoder = AvroDecoder::new(&task.format)?;
    let mut tails = vec![Tail::default(); logs.len()];
    for length in TAIL_LENGTHS {
        let mut ranges = Vec::new();
        for (log, tail) in logs.iter().zip(&mut tails) {
            ranges.push(log.from(if tail.is_complete {
                log.offsets.end
            } else {
                log.offsets.end - length
            }));
            if !tail.is_complete {
                *tail = Tail::default();
            }
        }
        let mut result = Ok(());
        cluster.read(&ranges, |index, record| {
            match (
                record.value.map(|bytes| decoder.decode(bytes)).transpose(),
                tails.get_mut(index),
            ) {
                (Ok(value), Some(tail)) => {
                    tail.push(prefix, record.key, value.map(|it| payload(&it)).as_ref())
                }
                (failed, _) => result = failed.map(drop),
            }
            result.is_ok()
        })?;
        result?;
    }
    Ok(tails)
}

/// Returns the bounds of the partitions that have records after `stored`, and reports those that may.
fn partition_bounds(
    ends: &[(&Log, &Tail)],
    stored: Option<Lsn>,
    task: &PostgresTask,
    report: &mut dyn Report,
) -> Vec<Delivered> {
    let divided: BTreeSet<_> =
        ends.iter().filter(|(log, _)| log.partition > 0).map(|(log, _)| &log.topic).collect();
    // Debezium spreads records without a key at random, so a partition's end says nothing about a change.
    let is_unknown = |(log, tail): &&(&Log, &Tail)| {
        tail.lacks_positions || (tail.lacks_keys && divided.contains(&log.topic))
    };
    let mut unknown: BTreeSet<_> =
        ends.iter().filter(is_unknown).map(|(log, _)| log.topic.as_str()).collect();
    unknown.extend(
        task.objects.iter().filter(|rule| rule.outbox.is_some()).map(|rule| rule.topic.as_str()),
    );
    if !unknown.is_empty() {
        report.warn(format!(
            "the stored offset cannot be checked against {}, whose records have no position or no key; \
             changes that Debezium delivered after it last stored its offset repeat there",
            Vec::from_iter(unknown.iter().copied()).join(", ")
        ));
    }
    if let Some(topic) = task
        .format
        .debezium
        .transactions
        .as_ref()
        .map(|it| &it.topic)
        .filter(|it| divided.contains(it))
    {
        report.warn(format!("topic {topic} has several partitions, so BEGIN records since the stored offset may repeat"));
    }
    let known = ends.iter().filter(|(log, _)| !unknown.contains(log.topic.as_str()));
    let bound = |(log, tail): &(&Log, &Tail)| {
        Some(Delivered {
            topic: Some(log.topic.clone()),
            partition: Some(log.partition),
            ..tail.bound.clone()?
        })
    };
    known.filter_map(bound).filter(|bound| bound.before >= stored).collect()
}

fn written(Delivered { topic, partition, before, xid, lsn, count }: &Delivered) -> Value {
    let [before, lsn] = [before, lsn].map(|lsn| lsn.map(|it| it.to_string()));
    json!({"topic": topic, "partition": partition, "before": before, "xid": xid, "lsn": lsn, "count": xid.map(|_| count)})
}
