//! Tidewire's generated protobuf messages and gRPC services, with conversions to and from
//! `tidewire_shared`. Conversion errors report the path of the invalid field.
//!
//! The messages are documented in this crate's `.proto` files.

pub mod cluster_id;
pub mod convert;
mod status;
pub mod transport;

/// Declares the module `NAME::v1` for each protobuf package `tidewire.NAME.v1`.
macro_rules! packages {
    ($(#[$doc:meta] $name:ident,)+) => {$(
        #[$doc]
        pub mod $name {
            /// Version 1.
            #[allow(missing_docs, unreachable_pub, clippy::pedantic, clippy::restriction, clippy::all)]
            pub mod v1 {
                include!(concat!(env!("OUT_DIR"), "/tidewire.", stringify!($name), ".v1.rs"));
            }
        }
    )+};
}

packages! {
    /// The public admin API.
    admin,
    /// Alert channels and notification history.
    alert,
    /// The identity and permissions of a client.
    caller,
    /// The comparison of a rehearsal with the tool that it is to replace.
    compare,
    /// Registered connections, with their test and discovery results.
    connection,
    /// Definitions with which other systems read a task's topics.
    consumer,
    /// The topics and the consumer groups of a copy task.
    copy,
    /// Moving the clients of a copy task to its target.
    cutover,
    /// Failover drills and their reports.
    drill,
    /// Changes to the set of coordinators.
    membership,
    /// Join tokens and certificates for new members.
    enroll,
    /// The protocol between nodes and coordinators.
    node,
    /// Calls between coordinators that complement Raft.
    peer,
    /// Records of the positions topic.
    position,
    /// The protocol between coordinators.
    raft,
    /// Backups and rotation of the seal key.
    recovery,
    /// Records read back from a task's target topics.
    tail,
    /// Task specs, errors, prechecks and reports, shared by several services.
    task,
    /// API tokens and join tokens.
    token,
    /// Comparisons of a task's target with its source.
    verify,
}

/// Descriptors of all services, for reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/tidewire.bin"));
