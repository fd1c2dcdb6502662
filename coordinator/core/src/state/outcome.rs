//! The results of applying a command: an outcome or a rejection.

use std::fmt;

use serde::{Deserialize, Serialize};
use tidewire_shared::{
    ChannelName, ConnectionName, Epoch, NodeName, Remedy, SecretName, ShardId, TaskId,
};

use super::task::action::TaskAction;

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// The command was applied.
    Done,
    /// The command had no effect.
    Unchanged,
    /// A task was created.
    Created(TaskId),
    /// An identical task already exists.
    Exists(TaskId),
    /// The shard's epoch after the command.
    Epoch(Epoch),
    /// The result of a checkpoint batch.
    Checkpointed {
        /// Number of checkpoints stored.
        accepted: u32,
        /// Number of checkpoints that were not newer than the stored one or came from a former
        /// owner.
        stale: u32,
    },
    /// A new revision was accepted or is waiting for its precheck.
    Modified {
        /// The task.
        task: TaskId,
        /// The revision number.
        revision: u64,
    },
}

/// Why a command was rejected. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{object}: {message}")]
pub struct CommandRejection {
    /// The kind of rejection.
    pub code: RejectionCode,
    /// The affected object, such as `task orders` or `node node-1`.
    pub object: String,
    /// The reason, as a sentence fragment.
    pub message: String,
    /// The actions that are allowed instead, if a user action was rejected.
    pub legal: Vec<TaskAction>,
    /// A specific remedy that replaces the one derived from `code` and `legal`.
    pub advice: Remedy,
}

impl CommandRejection {
    /// Creates a rejection with the default remedy for its code.
    pub fn new(code: RejectionCode, object: impl fmt::Display, message: impl fmt::Display) -> Self {
        Self {
            code,
            object: object.to_string(),
            message: message.to_string(),
            legal: Vec::new(),
            advice: Remedy::default(),
        }
    }

    /// Replaces the default remedy.
    ///
    /// The rejection of an applied command is stored in the replicated state, so its remedy must
    /// keep the released wording. Otherwise members of two releases would diverge.
    #[must_use]
    pub fn with_remedy(mut self, advice: impl Into<Remedy>) -> Self {
        self.advice = advice.into();
        self
    }

    /// Rejects a request whose ID belongs to another request.
    #[must_use]
    pub fn request_id_reused() -> Self {
        Self::new(RejectionCode::Invalid, "request_id", "already used for a different request")
            .with_remedy("use a unique request_id for each request")
    }

    pub(crate) fn no_task(task: &TaskId) -> Self {
        Self::new(RejectionCode::NotFound, format_args!("task {task}"), "no such task")
    }

    pub(crate) fn no_connection(name: &ConnectionName) -> Self {
        let object = format_args!("connection {name}").to_string();
        Self::new(RejectionCode::NoConnection, object, "no such connection")
    }

    pub(crate) fn no_shard(shard: &ShardId) -> Self {
        Self::new(RejectionCode::NotFound, format_args!("shard {shard}"), "no such shard")
    }

    pub(crate) fn no_node(node: &NodeName) -> Self {
        Self::new(RejectionCode::NotFound, format_args!("node {node}"), "no such node")
    }

    pub(crate) fn full_node(node: &NodeName) -> Self {
        Self::new(
            RejectionCode::Refused,
            format_args!("node {node}"),
            "the node is at its shard capacity",
        )
        .with_remedy("choose another node")
    }

    pub(crate) fn no_secret(name: &SecretName) -> Self {
        let object = format_args!("secret {name}").to_string();
        Self::new(RejectionCode::NotFound, object, "no such secret").with_remedy(format!(
            "set it with `tidewire secret set {name}`, or see `tidewire secret list`"
        ))
    }

    pub(crate) fn no_channel(name: &ChannelName) -> Self {
        let object = format_args!("channel {name}").to_string();
        Self::new(RejectionCode::NotFound, object, "no such channel")
            .with_remedy("register it with `tidewire alert apply`, or see `tidewire alert list`")
    }

    /// Returns the suggested fix, which may be empty.
    #[must_use]
    pub fn remedy(&self) -> Remedy {
        match self.code {
            _ if !self.advice.is_empty() => self.advice.clone(),
            RejectionCode::Refused if !self.legal.is_empty() => {
                let actions: Vec<&str> = self.legal.iter().map(|legal| legal.as_str()).collect();
                format!("allowed actions: {}", actions.join(", ")).into()
            }
            RejectionCode::NotBootstrapped => "bootstrap the cluster first".into(),
            RejectionCode::AlreadyExists => {
                "choose another name, or delete the old one first".into()
            }
            RejectionCode::NoConnection => {
                Remedy::run("register it", "tidewire connection apply -f FILE")
                    .or(Remedy::run("check the name", "tidewire connection list"))
            }
            RejectionCode::InUse => {
                "switch these tasks to another connection, or delete them first".into()
            }
            RejectionCode::NotFound => {
                Remedy::run("check the name of the task", "tidewire task list")
                    .or(Remedy::run("check the name of the node", "tidewire nodes list"))
            }
            RejectionCode::Refused | RejectionCode::Invalid | RejectionCode::Stale => {
                Remedy::default()
            }
        }
    }
}

/// The kind of a rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionCode {
    /// The object does not exist.
    NotFound,
    /// Another object has the same name or ID.
    AlreadyExists,
    /// The command is not allowed in the current state.
    Refused,
    /// The command is invalid.
    Invalid,
    /// The state has changed since the proposer read it.
    Stale,
    /// The cluster has not been bootstrapped.
    NotBootstrapped,
    /// The named connection is not registered.
    NoConnection,
    /// The object is still in use.
    InUse,
}

impl RejectionCode {
    /// Returns the stable error code used in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotFound | Self::NoConnection => "not_found",
            Self::AlreadyExists => "already_exists",
            Self::Refused | Self::InUse => "refused",
            Self::Invalid => "invalid",
            Self::Stale => "stale",
            Self::NotBootstrapped => "not_bootstrapped",
        }
    }
}

/// The result of applying a command.
pub(crate) type ApplyResult = Result<CommandOutcome, CommandRejection>;
