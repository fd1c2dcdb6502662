//! Protobuf conversions for table reports and snapshot requests.

use tidewire_shared::{SnapshotProgress, SnapshotRequest, TableReport, TableState};

use super::{ConvertError, enumerated, optional, same_variants, text};
use crate::task::v1 as pb;

same_variants!(TableState, pb::TableState, [Waiting, Snapshotting, Streaming]);

impl From<TableReport> for pb::TableReport {
    fn from(table: TableReport) -> Self {
        Self {
            oid: table.oid,
            name: table.name,
            state: pb::TableState::from(table.state).into(),
            published: table.published,
            fault: table.fault.map(Into::into),
            incomplete: table.incomplete,
            snapshot: table.snapshot.map(Into::into),
        }
    }
}

impl TryFrom<pb::TableReport> for TableReport {
    type Error = ConvertError;

    fn try_from(table: pb::TableReport) -> Result<Self, Self::Error> {
        Ok(Self {
            oid: table.oid,
            name: text("name", table.name)?,
            state: enumerated::<pb::TableState, _>("state", table.state)?,
            published: table.published,
            fault: optional("fault", table.fault)?,
            incomplete: table.incomplete,
            snapshot: table.snapshot.map(Into::into),
        })
    }
}

impl From<SnapshotProgress> for pb::SnapshotProgress {
    fn from(SnapshotProgress { rows, estimated_rows, remaining_ms }: SnapshotProgress) -> Self {
        Self { rows, estimated_rows, remaining_ms }
    }
}

impl From<pb::SnapshotProgress> for SnapshotProgress {
    fn from(progress: pb::SnapshotProgress) -> Self {
        let pb::SnapshotProgress { rows, estimated_rows, remaining_ms } = progress;
        Self { rows, estimated_rows, remaining_ms }
    }
}

impl From<SnapshotRequest> for pb::SnapshotRequest {
    fn from(SnapshotRequest { id, tables, cancel }: SnapshotRequest) -> Self {
        Self { id, tables, cancel }
    }
}

impl From<pb::SnapshotRequest> for SnapshotRequest {
    fn from(pb::SnapshotRequest { id, tables, cancel }: pb::SnapshotRequest) -> Self {
        Self { id, tables, cancel }
    }
}
