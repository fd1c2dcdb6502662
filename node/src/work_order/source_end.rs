//! Reads the current end of a task's source, which `task wait --for caught-up` waits for.
//!
//! PostgreSQL can acknowledge a commit shortly before it is readable, with `synchronous_commit = off`,
//! so the readable end gets a bounded time to reach the written end. For Kafka the end is the high
//! watermark, because committed records can lie behind an open transaction.

use std::time::{Duration, Instant};

use tidewire_kafka::Isolation;
use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_node_core::copy::Layout;
use tidewire_postgres::{Sql, Writable, server, slot};
use tidewire_proto::node::v1::ReadSourceEnd;
use tidewire_proto::position::v1::{PartitionEnd, SourceEnd};
use tidewire_shared::spec::{KafkaTask, PostgresTask, SnapshotMode};
use tidewire_shared::{ClusterId, Fault, FaultKind, Lsn, ShardId, TaskSpec};

use crate::cdc::objects::SourceObjects;
use crate::cdc::work_order::{SourceNames, source};
use crate::copy::startup::source_settings;
use crate::runtime::target::blocking;
use crate::runtime::work_order::{first_shard, parse};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long brokers get to write the markers of a committed transaction.
const MARKER_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

/// Asks the server on which the slot is active. A former primary may accept writes too, and its
/// positions are not comparable with those of the task.
async fn postgres_end(
    cluster: &ClusterId,
    task: &PostgresTask,
    shard: &ShardId,
) -> Result<SourceEnd, Fault> {
    let name = SourceNames::new(task, shard).slot;
    let mut ends = Vec::new();
    for Writable { mut sql, .. } in source(cluster, task, shard)?.writable().await? {
        if slot::fetch(&sql, &name).await?.is_some_and(|slot| slot.active_pid.is_some()) {
            let lsn = flushed_end(&sql).await?.0;
            let tables = match task.snapshot.mode {
                SnapshotMode::Never => Vec::new(),
                _ => SourceObjects::new(task, shard).matching_oids(&mut sql).await?,
            };
            ends.push(SourceEnd { lsn, tables, ..SourceEnd::default() });
        }
    }
    ends.into_iter().max_by_key(|end| end.lsn).ok_or_else(|| {
        Fault::new(FaultKind::SourceBusy, format!("slot {name}"), "is not active on any primary")
            .remedy("try again when the task is Synchronizing")
    })
}

/// Returns an LSN that follows every commit so far, and that the stream can reach.
pub(crate) async fn flushed_end(sql: &Sql) -> Result<Lsn, Fault> {
    let (inserted, flush_timeout) = server::insert_position(sql).await?;
    let deadline = Instant::now() + flush_timeout;
    loop {
        let expired = Instant::now() >= deadline;
        let flushed = server::facts(sql).await?.flush_lsn;
        if flushed >= inserted || expired {
            return Ok(flushed.min(inserted));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn partition_ends(task: &KafkaTask) -> Result<Vec<PartitionEnd>, Fault> {
    let topics = Topics::new(&source_settings(task)?)?;
    // A layout of one shard has every partition of the task.
    let layout = Layout::new(&task.topics, &topics.list_basic(REQUEST_TIMEOUT)?, (0, 1))?;
    let partitions: Vec<_> =
        layout.partitions().map(|it| (it.copied.source.name.as_str(), it.partition)).collect();
    let high = offsets(&topics, &partitions, OffsetSpec::Latest(Isolation::Uncommitted))?;
    let ends = partitions.iter().zip(high).map(|(&(topic, partition), offset)| PartitionEnd {
        topic: topic.to_owned(),
        partition,
        offset,
    });
    Ok(ends.collect())
}

/// Returns the last stable offsets after waiting for pending transaction markers, and whether a
/// transaction that is still open holds any of them back.
pub(crate) fn stable_ends(
    topics: &Topics,
    partitions: &[(&str, u32)],
) -> Result<(Vec<i64>, bool), Fault> {
    let written = offsets(topics, partitions, OffsetSpec::Latest(Isolation::Uncommitted))?;
    let deadline = Instant::now() + MARKER_TIMEOUT;
    loop {
        let expired = Instant::now() >= deadline;
        let stable = offsets(topics, partitions, OffsetSpec::Latest(Isolation::Committed))?;
        let held_back = stable.iter().zip(&written).any(|(stable, written)| stable < written);
        if expired || !held_back {
            return Ok((stable, held_back));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Returns one offset per partition, or the first error.
pub(crate) fn offsets(
    topics: &Topics,
    partitions: &[(&str, u32)],
    at: OffsetSpec,
) -> Result<Vec<i64>, Fault> {
    let offsets = topics.offsets(partitions, at, REQUEST_TIMEOUT)?;
    offsets.into_iter().map(|offset| offset.map(Option::unwrap_or_default)).collect()
}
