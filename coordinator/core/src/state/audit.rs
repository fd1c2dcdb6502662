//! The audit log.

use serde::{Deserialize, Serialize};

use super::request::RequestId;

/// Maximum number of audit log entries.
pub const MAX_AUDIT_ENTRIES: usize = 1_000;

/// An audit log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Time of the command, in Unix milliseconds.
    pub at_ms: i64,
    /// The ID of the client request. `None` for the cluster's own actions.
    pub request_id: Option<RequestId>,
    /// `token:NAME`, or a self-reported name. Empty for the cluster's own actions.
    pub by: String,
    /// The affected object, such as `task orders` or `node node-1`.
    pub object: String,
    /// The action.
    pub action: String,
    /// The rejection message, or `None` if the command succeeded.
    pub refused: Option<String>,
}
