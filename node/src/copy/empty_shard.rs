//! Runs a copy shard that has no partitions. It has no thread and no connection of its own, and
//! restarts once a new topic or partition belongs to it.

use std::time::Duration;

use actix::prelude::Arbiter;
use tidewire_copy::CopyLayout;
use tidewire_delivery::obstacles::ObstacleSide;
use tidewire_kafka::KafkaSettings;
use tidewire_shared::{Fault, FaultKind};

use super::listing::TopicListing;
use crate::clock::wall_now;
use crate::runtime::exit::{PartResult, PipelineExit, RestartReason};
use crate::runtime::kill::KillSwitch;
use crate::runtime::pipeline::Pipeline;
use crate::runtime::repeating::RepeatingPart;
use crate::runtime::telemetry::ShardTelemetry;

/// How often the shard looks for a newer listing. Most of these polls send no request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A shard that has committed its claim, and has nothing to copy.
pub(crate) struct EmptyShard {
    pub(super) layout: CopyLayout,
    pub(super) source: KafkaSettings,
    pub(super) listing: TopicListing,
    pub(super) telemetry: ShardTelemetry,
}

impl RepeatingPart for EmptyShard {
    async fn step(&mut self) -> PartResult {
        self.wait_for_partitions().await?;
        Ok(Some(PipelineExit::Restart(RestartReason::FirstPartition)))
    }

    async fn close(self) {
        self.telemetry.status.update(|report| {
            report.caught_up = false;
            report.empty_shards.clear();
        });
    }
}

impl EmptyShard {
    pub(super) fn start(self) -> Pipeline {
        let pipeline = Pipeline::new(KillSwitch::new());
        pipeline.spawn_repeating("source_topics", &Arbiter::current(), self);
        pipeline
    }

    /// Polls the source's topic listing until a partition belongs to the shard. An outage of the
    /// source is only reported, so that the shard stays without connections. Any other error
    /// restarts the shard, which then reads its credentials again.
    async fn wait_for_partitions(&self) -> Result<(), Fault> {
        self.set_outage(None);
        self.telemetry.set_obstacle(ObstacleSide::Target, None);

        let mut version = self.listing.version();
        let mut layout = self.layout.clone();
        while layout.is_shard_empty() {
            self.report_caught_up(&layout);
            tokio::time::sleep(POLL_INTERVAL).await;
            match self.listing.newer_than(&mut version, &self.source) {
                Some(Err(fault))
                    if matches!(
                        fault.kind,
                        FaultKind::SourceUnreachable | FaultKind::SourceBusy
                    ) =>
                {
                    self.set_outage(Some(fault));
                }
                Some(topics) => {
                    self.set_outage(None);
                    layout = layout.refreshed(&topics?)?;
                }
                None => {}
            }
        }
        Ok(())
    }

    fn set_outage(&self, fault: Option<Fault>) {
        self.telemetry.status.set_source_responsive(fault.is_none());
        self.telemetry.set_obstacle(ObstacleSide::Source, fault);
    }

    fn report_caught_up(&self, layout: &CopyLayout) {
        self.telemetry.status.complete_until(wall_now());
        self.telemetry.status.update(|report| {
            report.caught_up = true;
            report.empty_shards = layout.empty_shards();
        });
    }
}
