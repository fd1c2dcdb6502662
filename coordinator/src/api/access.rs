//! Calls about tokens, certificates and the audit log.

pub(super) mod audit;
pub(crate) mod caller;
pub(super) mod certificate;
pub(crate) mod enroll;
pub(crate) mod token;
