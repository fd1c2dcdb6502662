//! Reads the positions of other shards: those of a shard's predecessors before its first claim, and
//! those of running shards for a work order.

use std::thread::ScopedJoinHandle;

use tidewire_copy::LastPosition;
use tidewire_delivery::startup::{PositionEntry, PriorProgress, missing_record};
use tidewire_kafka::{
    KafkaSettings, PositionsTopic, TransactionalClient as _, TransactionalProducer, positions,
};
use tidewire_proto::convert::ConvertError;
use tidewire_proto::node::v1 as pb;
use tidewire_shared::documents::spec::{Delivery, KafkaTask};
use tidewire_shared::{ClusterId, Fault, FaultKind, KafkaPosition, ShardId};

use crate::runtime::assignment::RetiredShard;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::invalid;
use crate::target::positions::entry;
use crate::target::startup::{REQUEST_TIMEOUT, TargetSide, decode_position, step_out_of_order};

/// How many shards are read concurrently. Each needs two clients and several threads.
const MAX_CONCURRENCY: usize = 4;

/// Returns the final position record of each retired shard, in order. With at_least_once there is
/// no fencing: the coordinators ensure that the shards have no owner, and store their positions.
pub(super) async fn final_positions(
    target: &TargetSide,
    shards: &[RetiredShard],
    delivery: Delivery,
    cluster: &ClusterId,
) -> Result<Vec<LastPosition>, Fault> {
    match delivery {
        Delivery::ExactlyOnce => fence_and_read(target, shards, cluster).await,
        Delivery::AtLeastOnce => decode_positions(shards, cluster),
    }
}

/// Decodes the position records that the coordinators have stored for at_least_once shards.
fn decode_positions(
    shards: &[RetiredShard],
    cluster: &ClusterId,
) -> Result<Vec<LastPosition>, Fault> {
    shards
        .iter()
        .map(|retired| decode_position(&retired.record, &retired.shard.position_key(cluster)))
        .collect()
}

async fn fence_and_read(
    target: &TargetSide,
    shards: &[RetiredShard],
    cluster: &ClusterId,
) -> Result<Vec<LastPosition>, Fault> {
    let positions = target.positions.clone().ok_or_else(step_out_of_order)?;
    let settings = target.settings.clone();
    let cluster = cluster.clone();
    let shards = shards.to_vec();
    blocking(move || {
        read_all(&shards, |shard| {
            fence(&settings, shard, &cluster)?;
            read_latest(&positions, shard, &cluster)
        })
    })
    .await
}

/// Returns the latest positions of these shards, in order. Does not fence the shards, so they may
/// be running. Blocks.
pub(super) fn latest_positions(
    task: &KafkaTask,
    first: &ShardId,
    shards: Vec<pb::ShardAtRest>,
    cluster: &ClusterId,
) -> Result<Vec<PositionEntry<KafkaPosition>>, Fault> {
    let shards = shards
        .into_iter()
        .map(|shard| retired_shard(first, shard))
        .collect::<Result<Vec<_>, ConvertError>>()
        .map_err(invalid)?;
    let settings = KafkaSettings::new(&task.target, task.limits.record_bytes)?;
    let entries = match task.delivery {
        Delivery::ExactlyOnce => match PositionsTopic::existing(&settings, REQUEST_TIMEOUT)? {
            Some(positions) => {
                read_all(&shards, |retired| read_latest(&positions, retired, cluster))?
            }
            None => Vec::new(),
        },
        Delivery::AtLeastOnce => decode_positions(&shards, cluster)?,
    };
    Ok(entries.into_iter().flatten().collect())
}

fn retired_shard(first: &ShardId, shard: pb::ShardAtRest) -> Result<RetiredShard, ConvertError> {
    Ok(RetiredShard {
        shard: ShardId { index: shard.shard, ..first.clone() },
        ordinal: shard.ordinal,
        hint: shard.hint.map(TryInto::try_into).transpose()?,
        record: shard.record,
    })
}

/// Runs `read` for each shard with bounded concurrency.
fn read_all(
    shards: &[RetiredShard],
    read: impl Fn(&RetiredShard) -> Result<LastPosition, Fault> + Sync,
) -> Result<Vec<LastPosition>, Fault> {
    let read = &read;
    let mut found = Vec::with_capacity(shards.len());
    for chunk in shards.chunks(MAX_CONCURRENCY) {
        found.extend(std::thread::scope(|scope| {
            let threads: Vec<_> =
                chunk.iter().map(|retired| scope.spawn(move || read(retired))).collect();
            threads.into_iter().map(join).collect::<Vec<_>>()
        }));
    }
    found.into_iter().collect()
}

/// Fences the last owner of a retired shard so that it cannot commit again.
fn fence(
    settings: &KafkaSettings,
    retired: &RetiredShard,
    cluster: &ClusterId,
) -> Result<(), Fault> {
    let id = retired.shard.transactional_id(cluster);
    TransactionalProducer::create(settings, &id)?.init(REQUEST_TIMEOUT)
}

/// Reads a shard's latest position record.
fn read_latest(
    positions: &PositionsTopic,
    retired: &RetiredShard,
    cluster: &ClusterId,
) -> Result<LastPosition, Fault> {
    let key = retired.shard.position_key(cluster);
    let partition = positions.partition_of(retired.ordinal);
    let hint = retired.hint;
    let read = positions.read(&key, partition, hint.as_ref(), positions::READ_TIMEOUT)?;
    let latest = read.record.map(|record| entry(record, &key)).transpose()?;
    let remembered = hint.map_or(PriorProgress::Nothing, PriorProgress::Position);
    missing_record(&retired.shard, remembered, latest.as_ref()).map_or(Ok(latest), Err)
}

fn join<T>(thread: ScopedJoinHandle<'_, Result<T, Fault>>) -> Result<T, Fault> {
    thread.join().map_err(|_| Fault::new(FaultKind::Internal, "kafka call", "panicked"))?
}
