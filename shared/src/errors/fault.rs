//! User-facing errors, classified as permanent or retryable at the point where they occur.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Acknowledgement, NodeName, Remedy, TaskName};

/// An error that a user may have to act on: what happened, to which object, and what to do.
///
/// The texts never hold row values or secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{object}: {message}")]
pub struct Fault {
    /// The error category, which determines the retry policy.
    pub kind: FaultKind,
    /// The affected object, such as `slot tidewire_k3v9`, `topic orders` or `127.0.0.1:5432`.
    pub object: String,
    /// What happened, as a fragment without a full stop.
    pub message: String,
    /// The steps that fix the problem. They omit `tidewire task resume`, which the API adds once
    /// the task has failed.
    pub remedy: Remedy,
    /// What resuming the task accepts, if anything. It travels in shard reports, but is not part of
    /// the stored layout: the leader moves it into its own field of a command.
    #[serde(skip)]
    pub acknowledgement: Option<Box<Acknowledgement>>,
    /// Whether the target does not accept a timestamp. It travels in shard reports, but is not
    /// stored.
    #[serde(skip)]
    pub is_invalid_timestamp: bool,
}

impl Fault {
    /// Creates an error without a remedy; add one with [`Fault::remedy`].
    pub fn new(kind: FaultKind, object: impl Into<String>, message: impl fmt::Display) -> Self {
        let object = object.into();
        let message = message.to_string();
        Self {
            kind,
            object,
            message,
            remedy: Remedy::default(),
            acknowledgement: None,
            is_invalid_timestamp: false,
        }
    }

    /// Creates the error for a node whose clock disagrees with the limits on timestamps of `topic`,
    /// which is described like the object of an error.
    #[must_use]
    pub fn wrong_clock(topic: &str) -> Self {
        let message =
            format!("differs from the brokers' clocks by more than the limits of {topic}");
        let fault = Self::new(FaultKind::NodeState, "clock", message).remedy(
            Remedy::run("find the wrong clock, and synchronize it", "tidewire nodes list").or(
                "if all clocks are right, raise the topic's message.timestamp.before.max.ms and \
                 message.timestamp.after.max.ms",
            ),
        );
        Self { is_invalid_timestamp: true, ..fault }
    }

    /// Whether this is the error of [`Self::wrong_clock`].
    #[must_use]
    pub fn is_wrong_clock(&self) -> bool {
        self.kind == FaultKind::NodeState && self.is_invalid_timestamp
    }

    /// Returns the error for a text that has already named `subject`, without repeating that name.
    #[must_use]
    pub fn text_after(&self, subject: &str) -> String {
        if self.object == subject { self.message.clone() } else { self.to_string() }
    }

    /// Sets the remedy.
    #[must_use]
    pub fn remedy(mut self, remedy: impl Into<Remedy>) -> Self {
        self.remedy = remedy.into();
        self
    }

    /// Sets what a user accepts by resuming the task after this error.
    #[must_use]
    pub fn acknowledged_by(mut self, acknowledgement: Acknowledgement) -> Self {
        self.acknowledgement = Some(Box::new(acknowledgement));
        self
    }

    /// Adds the node's name to a `NodeState` error, so that users know which machine to fix.
    #[must_use]
    pub fn on_node(mut self, node: &NodeName) -> Self {
        if self.kind == FaultKind::NodeState {
            self.object = format!("{} of node {node}", self.object);
        }
        self
    }

    /// Substitutes the task's name into the commands in the remedy.
    #[must_use]
    pub fn of_task(mut self, task: &TaskName) -> Self {
        self.remedy = self.remedy.of_task(task);
        self
    }

    /// Returns the retry policy for this error.
    #[must_use]
    pub fn retry_class(&self) -> RetryClass {
        if self.is_wrong_clock() { RetryClass::Connection } else { self.kind.retry_class() }
    }
}

/// Whether and for how long a failed operation is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryClass {
    /// Retried for `retry.connection`.
    Connection,
    /// Retried for `retry.other`.
    Other,
    /// Retried for a few seconds, because a file may be missing briefly while it is replaced.
    Brief,
    /// Not retried: the task fails immediately.
    Permanent,
}

/// Error categories. Each maps to one [`RetryClass`].
///
/// The doc comments of the variants are the source of docs/reference/errors.md. Their names are
/// part of the gRPC API and of JSON output.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    strum::EnumString,
    strum::IntoStaticStr,
    strum::VariantArray,
)]
#[cfg_attr(test, derive(strum::EnumMessage))]
pub enum FaultKind {
    /// The source cannot be reached, or the connection broke.
    /// Fix: Restore the server or the network.
    SourceUnreachable,
    /// The source has no free slot or connection, or is starting, stopping or read-only.
    /// Fix: Wait, or raise the named limit.
    SourceBusy,
    /// The source account is missing a privilege or ACL.
    /// Fix: Grant it.
    SourceDenied,
    /// A slot, publication or table was dropped, changed or taken by another client.
    /// Fix: Restore it, or recover or rewind as the error says.
    SourceState,
    /// A restore, lossy failover or advanced slot has made the stored position invalid.
    /// Fix: Check the server, then recover the task.
    SourceHistory,
    /// Data from the source cannot be decoded.
    /// Fix: Report it with the server version.
    Decode,
    /// A record is too large, or has a value that the format cannot represent.
    /// Fix: Raise the limits, or use a dead-letter topic.
    Encode,
    /// The target cannot be reached, or the connection broke.
    /// Fix: Restore the brokers or the network.
    TargetUnreachable,
    /// The target has too few in-sync replicas or is throttling, or a transaction must be redone.
    /// Fix: Restore the brokers.
    TargetBusy,
    /// The target account is missing an ACL.
    /// Fix: Grant it.
    TargetDenied,
    /// A target topic is missing, was recreated, or has a different partition count.
    /// Fix: Create it, or [accept the change](../guides/kafka.md#topic-changes).
    TargetState,
    /// The positions topic contradicts the coordinators, or a target partition has lost copies.
    /// Fix: Rewind the partition as the error says. Otherwise investigate, and do not resume.
    TargetHistory,
    /// Another owner of the shard has a higher epoch.
    /// Fix: None is needed.
    Fenced,
    /// The coordinators are unavailable.
    /// Fix: Restore a majority.
    Coordination,
    /// The task document cannot be carried out.
    /// Fix: Correct it.
    Configuration,
    /// A bug in Tidewire.
    /// Fix: Report it with the log.
    Internal,
    /// The source rejected the password or certificate, or `pg_hba.conf` denies access.
    /// Fix: Correct the credentials.
    SourceLogin,
    /// The target rejected the password, mechanism or certificate.
    /// Fix: Correct the credentials.
    TargetLogin,
    /// An environment variable or file is missing on the node, its clock is wrong, or no node can
    /// run the shard.
    /// Fix: Provide it on every node, or restart or resume a node. A
    /// [wrong clock](../guides/failover.md#wrong-clocks) is retried for longer.
    NodeState,
}

impl FaultKind {
    /// Returns the retry policy for this kind. Logins are retried because a precheck precedes every
    /// start, so the likely cause is a password rotation that has not reached the node yet.
    #[must_use]
    pub fn retry_class(self) -> RetryClass {
        match self {
            Self::SourceUnreachable
            | Self::TargetUnreachable
            | Self::SourceLogin
            | Self::TargetLogin
            | Self::Coordination => RetryClass::Connection,
            Self::SourceBusy | Self::TargetBusy | Self::Fenced | Self::Internal => {
                RetryClass::Other
            }
            Self::SourceDenied
            | Self::SourceState
            | Self::SourceHistory
            | Self::Decode
            | Self::Encode
            | Self::TargetDenied
            | Self::TargetState
            | Self::TargetHistory
            | Self::Configuration => RetryClass::Permanent,
            Self::NodeState => RetryClass::Brief,
        }
    }
}

#[cfg(test)]
mod tests {
    use strum::{EnumMessage, VariantArray};

    use super::*;

    const REFERENCE_HEAD: &str = r#"<!-- Generated from shared/src/errors/fault.rs. Do not edit. -->
# Errors

The CLI writes an error to stderr as the object, the cause and the fix. The fix has numbered steps if there are several, and
each command is on a line of its own. Words in capitals, such as `FILE`, are yours to replace. With `-o json` it writes one line,
`{"error":{"code","message","remedy","object"}}`, after a `{"warning"}` line for each warning. Command-line syntax errors are
always plain text. See also the [exit codes](cli.md#exit-codes).

## Error kinds

A task [retries](../concepts/task-lifecycle.md#retries) for the period shown, then fails. Fix the cause and run
`tidewire task resume NAME`. [Troubleshooting](../troubleshooting.md) has the details.

| Kind | Retried for | Cause | Fix |
|---|---|---|---|
"#;

    #[test]
    fn error_reference_is_current() {
        let row = |kind: FaultKind| {
            let doc = kind.get_documentation().expect("a doc comment").trim().replace('\n', " ");
            let (cause, fix) = doc.split_once(" Fix: ").expect("a line that starts with `Fix:`");
            let period = match kind.retry_class() {
                RetryClass::Connection => "`retry.connection`",
                RetryClass::Other => "`retry.other`",
                RetryClass::Brief => "Briefly, then on other nodes",
                RetryClass::Permanent => "Not retried",
            };
            format!("| `{kind:?}` | {period} | {cause} | {fix} |\n")
        };
        let mut rows: Vec<_> = FaultKind::VARIANTS.iter().copied().map(row).collect();
        rows.sort();
        expect_test::expect_file!["../../../docs/reference/errors.md"]
            .assert_eq(&format!("{REFERENCE_HEAD}{}", rows.concat()));
    }

    #[test]
    fn node_state_error_names_the_node() {
        let node: NodeName = "node-2".parse().expect("a name");
        let on_node = |kind| Fault::new(kind, "file pw", "is absent").on_node(&node).object;
        assert_eq!(on_node(FaultKind::NodeState), "file pw of node node-2");
        assert_eq!(on_node(FaultKind::SourceState), "file pw");
    }

    #[test]
    fn text_after_a_subject_does_not_repeat_it() {
        let fault = Fault::new(FaultKind::SourceBusy, "slot a", "is in use");
        assert_eq!(fault.text_after("slot a"), "is in use");
        assert_eq!(fault.text_after("publication p"), "slot a: is in use");
    }
}
