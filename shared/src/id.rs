//! Validated names and IDs.
//!
//! Users choose *names* and may reuse them. The cluster generates *IDs* and never reuses them.
//! Persistent identifiers (transactional.id, slot name, position key) derive only from IDs, so a
//! task recreated under the same name inherits nothing. IDs are short enough to keep derived names
//! within PostgreSQL's 63-byte limit.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A name or ID has invalid syntax.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a {what}: {rule}")]
pub struct InvalidName {
    text: String,
    /// The kind of name that was expected.
    pub what: &'static str,
    /// How to write a valid one.
    pub rule: &'static str,
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $what:literal, $max:literal, $rule:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl $name {
            /// Returns the name as a string slice.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = InvalidName;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
                let fits = !text.is_empty()
                    && text.len() <= $max
                    && text.bytes().all(inner)
                    && !text.starts_with('-')
                    && !text.ends_with('-');
                if fits {
                    Ok(Self(text.to_owned()))
                } else {
                    Err(InvalidName { text: text.to_owned(), what: $what, rule: $rule })
                }
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidName;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

name!(
    /// A cluster ID, generated at bootstrap.
    ClusterId,
    "cluster id",
    12,
    "use 1 to 12 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// A task ID. A recreated task gets a new one.
    TaskId,
    "task id",
    12,
    "use 1 to 12 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of a task.
    TaskName,
    "task name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of a registered connection.
    ConnectionName,
    "connection name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of an alert channel.
    ChannelName,
    "channel name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of an API token or a join token.
    TokenName,
    "token name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of a stored secret.
    SecretName,
    "secret name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of an alert within a task.
    AlertName,
    "alert name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);
name!(
    /// The name of a node; one process at a time may use it.
    NodeName,
    "node name",
    64,
    "use 1 to 64 characters from a-z, 0-9 and -, not starting or ending with -"
);

/// Identifies a shard, the unit of work that is assigned to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId {
    /// Task ID.
    pub task: TaskId,
    /// The shard's number within the task, from 0.
    pub index: u32,
}

impl ShardId {
    /// Returns the shard's Kafka `transactional.id`. All owners use the same one, so each fences
    /// its predecessor.
    #[must_use]
    pub fn transactional_id(&self, cluster: &ClusterId) -> String {
        format!("tidewire-{cluster}-{}-{}", self.task, self.index)
    }

    /// The key of this shard's records in the positions topic.
    #[must_use]
    pub fn position_key(&self, cluster: &ClusterId) -> String {
        format!("{cluster}/{}/{}", self.task, self.index)
    }

    /// Returns the name of the publication for insert-only tables. The main publication is named
    /// after the slot.
    #[must_use]
    pub fn inserts_publication_name(&self) -> String {
        format!("{}_inserts", self.slot_name())
    }

    /// Returns the name of the shard's managed slot and publication.
    ///
    /// It has at most 63 bytes of `[a-z0-9_]`, as PostgreSQL requires for slots.
    #[must_use]
    pub fn slot_name(&self) -> String {
        let task = self.task.as_str().replace('-', "_");
        match self.index {
            0 => format!("tidewire_{task}"),
            index => format!("tidewire_{task}_{index}"),
        }
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.task, self.index)
    }
}

/// A shard's place among the current shards of its task. It determines which partitions the shard
/// copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardRank {
    /// The shard's number, counted from 0.
    pub number: u32,
    /// How many shards the task has.
    pub count: u32,
}

impl ShardRank {
    /// The rank of a shard that does all the work of its task.
    pub const ONLY: Self = Self { number: 0, count: 1 };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_validated() {
        assert!("orders-2".parse::<TaskName>().is_ok());
        for bad in ["", "Orders", "-a", "a-", "a b", "ä"] {
            assert!(bad.parse::<TaskName>().is_err(), "{bad}");
        }
        assert!("a".repeat(64).parse::<TaskName>().is_ok());
        assert!("a".repeat(65).parse::<TaskName>().is_err());
    }

    #[test]
    fn persistent_names_derive_from_ids() {
        let shard = ShardId { task: "k3v9".parse().expect("id"), index: 0 };
        let cluster = "c1".parse().expect("id");
        assert_eq!(shard.transactional_id(&cluster), "tidewire-c1-k3v9-0");
        assert_eq!(shard.slot_name(), "tidewire_k3v9");
    }
}
