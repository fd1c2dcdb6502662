//! Support code for the cluster tests, chaos rounds, the sweep and exploration: servers, clusters,
//! tasks and faults.
//!
//! Functions that chaos rounds use return errors. The others panic, which is how a test fails.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

pub mod cdc;
pub mod chaos;
pub mod cluster;
pub mod copy;
pub mod deployment;
pub mod explore;
pub mod faults;
pub mod machine;
pub mod recovery;
pub mod servers;
pub mod sweep;
pub mod task;

use std::env;

use serde_json::Value;
use tidewire_testbed::wait::{self, Condition};

/// What most tests need.
pub mod prelude {
    pub use std::time::{Duration, Instant};

    pub use anyhow::{Result, ensure};
    pub use serde_json::{Value, json};
    pub use tidewire_testbed::cluster::ClusterOptions;
    pub use tidewire_testbed::document::Document;
    pub use tidewire_testbed::oracle::Format;
    pub use tidewire_testbed::process::{self, Frozen, Signal};
    pub use tidewire_testbed::reader::{Reader, Record};
    pub use tidewire_testbed::writer::{ProducerRecord, Writer};

    pub use crate::cdc::{CdcTask, TABLE};
    pub use crate::cluster::{TestCluster, cluster};
    pub use crate::copy::CopyTask;
    pub use crate::machine::Machine;
    pub use crate::servers::{
        Broker, PostgresPair, acl_broker, dedicated_postgres, kafka, postgres,
    };
    pub use crate::task::{FaultTarget, Task};
    pub use crate::{assert_mentions, commands, faults, items, until};
}

/// Like [`wait::until`], but panics on a timeout.
#[track_caller]
pub fn until<C: Condition>(what: &str, poll: impl FnMut() -> C) -> C::Value {
    wait::until(what, poll).unwrap()
}

/// Asserts that `text` contains all of `fragments`.
#[track_caller]
pub fn assert_mentions(text: &str, fragments: &[&str]) {
    for fragment in fragments {
        assert!(text.contains(fragment), "{fragment:?} is not in {text}");
    }
}

/// Returns the commands in the remedy of an error or a precheck item, which are its indented lines.
#[must_use]
pub fn commands(finding: &Value) -> Vec<&str> {
    let lines = finding["remedy"].as_str().unwrap().lines();
    lines.filter_map(|line| line.strip_prefix("     ")).collect()
}

/// Iterates over a JSON array. Any other value has no items.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Returns the workload seed: `TIDEWIRE_SEED`, or 1 by default.
#[must_use]
pub fn seed() -> u64 {
    env::var("TIDEWIRE_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}
