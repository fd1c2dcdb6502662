//! Errors of the admin service: a gRPC status that carries an [`ErrorDetail`] in its metadata.

use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

use super::ConvertError;
use crate::admin::v1::{ErrorDetail, Problem};

/// Metadata key of the encoded [`ErrorDetail`] of a failed admin call.
pub const ERROR_METADATA: &str = "tidewire-error-bin";

/// Metadata key in which a follower returns the leader's endpoint.
pub const LEADER_METADATA: &str = "tidewire-leader";

/// Metadata key for the caller's self-reported identity, such as `ann@host`.
pub const CALLER_METADATA: &str = "tidewire-caller";

/// Limit of an error's message and detail as HTTP/2 headers. Many gRPC clients discard a response
/// with more than 8 KiB of headers.
const HEADER_BYTES_MAX: usize = 7_600;

/// Builds a status with `detail` in its metadata.
#[must_use]
pub fn status(code: Code, detail: &ErrorDetail) -> Status {
    let message = if detail.object.is_empty() {
        detail.message.clone()
    } else {
        format!("{}: {}", detail.object, detail.message)
    };
    with_detail(code, message, detail)
}

fn with_detail(code: Code, message: String, detail: &ErrorDetail) -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert_bin(ERROR_METADATA, MetadataValue::from_bytes(&detail.encode_to_vec()));
    Status::with_metadata(code, message, metadata)
}

/// Builds an `INVALID_ARGUMENT` status that lists `problems` in its message and its detail. Those
/// that do not fit in the response headers are only counted.
#[must_use]
pub fn invalid_spec(mut problems: Vec<Problem>) -> Status {
    for Problem { path, message, remedy, .. } in &mut problems {
        // Truncate the fields, because they may quote input of any length.
        for (text, bytes_max) in [(path, 200), (message, 400), (remedy, 600)] {
            if text.len() > bytes_max {
                text.truncate(text.floor_char_boundary(bytes_max));
                text.push_str("...");
            }
        }
    }
    let Problem { path: object, message, remedy, .. } =
        problems.first().cloned().unwrap_or_default();
    let code = "invalid".to_owned();
    let mut detail = ErrorDetail { code, message, remedy, object, problems, omitted_problems: 0 };
    loop {
        let mut lines: Vec<_> = detail.problems.iter().map(describe).collect();
        if detail.omitted_problems > 0 {
            lines.push(format!("and at least {} more", detail.omitted_problems));
        }
        let status = with_detail(Code::InvalidArgument, lines.join("\n"), &detail);
        if header_bytes(&status) <= HEADER_BYTES_MAX || detail.problems.is_empty() {
            return status;
        }
        detail.problems.pop();
        detail.omitted_problems += 1;
    }
}

/// Formats `LINE:COLUMN: PATH: message; remedy`, without the parts that are unknown.
fn describe(Problem { line, column, path, message, remedy }: &Problem) -> String {
    let position = if *line == 0 { String::new() } else { format!("{line}:{column}: ") };
    let separator = if path.is_empty() { "" } else { ": " };
    format!("{position}{path}{separator}{message}; {remedy}")
}

fn header_bytes(status: &Status) -> usize {
    status.clone().into_http::<()>().headers().values().map(|value| value.len()).sum()
}

/// Extracts the detail, or returns `None` if the status was not built by [`status`].
#[must_use]
pub fn detail_of(status: &Status) -> Option<ErrorDetail> {
    let bytes = status.metadata().get_bin(ERROR_METADATA)?.to_bytes().ok()?;
    ErrorDetail::decode(bytes).ok()
}

impl From<ConvertError> for Problem {
    fn from(error: ConvertError) -> Self {
        let remedy = "correct the field and retry".to_owned();
        Self { path: error.path, message: error.problem, remedy, line: 0, column: 0 }
    }
}

impl From<ConvertError> for Status {
    fn from(error: ConvertError) -> Self {
        invalid_spec(vec![error.into()])
    }
}
