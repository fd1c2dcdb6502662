//! Points at a document value and records problems and warnings with its path and position.

use std::cell::RefCell;

use tidewire_shared::documents::spec::RegexBudget;

use crate::node::{DocumentNode, NodeData};
use crate::path::join;
use crate::problem::{DocumentProblem, DocumentProblems, MAX_PROBLEMS, TextPosition};

/// The problems and warnings that have been found while reading a text.
#[derive(Default)]
pub(crate) struct ParseReport {
    /// Whether the tree was rendered from a spec. That spec is used as it is, so it must not depend
    /// on shorthands being expanded.
    pub(crate) from_spec: bool,
    /// The size budget for regular expressions, which all documents of a text share.
    pub(crate) expressions: RefCell<RegexBudget>,
    pub(crate) problems: RefCell<Vec<DocumentProblem>>,
    pub(crate) warnings: RefCell<Vec<String>>,
}

impl ParseReport {
    pub(crate) fn count(&self) -> usize {
        self.problems.borrow().len()
    }

    /// Whether reading should stop. One problem more than the maximum is kept, to be replaced by
    /// the notice that there are more.
    pub(crate) fn is_full(&self) -> bool {
        self.count() > MAX_PROBLEMS
    }

    /// Returns `value` if it was read without problems.
    pub(crate) fn finish<T>(self, value: Option<T>) -> Result<T, DocumentProblems> {
        match DocumentProblems::new(self.problems.into_inner()) {
            Some(problems) => Err(problems),
            None => value.ok_or_else(|| {
                DocumentProblem::new("cannot be converted to a spec", "report this as a bug").into()
            }),
        }
    }
}

static ABSENT: DocumentNode = DocumentNode {
    data: NodeData::Null,
    position: TextPosition::NONE,
    key_position: TextPosition::NONE,
    span: None,
};

/// A value and its path. An absent value has the position of the section that lacks it.
#[derive(Clone)]
pub(crate) struct DocumentCursor<'a> {
    pub(crate) node: &'a DocumentNode,
    pub(crate) path: String,
    pub(crate) report: &'a ParseReport,
    pub(crate) position: TextPosition,
}

impl<'a> DocumentCursor<'a> {
    pub(crate) fn root(node: &'a DocumentNode, report: &'a ParseReport) -> Self {
        Self { node, path: String::new(), report, position: node.position }
    }

    fn child(&self, path: String, node: Option<&'a DocumentNode>) -> Self {
        let written = node.map(|node| node.position).filter(|position| position.line > 0);
        let position = written.unwrap_or(self.position);
        Self { node: node.unwrap_or(&ABSENT), path, report: self.report, position }
    }

    pub(crate) fn key(&self, key: &str) -> Self {
        self.child(join(&self.path, key), self.node.get(key))
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.node.get(key).is_some()
    }

    /// Returns the string, or an empty one for any other value.
    pub(crate) fn text(&self) -> &'a str {
        self.node.text().unwrap_or_default()
    }

    pub(crate) fn items(&self) -> impl Iterator<Item = Self> + use<'a> {
        let list = self.clone();
        self.node
            .items()
            .iter()
            .enumerate()
            .map(move |(index, node)| list.child(format!("{}[{index}]", list.path), Some(node)))
    }

    /// Iterates over a mapping. YAML reads the mistyped `{value:secret}` and `{value: sec,ret}` as
    /// keys, so a path includes only keys that look like names and have a value.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'a str, Self)> {
        self.node.entries().iter().map(|(key, node)| {
            let shown = looks_like_name(key) && !node.is_null();
            let path = if shown { join(&self.path, key) } else { self.path.clone() };
            (key.as_str(), self.child(path, Some(node)))
        })
    }

    /// Points at the key of this value.
    pub(crate) fn on_key(self) -> Self {
        Self { node: &ABSENT, position: self.node.key_position, ..self }
    }

    /// Records a problem. Enclosing sections are still checked.
    pub(crate) fn error(&self, problem: impl AsRef<str>, remedy: impl AsRef<str>) {
        if self.report.is_full() {
            return;
        }
        let problem =
            likely_cause(self.text()).unwrap_or_else(|| DocumentProblem::new(problem, remedy));
        // A message quotes its value between backticks or braces. Replace such a message if the
        // value may contain a password. `${…}` stands for a variable whose name is already left
        // out.
        let quotes_value = problem.problem.contains(['`', '{']) && !problem.problem.contains("${…");
        let problem = if quotes_value && is_connection_string(self.text()) {
            DocumentProblem::new("must not be a connection string", "put a PostgreSQL URL in `url`")
        } else {
            problem
        };
        let problem = DocumentProblem { path: self.path.clone(), ..problem.at(self.position) };
        self.report.problems.borrow_mut().push(problem);
    }

    /// Records a problem that leaves no value to continue with.
    pub(crate) fn fail<T>(&self, problem: impl AsRef<str>, remedy: impl AsRef<str>) -> Option<T> {
        self.error(problem, remedy);
        None
    }

    /// Returns the value of `result`, or records its problem.
    pub(crate) fn ok<T>(&self, result: Result<T, DocumentProblem>) -> Option<T> {
        result.map_err(|error| self.error(error.problem, error.remedy)).ok()
    }

    pub(crate) fn missing(&self, key: &str) {
        self.error(
            format!("the key `{key}` is missing"),
            format!("add `{key}:`; `tidewire task explain --help` shows a whole document"),
        );
    }

    pub(crate) fn warn(&self, warning: impl AsRef<str>) {
        let mut warnings = self.report.warnings.borrow_mut();
        if warnings.len() < MAX_PROBLEMS {
            warnings.push(format!("{}: {}", self.path, warning.as_ref()));
        }
    }
}

fn looks_like_name(key: &str) -> bool {
    key.len() < 256 && key.chars().all(|c| c.is_alphanumeric() || "._- ".contains(c))
}

/// Recognizes mistakes that explain an invalid value better than the rule that it breaks.
pub(crate) fn likely_cause(text: &str) -> Option<DocumentProblem> {
    let word = text.trim();
    let is_padded = word != text && !word.contains(char::is_whitespace);
    let padded =
        is_padded.then(|| DocumentProblem::new("has leading or trailing spaces", "remove them"));
    DocumentProblem::unexpanded_variable(text).or(padded)
}

/// Whether `text` may contain a password: a URL, `user:password@host` or libpq's keyword form.
fn is_connection_string(text: &str) -> bool {
    let word = text.split_whitespace().next().unwrap_or_default();
    word.contains("://")
        || (word.contains(':') && text.contains('@'))
        || text.to_ascii_lowercase().contains("password=")
}
