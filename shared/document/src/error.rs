//! The error type for invalid documents.

use std::fmt;

use serde_saphyr::Location;

/// The first problem in a document, with its location and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentError {
    /// One-based line, or 0 if unknown.
    pub line: u64,
    /// One-based column in characters, or 0 if unknown.
    pub column: u64,
    /// Path of the key, like `source.tls.mode`; empty for the document as a whole.
    pub path: String,
    /// Description of the problem.
    pub problem: String,
    /// How to fix the document.
    pub remedy: String,
}

impl DocumentError {
    pub(super) fn new(problem: impl fmt::Display, remedy: impl Into<String>) -> Self {
        Self {
            line: 0,
            column: 0,
            path: String::new(),
            problem: problem.to_string(),
            remedy: remedy.into(),
        }
    }

    pub(super) fn at(mut self, location: Location) -> Self {
        self.line = location.line();
        self.column = location.column();
        self
    }

    /// Formats `LINE:COLUMN: PATH`, omitting unknown parts.
    #[must_use]
    pub fn location(&self) -> String {
        match (self.line, self.path.as_str()) {
            (0, path) => path.to_owned(),
            (line, "") => format!("{line}:{}", self.column),
            (line, path) => format!("{line}:{}: {path}", self.column),
        }
    }
}

impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.location();
        if !location.is_empty() {
            write!(f, "{location}: ")?;
        }
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}

impl std::error::Error for DocumentError {}
