//! What users declare in task, connection and channel documents.

pub mod alert;
pub mod channel;
pub mod connection;
pub mod filter;
pub mod host_port;
pub mod key_path;
pub mod schema;
pub mod secret;
mod secret_fields;
pub mod service_topics;
pub mod spec;
pub mod spelling;
pub mod topic_name;
pub mod unit;
