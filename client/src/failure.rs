//! The errors that users see, with their text and JSON forms and their exit codes.

use std::fmt::Display;

use serde::Serialize;
use serde_json::json;
use tidewire_proto::convert::{ConvertError, detail_of};
use tidewire_proto::transport::effective_code;
use tidewire_shared::{Fault, Remedy};
use tonic::{Code, Status};

/// Exit codes. The doc comments appear in docs/reference/cli.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumIter, strum::EnumMessage)]
pub enum ExitStatus {
    /// Failure, including an awaited task that is `Failed` and an undelivered test alert.
    Failed = 1,
    /// Invalid usage or document. Do not retry unchanged.
    Usage = 2,
    /// No such task, node, connection, channel, secret, token or profile.
    NotFound = 3,
    /// Not allowed in this state, the name is taken, or the endpoints belong to different clusters.
    Refused = 4,
    /// A precheck or connection test failed.
    PrecheckFailed = 5,
    /// No coordinator answered, the outcome is unknown, or a wait timed out. Retrying is safe, but
    /// after `task rewind` check `positions show` first.
    Unreachable = 6,
    /// Permission denied: the token is missing, invalid or expired, its role does not permit the
    /// command, or the TLS handshake failed.
    NotAllowed = 7,
    /// A server that runs with `--distinct-removal-code` was removed from its cluster or revoked.
    Removed = 8,
}

/// The error codes that a client acts on. [`CommandError::code`] can also hold others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub enum AdminErrorCode {
    /// The request is invalid.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// The name is taken.
    AlreadyExists,
    /// The current state does not allow the request.
    Refused,
    /// A precheck has failed.
    PrecheckFailed,
    /// The coordinator cannot serve the request now, and the request had no effect.
    Unavailable,
    /// A system that the request depends on did not answer.
    Unreachable,
    /// The request may or may not have taken effect.
    UnknownOutcome,
    /// The coordinator has reached its connection limit.
    TooManyConnections,
    /// The token is missing or invalid.
    Unauthenticated,
    /// The caller has sent too many invalid tokens.
    TooManyFailedLogins,
}

/// The error that ends a command or a request to the console.
#[derive(Clone, Debug, Serialize)]
pub struct CommandError {
    /// The class of the error, and the exit code of a command.
    #[serde(skip)]
    pub exit: ExitStatus,
    /// Stable error code for scripts.
    pub code: String,
    /// The affected object, such as `task orders`.
    pub object: String,
    /// The cause, as a sentence fragment.
    pub message: String,
    /// How to fix the problem.
    pub remedy: Remedy,
    /// Further lines and problems.
    #[serde(skip)]
    pub details: Box<ErrorDetails>,
}

/// The parts of a [`CommandError`] that most errors leave empty.
#[derive(Clone, Debug, Default)]
pub struct ErrorDetails {
    /// The separate causes of the failure. If there are any, the text form shows them instead of
    /// the failure's own message and remedy.
    pub causes: Vec<ErrorCause>,
    /// All problems found in the input. The failure itself repeats the first.
    problems: Vec<CommandError>,
}

/// One of several reasons for a [`CommandError`].
#[derive(Clone, Debug)]
pub struct ErrorCause {
    /// What is wrong.
    pub message: String,
    /// How to fix it.
    pub remedy: Remedy,
}

impl CommandError {
    /// Creates an error without a remedy.
    pub fn new(
        exit: ExitStatus,
        code: &str,
        object: impl Into<String>,
        message: impl Display,
    ) -> Self {
        Self {
            exit,
            code: code.to_owned(),
            object: object.into(),
            message: message.to_string(),
            remedy: Remedy::default(),
            details: Box::default(),
        }
    }

    /// Creates an error for an operation that did not succeed.
    pub fn failed(object: impl Into<String>, message: impl Display) -> Self {
        Self::new(ExitStatus::Failed, "failed", object, message)
    }

    /// Creates an error for invalid input.
    pub fn invalid(object: impl Into<String>, message: impl Display) -> Self {
        Self::new(ExitStatus::Usage, "invalid", object, message)
    }

    /// Creates an error for a missing object.
    pub fn not_found(object: impl Into<String>, message: impl Display) -> Self {
        Self::new(ExitStatus::NotFound, "not_found", object, message)
    }

    /// Creates an error for a request that the current state does not allow.
    pub fn refused(object: impl Into<String>, message: impl Display) -> Self {
        Self::new(ExitStatus::Refused, "refused", object, message)
    }

    /// Creates an error for missing or insufficient credentials.
    pub fn not_allowed(object: impl Into<String>, message: impl Display) -> Self {
        Self::new(ExitStatus::NotAllowed, "not_allowed", object, message)
    }

    /// Combines `failures` into one error, or returns `None` if there are none.
    pub fn all(failures: impl IntoIterator<Item = Self>) -> Option<Self> {
        let problems: Vec<_> = failures.into_iter().flat_map(Self::into_problems).collect();
        let mut first = problems.first()?.clone();
        first.details.problems = problems;
        Some(first)
    }

    /// Returns the errors that this one combines, or else this one alone.
    fn into_problems(self) -> Vec<Self> {
        if self.details.problems.is_empty() { vec![self] } else { self.details.problems }
    }

    /// Whether the error has the given code.
    #[must_use]
    pub fn has_code(&self, code: AdminErrorCode) -> bool {
        self.code.parse::<AdminErrorCode>() == Ok(code)
    }

    /// Sets the remedy.
    #[must_use]
    pub fn remedy(mut self, remedy: impl Into<Remedy>) -> Self {
        self.remedy = remedy.into();
        self
    }

    /// Converts a coordinator's gRPC error about `object`.
    pub fn from_status(status: &Status, object: &str) -> Self {
        if let Some(Fault { object, message, remedy, .. }) = tidewire_tls::handshake_fault(status) {
            return Self::new(ExitStatus::NotAllowed, "tls_failed", object, message).remedy(remedy);
        }
        let (exit, code, remedy) = by_grpc_code(effective_code(status));
        let Some(detail) = detail_of(status) else {
            return Self::new(exit, code, object, status.message()).remedy(remedy);
        };
        let exit = match detail.code.parse::<AdminErrorCode>() {
            Ok(AdminErrorCode::Invalid) => ExitStatus::Usage,
            Ok(AdminErrorCode::NotFound) => ExitStatus::NotFound,
            Ok(AdminErrorCode::AlreadyExists | AdminErrorCode::Refused) => ExitStatus::Refused,
            Ok(AdminErrorCode::PrecheckFailed) => ExitStatus::PrecheckFailed,
            Ok(
                AdminErrorCode::Unavailable
                | AdminErrorCode::Unreachable
                | AdminErrorCode::UnknownOutcome
                | AdminErrorCode::TooManyConnections,
            ) => ExitStatus::Unreachable,
            _ => exit,
        };
        let object = if detail.object.is_empty() { object } else { &detail.object };
        Self::new(exit, &detail.code, object, detail.message)
            .remedy(Remedy::from_text(detail.remedy))
    }

    /// Returns the JSON form.
    pub fn json(&self) -> serde_json::Value {
        let mut error = json!(self);
        if !self.details.problems.is_empty() {
            error["problems"] = json!(self.details.problems);
        }
        json!({"error": error})
    }

    /// Returns the text form: for each problem, what failed, why, and the fix.
    pub fn lines(&self) -> String {
        let ErrorDetails { causes, problems } = &*self.details;
        if !problems.is_empty() {
            return problems.iter().map(Self::lines).collect::<Vec<_>>().join("\n");
        }
        let remedy =
            if self.remedy.is_empty() { "try again later".into() } else { self.remedy.clone() };
        let own = [ErrorCause { message: self.message.clone(), remedy }];
        let mut text = format!("error: {} ({})", self.object, self.code.replace('_', " "));
        for cause in if causes.is_empty() { own.as_slice() } else { causes } {
            let why = cause.message.replace('\n', "\n       ");
            text.push_str(&format!("\n  why: {why}\n{}", cause.remedy.after_label("  do:  ")));
        }
        text
    }
}

const RETRY_REMEDY: &str = "check the current state with `get` or `list`, then retry";
const START_COORDINATOR_REMEDY: &str = "start a coordinator, or point --endpoint at a running one";

/// Returns the exit code, error code and remedy for a status without an error detail.
fn by_grpc_code(code: Code) -> (ExitStatus, &'static str, &'static str) {
    match code {
        Code::InvalidArgument | Code::OutOfRange => {
            (ExitStatus::Usage, "invalid", "correct the request")
        }
        Code::NotFound => {
            (ExitStatus::NotFound, "not_found", "check the name with the `list` subcommand")
        }
        Code::AlreadyExists => (ExitStatus::Refused, "already_exists", "choose another name"),
        Code::FailedPrecondition | Code::Aborted => (ExitStatus::Refused, "refused", RETRY_REMEDY),
        Code::Unavailable => (ExitStatus::Unreachable, "unavailable", START_COORDINATOR_REMEDY),
        Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => {
            (ExitStatus::Unreachable, "unknown_outcome", RETRY_REMEDY)
        }
        Code::PermissionDenied | Code::Unauthenticated => {
            (ExitStatus::NotAllowed, "not_allowed", "ask an administrator for access")
        }
        Code::Unimplemented => {
            (ExitStatus::Failed, "unimplemented", "run the same version of tidewire on both sides")
        }
        _ => (ExitStatus::Failed, "failed", "see the coordinator's log"),
    }
}

impl From<Fault> for CommandError {
    fn from(fault: Fault) -> Self {
        use tidewire_shared::FaultKind as Kind;
        let (exit, code) = match fault.kind {
            Kind::SourceUnreachable | Kind::TargetUnreachable | Kind::Coordination => {
                (ExitStatus::Unreachable, "unreachable")
            }
            Kind::SourceDenied | Kind::TargetDenied | Kind::SourceLogin | Kind::TargetLogin => {
                (ExitStatus::NotAllowed, "not_allowed")
            }
            Kind::Configuration | Kind::NodeState => (ExitStatus::Usage, "invalid"),
            _ => (ExitStatus::Failed, "failed"),
        };
        Self::new(exit, code, fault.object, fault.message).remedy(fault.remedy)
    }
}

impl From<ConvertError> for CommandError {
    fn from(error: ConvertError) -> Self {
        Self::failed(format!("coordinator response: {}", error.path), error.problem)
            .remedy("run the same version of tidewire on both sides")
    }
}

#[cfg(test)]
mod tests {
    use tidewire_proto::admin::v1::ErrorDetail;
    use tidewire_proto::convert::status;

    use super::*;

    #[test]
    fn error_codes_map_to_exit_codes() {
        let cases = [
            ("not_found", Code::NotFound, 3),
            ("already_exists", Code::FailedPrecondition, 4),
            ("refused", Code::FailedPrecondition, 4),
            ("precheck_failed", Code::FailedPrecondition, 5),
            ("invalid", Code::InvalidArgument, 2),
            ("unavailable", Code::Unavailable, 6),
            ("unknown_outcome", Code::Unknown, 6),
            ("word_of_a_later_version", Code::PermissionDenied, 7),
        ];
        for (error_code, code, exit) in cases {
            let detail = ErrorDetail { code: error_code.into(), ..ErrorDetail::default() };
            let failure = CommandError::from_status(&status(code, &detail), "task orders");
            assert_eq!((failure.exit as u8, failure.code.as_str()), (exit, error_code));
            assert_eq!(failure.object, "task orders");
        }
        let bare = CommandError::from_status(&Status::aborted("elsewhere"), "task orders");
        assert_eq!(bare.remedy.text(), RETRY_REMEDY);
    }

    #[test]
    fn errors_are_aligned_lines_or_one_object() {
        let remedy = Remedy::run("list the tasks", "tidewire task list").then("correct the name");
        let failure = CommandError::not_found("task orders", "there is none").remedy(remedy);
        let lines = [
            "error: task orders (not found)",
            "  why: there is none",
            "  do:  1. list the tasks:",
            "            tidewire task list",
            "       2. correct the name",
        ];
        assert_eq!(failure.lines(), lines.join("\n"));
        assert_eq!(
            failure.json().to_string(),
            r#"{"error":{"code":"not_found","message":"there is none","object":"task orders","remedy":"1. list the tasks:\n     tidewire task list\n2. correct the name"}}"#
        );
    }
}
