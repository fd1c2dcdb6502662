//! Cluster versions, and the features that the newest one introduces.
//!
//! A cluster version numbers what members can read and do; release 0.7.0 is version 7, 0.8.0 is
//! version 8, and so on. Every member reports the newest that it supports. A feature is stored only
//! after the cluster has been raised to its version, and is sent only to nodes that support it.

use std::fmt;

use crate::{Fault, FaultKind, Remedy, TaskSpec};

/// The newest version that this build supports.
pub const NEWEST: u32 = 8;
/// The version of the previous release. A member that supports less is refused, and stored data of
/// a lower version is raised to this one.
pub const OLDEST: u32 = NEWEST - 1;
/// The release of this build.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The gRPC metadata key under which a member reports [`NEWEST`] when it registers or joins.
pub const METADATA_KEY: &str = "tidewire-supported-version";

/// Checks that this release works with `member`, which supports versions up to `supported`.
///
/// # Errors
/// If the member runs a release before the previous one.
pub fn check_member(member: impl Into<String>, supported: u32) -> Result<(), Fault> {
    if supported >= OLDEST {
        return Ok(());
    }
    let previous = format!("0.{OLDEST}.0");
    let message = format!("runs a release before {previous}, which cannot work with {RELEASE}");
    let rolling = format!(
        "upgrade it to {previous} or later; a running cluster must go through each release, and \
         finalize each upgrade"
    );
    let remedy = Remedy::from("read the upgrade steps in CHANGELOG.md, from its release on")
        .then(rolling)
        .or(format!("stop all coordinators and nodes, and start them with {RELEASE}"));
    Err(Fault::new(FaultKind::Configuration, member, message).remedy(remedy))
}

/// Something that members of the previous release reject or silently ignore.
///
/// Features are ordered by version, so the maximum of several features has the cluster version that
/// they need together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Feature {
    /// The cluster version that introduced it.
    pub version: u32,
    name: &'static str,
}

impl Feature {
    /// The command that binds a request ID to the content of its request.
    pub const REQUEST_DIGESTS: Self = Self::new(8, "refusing a reused request ID");
    /// The value `server` of `source.filterOn`.
    pub const FILTER_ON: Self = Self::new(8, "`source.filterOn`");
    /// Removing the verdict on a cut-over topic with the command that resumes the topic.
    pub const REOPENED_VERDICTS: Self = Self::new(8, "ending the verdict on a resumed topic");
    /// Sending requests and some edits to a shard's owner under its current epoch.
    pub const LIVE_UPDATES: Self = Self::new(8, "updating a task without a restart");
    /// The work order that reads a stopped task's tables from its position.
    pub const STORED_TABLES: Self = Self::new(8, "reading the tables of a stopped task");

    /// Declares a feature. It stops compiling once every supported member has it.
    const fn new(version: u32, name: &'static str) -> Self {
        assert!(version > OLDEST, "this feature has expired: delete it and its gates");
        Self { version, name }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl TaskSpec {
    /// Returns the newest feature that the spec uses.
    #[must_use]
    pub fn newest_feature(&self) -> Option<Feature> {
        let task = self.as_postgres()?;
        (!task.source.filter_on.is_default()).then_some(Feature::FILTER_ON)
    }
}
