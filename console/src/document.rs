//! Helpers for forms that edit a [`EditableDocument`]: additional validation problems, and the
//! detection of concurrent edits.
//!
//! Forms change only the keys that they show, so all other settings survive an edit.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use tidewire_client::CommandError;
use tidewire_document::DocumentProblem;
pub(crate) use tidewire_document::edit::{EditableDocument, TOKEN_SOURCES};

use crate::params::Params;

/// Returns a problem that the document's rules cannot find, such as a name that is in use.
pub(crate) fn problem(path: &str, problem: &str, remedy: &str) -> DocumentProblem {
    let [path, problem, remedy] = [path, problem, remedy].map(str::to_owned);
    DocumentProblem { line: 0, column: 0, path, problem, remedy }
}

/// Hashes the data that a form shows, so that its submission can detect a concurrent change.
pub(crate) fn digest(shown: impl Hash) -> String {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(shown).to_string()
}

/// Refuses a form whose hidden field `digest` differs from `current`.
pub(crate) fn check_digest(params: &Params, current: &str) -> Result<(), CommandError> {
    if params.get("digest") == current {
        return Ok(());
    }
    Err(CommandError::refused(
        "this page",
        "is out of date, because the settings were changed elsewhere",
    )
    .remedy("reload the page, and repeat your edits"))
}
