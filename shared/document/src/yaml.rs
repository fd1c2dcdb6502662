//! Parses YAML, and therefore JSON, with bounded work and without quoting it in errors.

use serde_saphyr::granit_parser::ErrorKind;
use serde_saphyr::{Budget, Error, ExternalMessageSource, Options};

use crate::DocumentProblem;
use crate::node::DocumentNode;
use crate::problem::TextPosition;

/// The largest text that is parsed, in bytes.
pub const MAX_BYTES: usize = 1 << 20;
const MAX_DEPTH: usize = 32;
const MAX_DOCUMENTS: usize = 1_024;
/// The most values in a text. This limit and the next count an aliased value each time it is used.
const MAX_VALUES: usize = 250_000;
const MAX_EXPANDED_BYTES: usize = 4 * MAX_BYTES;

/// Returns the documents that are not empty. There is at least one.
pub(crate) fn parse(text: &str) -> Result<Vec<DocumentNode>, DocumentProblem> {
    let documents = documents(text.trim_start_matches('\u{feff}'), options())?;
    if documents.is_empty() {
        let remedy = "add a document; `tidewire task explain --help` shows one";
        return Err(DocumentProblem::new("is empty", remedy));
    }
    Ok(documents)
}

/// Returns the documents that are not empty, of a text without a byte order mark.
pub(crate) fn documents(
    text: &str,
    options: Options,
) -> Result<Vec<DocumentNode>, DocumentProblem> {
    if text.len() > MAX_BYTES {
        return Err(DocumentProblem::new("is larger than 1MiB", "split it into several files"));
    }
    serde_saphyr::from_str_multiple_with_options(text, options)
        .map_err(|error| syntax_problem(text, &error))
}

pub(crate) fn options() -> Options {
    let mut budget = Budget::default();
    budget.max_depth = MAX_DEPTH;
    budget.max_documents = MAX_DOCUMENTS;
    budget.max_nodes = MAX_VALUES;
    budget.max_total_scalar_bytes = MAX_EXPANDED_BYTES;
    let mut options = Options::default();
    options.budget = Some(budget);
    // `off` is a keyword in documents and must not parse as a boolean.
    options.strict_booleans = true;
    // A snippet would echo the line, which may contain a password.
    options.with_snippet = false;
    options
}

fn syntax_problem(text: &str, error: &Error) -> DocumentProblem {
    let position = error
        .location()
        .map_or(TextPosition::NONE, |at| TextPosition { line: at.line(), column: at.column() });
    let message = error.to_string();
    // The parser flattens an error inside an alias to text, so its variant cannot be matched.
    if message.contains("budget breached") || has_too_many_brackets(error) {
        let remedy = format!(
            "use at most {MAX_DOCUMENTS} documents, {MAX_DEPTH} levels and {MAX_VALUES} values, \
             and fewer aliases"
        );
        return DocumentProblem::new("is too complex", remedy).at(position);
    }
    // Cut quoted input, the position and advice about the parser's API.
    let message = [" `", " at line ", ", set DuplicateKeyPolicy"]
        .iter()
        .fold(message.as_str(), |message, cut| message.split(cut).next().unwrap_or(message));
    let remedy = if message.contains("escape") {
        "use single quotes, in which a backslash is an ordinary character"
    } else if message.contains("unknown anchor") {
        "put a pattern that begins with * in quotes, as in '*.*'"
    } else if message.contains("comments must be separated") {
        "put a space before the #"
    } else {
        "fix the YAML syntax: indent with spaces, and put a space after the colon in `key: value`"
    };
    // `[${BROKERS}]` is a syntax error because of its braces.
    let line = (1..).zip(text.lines()).find(|(number, _)| *number == position.line);
    let variable = line.and_then(|(_, line)| DocumentProblem::unexpanded_variable(line));
    let located = variable.map(|problem| problem.at(position));
    let cause = located.or_else(|| pasted_markup(text, position.line));
    cause.unwrap_or_else(|| DocumentProblem::new(message, remedy).at(position))
}

/// Whether the error is the scanner's own limit on nested brackets. The scanner reads ahead of the
/// parser's budget, so it can reach its limit first.
fn has_too_many_brackets(error: &Error) -> bool {
    let Error::ExternalMessage { source, .. } = error else { return false };
    let ExternalMessageSource::Parser(error) = source.as_ref() else { return false };
    matches!(error.kind(), ErrorKind::RecursionLimitExceeded)
}

/// Looks for a Markdown code fence or a no-break space, which are left by copying from a web page.
/// Checks the line before the error too, because the parser may fail one line after the cause.
fn pasted_markup(text: &str, error_line: u64) -> Option<DocumentProblem> {
    let mut near = (1..=error_line).zip(text.lines()).filter(|(line, _)| line + 1 >= error_line);
    near.find_map(|(number, line)| {
        let problem = if line.starts_with("```") {
            DocumentProblem::new("is a Markdown code fence", "remove the line")
        } else {
            DocumentProblem::no_break_space(line)?
        };
        Some(problem.at(TextPosition { line: number, column: 1 }))
    })
}
