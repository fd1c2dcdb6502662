//! The shipped deployment files and guides, and clusters that span hosts.

mod compose;
mod getting_started;
mod helm;
mod network_partitions;
mod prometheus;
