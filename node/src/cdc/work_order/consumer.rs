//! Serves `task consumer`: describes tables as a snapshot would, and passes them to the templates.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidewire_cdc::consumer::{ConsumingSystem, TableTopic};
use tidewire_cdc::decode::{ChangeDecoder, DecoderOptions};
use tidewire_cdc::snapshot::ChunkLimits;
use tidewire_cdc::stream::batch::ChangeBatch;
use tidewire_cdc::tables::changelog;
use tidewire_cdc::tables::objects::{TopicNames, may_write_to};
use tidewire_cdc::tables::table_rules::TaskTables;
use tidewire_kafka::KafkaSettings;
use tidewire_postgres::catalog;
use tidewire_postgres::snapshot::{ScanOrder, TableReader};
use tidewire_proto::consumer::v1 as pb;
use tidewire_proto::node::v1::DefineConsumer;
use tidewire_shared::documents::spec::{PostgresTask, SnapshotMode};
use tidewire_shared::{ClusterId, Fault, FaultKind, Lsn, TableOid, TablePositions};

use super::{parse_postgres, source};
use crate::cdc::monitor::cleanup_policies;
use crate::cdc::publication::SourceObjects;
use crate::runtime::work_order::first_shard;

pub(crate) async fn define(
    cluster: &ClusterId,
    order: DefineConsumer,
) -> Result<pb::GetConsumerDefinitionsResponse, Fault> {
    let consumer = parse_consumer(order.consumer())?;
    let task = &parse_postgres(order.spec)?;
    consumer.check(task)?;

    let shard = first_shard(&order.task_id)?;
    let source = source(cluster, task, &shard)?;
    let mut objects = SourceObjects::new(task, &shard);
    objects.topic_names = TopicNames::reported(&order.table_topics);
    objects.resolve(&mut source.connect().await?).await?;
    let tables = objects.tables();
    let published = objects.publications.published();
    let mut reader = TableReader::open(&source, &objects.publications.names()).await?;
    let mut decoder = decoder(&mut reader, tables).await?;

    let wanted = order.tables.iter().filter_map(|oid| tables.rule(published.get(&TableOid(*oid))?));
    let topics = wanted.filter_map(|rule| tables.topic_of(rule)).map(str::to_owned);
    let mut policies = BTreeMap::new();
    if consumer == ConsumingSystem::Flink && changelog::is_enabled(task) {
        let settings = KafkaSettings::new(&task.target, task.limits.record_bytes)?;
        policies = cleanup_policies(settings, topics.collect()).await?.policies;
    }

    let mut definitions = Vec::new();
    for oid in order.tables.into_iter().map(TableOid) {
        let changed = || {
            let message = "was dropped, renamed or removed from the publication";
            Fault::new(FaultKind::SourceState, format!("table with OID {oid}"), message)
                .remedy("repeat the command")
        };
        let rule = published.get(&oid).and_then(|name| tables.rule(name)).ok_or_else(changed)?;
        reader.configure(ScanOrder::Key, Some(rule));
        reader.start(oid, None);
        let one_row = ChunkLimits { rows: 1, ..ChunkLimits::default() };
        let chunk = reader.next(one_row).await?.ok_or_else(changed)?;
        decoder.decode_chunk(&chunk, &mut ChangeBatch::new())?;

        let topic = tables.topic_of(rule).unwrap_or_default();
        let table = TableTopic {
            task,
            relation: decoder.chunk_relation().ok_or_else(changed)?,
            topic,
            has_truncates: rule.operations.truncate,
            is_shared: is_shared(topic, task, tables, &order.other_topics),
            is_changelog: changelog::applies(task, rule, &chunk.shape.facts)
                && task.snapshot.mode == SnapshotMode::Initial
                && policies.get(topic).is_some_and(|policy| !policy.value.contains("compact"))
                && !order.invalid_changelogs.contains(&oid.0),
        };
        let (text, fault) = match consumer.definition(&table) {
            Ok(text) => (text, None),
            Err(fault) => (String::new(), Some(fault.into())),
        };
        let table = rule.table.to_string();
        definitions.push(pb::ConsumerDefinition { table, topic: topic.to_owned(), text, fault });
    }
    Ok(pb::GetConsumerDefinitionsResponse { definitions })
}

fn parse_consumer(consumer: pb::Consumer) -> Result<ConsumingSystem, Fault> {
    match consumer {
        pb::Consumer::Flink => Ok(ConsumingSystem::Flink),
        pb::Consumer::Spark => Ok(ConsumingSystem::Spark),
        pb::Consumer::Clickhouse => Ok(ConsumingSystem::ClickHouse),
        pb::Consumer::Connect => Ok(ConsumingSystem::Connect),
        pb::Consumer::Unspecified => {
            Err(Fault::new(FaultKind::Internal, "consumer", "is not supported by this node")
                .remedy("run the same release on all coordinators and nodes"))
        }
    }
}

async fn decoder(reader: &mut TableReader, tables: &TaskTables) -> Result<ChangeDecoder, Fault> {
    let money_scale = Some(catalog::money_scale(reader.sql_mut()).await?);
    Ok(ChangeDecoder::new(DecoderOptions {
        charset: reader.charset().cloned(),
        table_positions: Arc::new(TablePositions { money_scale, ..TablePositions::default() }),
        ..DecoderOptions::new(tables.clone(), Lsn::ZERO)
    }))
}

/// Whether a topic can have other records than the changes of one table.
fn is_shared(topic: &str, task: &PostgresTask, tables: &TaskTables, others: &[String]) -> bool {
    tables.iter().filter(|(_, rule)| tables.topic_of(rule).unwrap_or_default() == topic).count() > 1
        || task.auxiliary_topics().any(|other| other == topic)
        || may_write_to(others, topic)
}
