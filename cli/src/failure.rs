//! Command errors, reported as three lines of text or a JSON object, and their exit codes.

use std::fmt::Display;
use std::io::Write;

use serde_json::json;
use tidewire_proto::convert::{ConvertError, detail_of};
use tidewire_shared::Fault;
use tidewire_shared::fault::for_task;
use tonic::{Code, Status};

use crate::args::Format;
use tidewire_document::DocumentError;

/// Exit codes (docs/reference/errors.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Refused = 4,
    PrecheckFailed = 5,
    Unreachable = 6,
    NotAllowed = 7,
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Failed => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Refused => 4,
            Self::PrecheckFailed => 5,
            Self::Unreachable => 6,
            Self::NotAllowed => 7,
        }
    }
}

/// The error that ends a command.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// Stable error code for scripts.
    pub(crate) code: String,
    /// The affected object, such as `task orders`.
    pub(crate) object: String,
    /// The cause, as a sentence fragment.
    pub(crate) message: String,
    /// How to fix the problem.
    pub(crate) remedy: String,
    /// Extra lines printed before the error. Omitted from JSON output.
    pub(crate) details: Box<[String]>,
}

impl Failure {
    pub(crate) fn new(
        exit: Exit,
        code: &str,
        object: impl Into<String>,
        message: impl Display,
    ) -> Self {
        Self {
            exit,
            code: code.to_owned(),
            object: object.into(),
            message: message.to_string(),
            remedy: String::new(),
            details: Box::default(),
        }
    }

    pub(crate) fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = remedy.into();
        self
    }

    /// Converts a coordinator's gRPC error about `object`.
    pub(crate) fn from_status(status: &Status, object: &str) -> Self {
        let Some(detail) = detail_of(status) else {
            let (exit, code, remedy) = by_grpc_code(status.code());
            let task = object.strip_prefix("task ").and_then(|name| name.parse().ok());
            let remedy = task.map_or_else(|| remedy.to_owned(), |task| for_task(remedy, &task));
            return Self::new(exit, code, object, status.message()).remedy(remedy);
        };
        let object = if detail.object.is_empty() { object.to_owned() } else { detail.object };
        let (exit, _, _) =
            by_error_code(&detail.code).unwrap_or_else(|| by_grpc_code(status.code()));
        Self {
            code: detail.code,
            ..Self::new(exit, "", object, detail.message).remedy(detail.remedy)
        }
    }

    /// Prints the error to stderr.
    pub(crate) fn report(&self, format: Format) {
        let mut stderr = std::io::stderr().lock();
        // A failure to write to stderr cannot be reported.
        drop(match format {
            Format::Json => writeln!(stderr, "{}", self.json()),
            _ => writeln!(stderr, "{}", self.lines()),
        });
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        json!({"error": {
            "code": self.code,
            "message": self.message,
            "remedy": self.remedy,
            "object": self.object,
        }})
    }

    fn lines(&self) -> String {
        let remedy = if self.remedy.is_empty() { "try again later" } else { &self.remedy };
        let details: String = self.details.iter().map(|line| format!("{line}\n")).collect();
        format!(
            "{details}error: {} ({})\n  why: {}\n  do:  {remedy}",
            self.object,
            self.code.replace('_', " "),
            self.message
        )
    }
}

type ErrorMapping = (Exit, &'static str, &'static str);

const RETRY_REMEDY: &str = "check `tidewire task get NAME`, then retry";
const START_COORDINATOR_REMEDY: &str = "start a coordinator, or point --endpoint at a running one";

fn by_error_code(error_code: &str) -> Option<ErrorMapping> {
    Some(match error_code {
        "not_found" => (Exit::NotFound, "not_found", ""),
        "already_exists" => (Exit::Refused, "already_exists", ""),
        "refused" => (Exit::Refused, "refused", ""),
        "precheck_failed" => (Exit::PrecheckFailed, "precheck_failed", ""),
        "invalid" => (Exit::Usage, "invalid", ""),
        "unavailable" => (Exit::Unreachable, "unavailable", ""),
        "unreachable" => (Exit::Unreachable, "unreachable", ""),
        "unknown_outcome" => (Exit::Unreachable, "unknown_outcome", ""),
        _ => return None,
    })
}

fn by_grpc_code(code: Code) -> ErrorMapping {
    match code {
        Code::InvalidArgument | Code::OutOfRange => (Exit::Usage, "invalid", "correct the request"),
        Code::NotFound => {
            (Exit::NotFound, "not_found", "check the name with the `list` subcommand")
        }
        Code::AlreadyExists => (Exit::Refused, "already_exists", "choose another name"),
        Code::FailedPrecondition | Code::Aborted => (Exit::Refused, "refused", RETRY_REMEDY),
        Code::Unavailable => (Exit::Unreachable, "unavailable", START_COORDINATOR_REMEDY),
        Code::Unknown | Code::DeadlineExceeded | Code::Cancelled => {
            (Exit::Unreachable, "unknown_outcome", RETRY_REMEDY)
        }
        Code::PermissionDenied | Code::Unauthenticated => {
            (Exit::NotAllowed, "not_allowed", "ask an administrator for access")
        }
        Code::Unimplemented => {
            (Exit::Failed, "unimplemented", "run the same version of tidewire on both sides")
        }
        _ => (Exit::Failed, "failed", "see the coordinator's log"),
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        use tidewire_shared::FaultKind as Kind;
        let (exit, code) = match fault.kind {
            Kind::SourceUnreachable | Kind::TargetUnreachable | Kind::Coordination => {
                (Exit::Unreachable, "unreachable")
            }
            Kind::SourceDenied | Kind::TargetDenied | Kind::SourceLogin | Kind::TargetLogin => {
                (Exit::NotAllowed, "not_allowed")
            }
            Kind::Configuration | Kind::NodeState => (Exit::Usage, "invalid"),
            _ => (Exit::Failed, "failed"),
        };
        Self::new(exit, code, fault.object, fault.message).remedy(fault.remedy)
    }
}

impl From<ConvertError> for Failure {
    fn from(error: ConvertError) -> Self {
        Self::new(
            Exit::Failed,
            "failed",
            format!("coordinator response: {}", error.path),
            error.problem,
        )
        .remedy("run the same version of tidewire on both sides")
    }
}

/// Converts a document error, using `FILE:LINE:COLUMN: PATH` as the object.
pub(crate) fn document_failure(file: &std::path::Path, error: DocumentError) -> Failure {
    let object = match error.location() {
        location if location.is_empty() => file.display().to_string(),
        location => format!("{}:{location}", file.display()),
    };
    Failure { remedy: error.remedy, ..Failure::new(Exit::Usage, "invalid", object, error.problem) }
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
            let failure = Failure::from_status(&status(code, &detail), "task orders");
            assert_eq!((failure.exit.code(), failure.code.as_str()), (exit, error_code));
            assert_eq!(failure.object, "task orders");
        }
        let bare = Failure::from_status(&Status::aborted("elsewhere"), "task orders");
        assert_eq!(bare.remedy, "check `tidewire task get orders`, then retry");
    }

    #[test]
    fn errors_are_three_lines_or_one_object() {
        let failure = Failure::new(Exit::NotFound, "not_found", "task orders", "there is none")
            .remedy("see `tidewire task list`");
        assert_eq!(
            failure.lines(),
            "error: task orders (not found)\n  why: there is none\n  do:  see `tidewire task list`"
        );
        assert_eq!(
            failure.json().to_string(),
            r#"{"error":{"code":"not_found","message":"there is none","object":"task orders","remedy":"see `tidewire task list`"}}"#
        );
    }
}
