//! Protobuf conversions for precheck reports.

use tidewire_shared::status::precheck::{
    CheckItem, CheckResult, ClusterIds, PrecheckReport, SuggestedSetting, Waiver, WaiverKind,
};

use super::mapping::{map_enum, map_message, non_empty};
use super::{ConvertError, each};
use crate::task::v1 as pb;

/// Maximum length of a Kafka cluster ID in bytes. IDs that Kafka generates have 22.
const ID_MAX: usize = 255;

map_message!(CheckItem => pb::CheckItem {
    name where non_empty, result, found, message, remedy, overridable, waiver, setting,
});
map_message!(SuggestedSetting => pb::Setting { key, value });
map_enum!(required CheckResult => pb::CheckResult, [Pass, Warn, Fail]);
map_message!(Waiver => pb::Waiver { kind, by, at_ms });
map_enum!(required WaiverKind => pb::WaiverKind, [Ignored, Overridden]);

impl From<PrecheckReport> for pb::PrecheckReport {
    fn from(report: PrecheckReport) -> Self {
        let items = report.items.into_iter().map(Into::into).collect();
        // The cluster IDs are not part of the domain type. The node adds them to the message.
        Self { at_ms: report.at_ms, items, clusters: None }
    }
}

impl TryFrom<pb::PrecheckReport> for PrecheckReport {
    type Error = ConvertError;

    fn try_from(report: pb::PrecheckReport) -> Result<Self, Self::Error> {
        Ok(Self { at_ms: report.at_ms, items: each("items", report.items)? })
    }
}

impl From<ClusterIds> for pb::ClusterIds {
    fn from(ids: ClusterIds) -> Self {
        Self { source: ids.source, target: ids.target }
    }
}

impl From<pb::ClusterIds> for ClusterIds {
    fn from(ids: pb::ClusterIds) -> Self {
        // The IDs come from untrusted brokers, so discard oversized ones.
        Self {
            source: ids.source.filter(|id| id.len() <= ID_MAX),
            target: ids.target.filter(|id| id.len() <= ID_MAX),
        }
    }
}
