//! The problems of an invalid document.

use std::fmt;
use std::ops::Deref;

use tidewire_shared::documents::spelling;

/// Reading stops after this many problems.
pub(crate) const MAX_PROBLEMS: usize = 50;
/// Longer messages are cut, because they may quote a value of any length.
const MAX_MESSAGE_CHARS: usize = 1_000;

/// One problem in a document, with its location and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentProblem {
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

impl DocumentProblem {
    pub(crate) fn new(problem: impl AsRef<str>, remedy: impl AsRef<str>) -> Self {
        let problem = cut_message(problem.as_ref());
        let remedy = cut_message(remedy.as_ref());
        Self { line: 0, column: 0, path: String::new(), problem, remedy }
    }

    pub(crate) fn at(self, position: TextPosition) -> Self {
        Self { line: position.line, column: position.column, ..self }
    }

    /// Returns a problem if `text` contains a shell variable. The variable is named only if it is
    /// the whole text, because it could otherwise be part of a password.
    pub(crate) fn unexpanded_variable(text: &str) -> Option<Self> {
        let (before, rest) = text.split_once("${")?;
        let (name, after) = rest.split_once('}')?;
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let name = if is_name && before.is_empty() && after.is_empty() { name } else { "…" };
        Some(Self::new(
            format!("contains the unexpanded variable ${{{name}}}"),
            "substitute it first, for example with envsubst; a secret can use {env: NAME}",
        ))
    }

    /// Returns a problem if `text` contains a no-break space, which YAML does not count as a space.
    pub(crate) fn no_break_space(text: &str) -> Option<Self> {
        text.contains('\u{a0}').then(|| {
            Self::new("contains a no-break space (U+00A0)", "replace it with a normal space")
        })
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

fn cut_message(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// A line and a column in the text of a document, both counted from 1.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TextPosition {
    pub(crate) line: u64,
    pub(crate) column: u64,
}

impl TextPosition {
    /// The position of a value that does not come from text.
    pub(crate) const NONE: Self = Self { line: 0, column: 0 };
}

impl fmt::Display for DocumentProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.location();
        if !location.is_empty() {
            write!(f, "{location}: ")?;
        }
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}

/// One or more problems, in the order of the text. Displays one per line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentProblems(Vec<DocumentProblem>);

impl DocumentProblems {
    pub(crate) fn new(mut problems: Vec<DocumentProblem>) -> Option<Self> {
        problems.sort_by_key(|problem| (problem.line, problem.column));
        if let Some(extra) = problems.get_mut(MAX_PROBLEMS) {
            let problem = format!("has more than {MAX_PROBLEMS} problems");
            *extra = DocumentProblem::new(problem, "fix these to see the others");
        }
        (!problems.is_empty()).then_some(Self(problems))
    }

    /// Returns the first problem.
    #[must_use]
    pub fn first(&self) -> &DocumentProblem {
        &self.0[0]
    }
}

impl From<DocumentProblem> for DocumentProblems {
    fn from(problem: DocumentProblem) -> Self {
        Self(vec![problem])
    }
}

impl Deref for DocumentProblems {
    type Target = [DocumentProblem];

    fn deref(&self) -> &[DocumentProblem] {
        &self.0
    }
}

impl fmt::Display for DocumentProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(DocumentProblem::to_string).collect::<Vec<_>>().join("\n"))
    }
}

impl std::error::Error for DocumentProblems {}

/// Suggests the nearest known name, or lists all of them if none is close.
pub(crate) fn suggestion(text: &str, known: &[&str]) -> String {
    match spelling::nearest(text, known.iter().copied()) {
        Some(name) => format!("did you mean `{name}`?"),
        None => format!("expected one of: {}", known.join(", ")),
    }
}
