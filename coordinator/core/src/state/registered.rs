//! Named resources with a revision: connections, alert channels and secrets.

use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidewire_shared::Connection;

/// A named, versioned resource in the replicated state, such as a connection or an alert channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "T: Serialize + DeserializeOwned")]
pub struct RegisteredResource<T = Connection> {
    #[serde(with = "crate::state::spec_text")]
    pub(crate) document: Arc<T>,
    pub(crate) revision: u64,
    pub(crate) created_at_ms: i64,
    pub(crate) updated_at_ms: i64,
}

impl<T: PartialEq> RegisteredResource<T> {
    /// Returns the entry that results from applying `requested` to `current`, or `None` if nothing
    /// changes.
    pub(crate) fn updated(current: Option<&Self>, requested: T, at_ms: i64) -> Option<Self> {
        if current.is_some_and(|current| *current.document == requested) {
            return None;
        }
        Some(Self {
            revision: current.map_or(1, |current| current.revision.saturating_add(1)),
            created_at_ms: current.map_or(at_ms, |current| current.created_at_ms),
            updated_at_ms: at_ms,
            document: Arc::new(requested),
        })
    }
}

impl<T> RegisteredResource<T> {
    /// Returns the resource's definition.
    #[must_use]
    pub fn document(&self) -> &Arc<T> {
        &self.document
    }

    /// Returns the revision number, which starts at 1.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the creation time, in Unix milliseconds.
    #[must_use]
    pub fn created_at_ms(&self) -> i64 {
        self.created_at_ms
    }

    /// Returns the time of the last update, in Unix milliseconds.
    #[must_use]
    pub fn updated_at_ms(&self) -> i64 {
        self.updated_at_ms
    }
}
