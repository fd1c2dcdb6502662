//! Reads the current end of a task's source, which `task wait --for caught-up` waits for.
//!
//! For PostgreSQL the end is the flushed WAL. For Kafka it is the high watermark, because committed
//! records can lie behind an open transaction.

use std::time::Duration;

use tidewire_copy::CopyLayout;
use tidewire_kafka::IsolationLevel;
use tidewire_kafka::topics::{KafkaAdmin, OffsetSpec};
use tidewire_postgres::server;
use tidewire_proto::node::v1::ReadSourceEnd;
use tidewire_proto::position::v1::{PartitionEnd, SourceEnd};
use tidewire_shared::documents::spec::{KafkaTask, PostgresTask, SnapshotMode};
use tidewire_shared::{ClusterId, Fault, ShardId, ShardRank, TaskSpec};

use crate::cdc::selection::TableSelection;
use crate::cdc::startup::primary::Primary;
use crate::cdc::work_order::{SourceNames, source};
use crate::copy::clients::source_settings;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::{first_shard, parse};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn read(cluster: &ClusterId, order: ReadSourceEnd) -> Result<SourceEnd, Fault> {
    match parse(order.spec)? {
        TaskSpec::PostgresToKafka(task) => {
            postgres_end(cluster, &task, &first_shard(&order.task_id)?).await
        }
        TaskSpec::KafkaToKafka(task) => {
            let partitions = blocking(move || partition_ends(&task)).await?;
            Ok(SourceEnd { partitions, ..SourceEnd::default() })
        }
    }
}

async fn postgres_end(
    cluster: &ClusterId,
    task: &PostgresTask,
    shard: &ShardId,
) -> Result<SourceEnd, Fault> {
    let slot = SourceNames::new(task, shard).slot;
    let Primary { mut sql, .. } = Primary::of_stream(&source(cluster, task, shard)?, &slot).await?;
    let lsn = server::flushed_end(&sql).await?.0;
    let selection = TableSelection::new(task, Some(shard));
    selection.check_chunks(&sql).await?;
    let tables = match task.snapshot.mode {
        SnapshotMode::Never => Vec::new(),
        _ => selection.matching_oids(&mut sql).await?,
    };
    let tables = tables.into_iter().map(|oid| oid.0).collect();
    Ok(SourceEnd { lsn, tables, ..SourceEnd::default() })
}

fn partition_ends(task: &KafkaTask) -> Result<Vec<PartitionEnd>, Fault> {
    let topics = KafkaAdmin::new(&source_settings(task)?)?;
    let listed = topics.list_basic(REQUEST_TIMEOUT)?.with_all_of(&task.topics)?;
    // A layout of one shard has every partition of the task.
    let layout = CopyLayout::new(&task.topics, &listed, ShardRank::ONLY)?;
    let partitions: Vec<_> = layout
        .partitions()
        .map(|partition| (partition.copied.source.name.as_str(), partition.partition))
        .collect();
    let high = topics.all_offsets(&partitions, OffsetSpec::Latest(IsolationLevel::Uncommitted))?;
    let ends = partitions.iter().zip(high).map(|(&(topic, partition), offset)| PartitionEnd {
        topic: topic.to_owned(),
        partition,
        offset,
    });
    Ok(ends.collect())
}
