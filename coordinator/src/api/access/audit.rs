//! Admin API handler for reading the audit log.

use tidewire_coordinator_core::AuditEntry;
use tidewire_proto::admin::v1 as pb;
use tonic::Status;

use crate::leader::LeaderHandle;

pub(crate) async fn log(
    leader: LeaderHandle,
    request: pb::AuditLogRequest,
) -> Result<pb::AuditLogResponse, Status> {
    let state = leader.handle().state();
    let filter = state.audit().filter(|entry| matches_filter(&request.object, &entry.object));
    Ok(pb::AuditLogResponse { entries: filter.map(view).collect() })
}

/// Returns whether `object` matches `filter`, which is empty, a kind, or a kind and a name.
fn matches_filter(filter: &str, object: &str) -> bool {
    let rest = object.strip_prefix(filter);
    filter.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn view(entry: &AuditEntry) -> pb::AuditEntry {
    pb::AuditEntry {
        at_ms: entry.at_ms,
        by: entry.by.clone(),
        object: entry.object.clone(),
        action: entry.action.clone(),
        refused: entry.refused.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_matches_kind_or_full_name() {
        for (filter, expected) in [
            ("", true),
            ("task", true),
            ("task orders", true),
            ("task order", false),
            ("tas", false),
            ("orders", false),
        ] {
            assert_eq!(matches_filter(filter, "task orders"), expected, "{filter}");
        }
    }
}
