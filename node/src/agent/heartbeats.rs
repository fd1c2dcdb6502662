//! Builds the heartbeats of one session.

use std::collections::BTreeMap;

use tidewire_proto::node::v1 as pb;
use tidewire_shared::{Epoch, ShardId, ShardReport};

use crate::clock::wall_now;
use crate::runtime::table_reports::ReportVersion;
use crate::shard::ReportBoard;

/// Remembers which table reports the leader has got in this session.
#[derive(Debug, Default)]
pub(super) struct HeartbeatBuilder {
    sent: BTreeMap<(ShardId, Epoch), ReportVersion>,
}

impl HeartbeatBuilder {
    /// Returns the next heartbeat. The leader must get each one, in order.
    pub(super) fn build(&mut self, sequence: u64, board: &ReportBoard) -> pb::Heartbeat {
        let previous = std::mem::take(&mut self.sent);
        let mut heartbeat = pb::Heartbeat {
            sequence,
            sent_at_ms: Some(wall_now().as_millis()),
            ..pb::Heartbeat::default()
        };
        for (index, (shard, status)) in (0..).zip(board.by_shard()) {
            let owner = (shard, status.epoch());
            let (report, tables) = status.report_with_tables(previous.get(&owner).copied());
            if let Some(indexes) = tables.indexes {
                heartbeat.table_changes.insert(index, pb::TableChanges { indexes });
            }
            self.sent.insert(owner, tables.version);
            heartbeat.shards.push(ShardReport { tables: tables.reports, ..report }.into());
        }
        heartbeat
    }
}
