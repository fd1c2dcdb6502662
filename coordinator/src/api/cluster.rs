//! Calls about the cluster as a whole: its status, members and backups.

pub(crate) mod membership;
pub(crate) mod recovery;
pub(super) mod status;
