//! The handlers, with one module per page or group of pages, and the parts that they share.

pub(crate) mod alerts;
pub(crate) mod audit;
pub(crate) mod cluster;
mod confirm;
pub(crate) mod connections;
pub(crate) mod drills;
pub(crate) mod editor;
pub(crate) mod import;
mod precheck;
pub(crate) mod secrets;
pub(crate) mod sign_in;
pub(crate) mod task;
pub(crate) mod tasks;
pub(crate) mod tokens;
pub(crate) mod wizard;

use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::IntoResponse;
use tidewire_client::{AdminErrorCode, CommandError};
use tidewire_shared::TaskName;

pub(crate) use self::task::ConsoleVerification;
pub(crate) use self::wizard::WizardDraft;
use crate::context::PageResult;
use crate::document::EditableDocument;

/// Responds with a task's document as a file.
fn download(document: &EditableDocument) -> PageResult {
    // The name in a draft may be any text.
    let name = document.text("name").parse::<TaskName>();
    let file = format!(
        "attachment; filename=\"{}.yaml\"",
        name.as_ref().map_or("task", |name| name.as_str())
    );
    let headers = [(CONTENT_TYPE, "application/yaml; charset=utf-8"), (CONTENT_DISPOSITION, &file)];
    Ok((headers, document.yaml()).into_response())
}

/// Turns the absence of an object into `None`.
fn found<T>(result: Result<T, CommandError>) -> Result<Option<T>, CommandError> {
    match result {
        Err(failure) if failure.has_code(AdminErrorCode::NotFound) => Ok(None),
        result => result.map(Some),
    }
}
