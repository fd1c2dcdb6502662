//! The hints below the fields and choices of forms.
//!
//! The doc comments of document keys are written for the reference, and name other keys that a form
//! shows under other labels or not at all. Forms therefore have their own texts, in `hints.txt`.
//! Each line there is `KEY: HINT` or `KEY=CHOICE: HINT`. A key has no list indexes, and starts with
//! `KIND/` if its hint is for one kind of document. Backticks enclose text that the user can type.

use super::{FormControl, FormField};
use crate::document::EditableDocument;

pub(super) const HINTS: &str = include_str!("hints.txt");

/// The sections whose token sources have the same keys.
const LOGINS: [&str; 2] = ["password.", "security."];

impl FormField {
    /// Returns what to enter, with the allowed range. It is empty if the choices have the hints.
    pub(super) fn hint(&self, document: &EditableDocument) -> String {
        if self.is_locked {
            return "This cannot change after the task has run.".to_owned();
        }
        if self.control == FormControl::Fixed {
            return "This cannot be changed.".to_owned();
        }

        let hint = find_hint(document.kind(), &self.key_without_indexes());
        match document.key(&self.path).and_then(|key| key.range()) {
            Some((min, max)) => format!("{hint} The range is {min} to {max}."),
            None => hint.to_owned(),
        }
    }

    /// Returns what a choice means. It is empty if the choice's label says everything.
    pub(super) fn choice_hint(&self, document: &EditableDocument, choice: &str) -> &'static str {
        find_hint(document.kind(), &format!("{}={choice}", self.key_without_indexes()))
    }

    fn key_without_indexes(&self) -> String {
        let names = self.path.split('.').filter_map(|part| part.split('[').next());
        names.collect::<Vec<_>>().join(".")
    }
}

fn find_hint(kind: &str, key: &str) -> &'static str {
    let of_token_source = LOGINS
        .iter()
        .find_map(|section| key.strip_prefix(*section))
        .filter(|rest| rest.contains('.'));
    hint_of(&format!("{kind}/{key}"))
        .or_else(|| hint_of(key))
        .or_else(|| hint_of(of_token_source?))
        .unwrap_or_default()
}

fn hint_of(key: &str) -> Option<&'static str> {
    HINTS.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(": "))
}
