//! Polls source end offsets while a copy shard is stalled. Its reader is then blocked or stopped,
//! so the reported lag would otherwise miss new records.

use std::sync::Arc;
use std::time::Duration;

use tidewire_kafka::Isolation;
use tidewire_kafka::topics::{OffsetSpec, Topics};
use tidewire_shared::report::{PartitionProgress, ShardReport};
use tidewire_shared::spec::KafkaTask;
use tidewire_shared::{Fault, TaskSpec};

use super::startup::source_settings;
use crate::runtime::meter::Meter;
use crate::runtime::target::blocking;

/// A shard that commits nothing during one interval counts as stalled.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// Timeout of one offset request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Refreshes the shard's source end offsets whenever it is stalled or leaves out partitions. Never returns.
pub(crate) async fn monitor(task: &TaskSpec, meter: &Meter) {
    let TaskSpec::KafkaToKafka(task) = task else { return std::future::pending().await };
    let (mut before, mut client) = (meter.report(), Client(None));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let now = meter.report();
        if !is_stalled(&before, &now) && !meter.has_unread_partitions() {
            client = Client(None);
        } else if let Err(fault) = refresh(task, &mut client, now.partitions.clone(), meter).await {
            tracing::debug!(%fault, "could not fetch the source end offsets");
        }
        before = now;
    }
}

/// Returns whether a shard with a backlog committed nothing between two reports.
fn is_stalled(before: &ShardReport, now: &ShardReport) -> bool {
    !now.caught_up && !now.partitions.is_empty() && before.position == now.position
}

/// A source client that is dropped on a separate thread. librdkafka joins threads that may be
/// blocked in DNS resolution, which would stall the supervision of all shards.
struct Client(Option<Arc<Topics>>);

impl Drop for Client {
    fn drop(&mut self) {
        if let Some(topics) = self.0.take() {
            std::thread::spawn(move || drop(topics));
        }
    }
}

async fn refresh(
    task: &KafkaTask,
    client: &mut Client,
    mut partitions: Vec<PartitionProgress>,
    meter: &Meter,
) -> Result<(), Fault> {
    let topics = match &client.0 {
        Some(topics) => Arc::clone(topics),
        None => Arc::clone(client.0.insert(Arc::new(Topics::new(&source_settings(task)?)?))),
    };
    let observed = blocking(move || {
        let requested: Vec<_> =
            partitions.iter().map(|it| (it.topic.as_str(), it.partition)).collect();
        let ends = topics.offsets(
            &requested,
            OffsetSpec::Latest(Isolation::Committed),
            REQUEST_TIMEOUT,
        )?;
        for (partition, end) in partitions.iter_mut().zip(ends) {
            // The partition may have been deleted; the next startup reports that.
            partition.source = end.ok().flatten().unwrap_or(partition.source);
        }
        Ok(partitions)
    });
    let observed = observed.await?;
    meter.update(|report| merge_end_offsets(&mut report.partitions, &observed));
    Ok(())
}

/// Raises each partition's end offset to the observed one if that is later.
pub(crate) fn merge_end_offsets(
    partitions: &mut [PartitionProgress],
    observed: &[PartitionProgress],
) {
    for (partition, observed) in partitions.iter_mut().zip(observed) {
        // A rebuilt pipeline may have different partitions.
        if (partition.partition, &partition.topic) == (observed.partition, &observed.topic) {
            partition.source = partition.source.max(observed.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(topic: &str, partition: u32, source: i64) -> PartitionProgress {
        PartitionProgress { topic: topic.to_owned(), partition, source, durable: 25 }
    }

    #[test]
    fn merge_only_advances_matching_partitions() {
        let mut known = [at("orders", 0, 25), at("orders", 1, 90), at("clicks", 0, 7)];
        merge_end_offsets(
            &mut known,
            &[at("orders", 0, 125), at("orders", 1, 80), at("orders", 2, 99)],
        );
        assert_eq!(known, [at("orders", 0, 125), at("orders", 1, 90), at("clicks", 0, 7)]);
    }
}
