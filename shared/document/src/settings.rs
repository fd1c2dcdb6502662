//! Reads server configuration files and CLI profiles with the document parser.
//!
//! These have serde types but no schema. The type that asks for a value decides how it is read, so
//! `capacity: "5"` is a number and `name: 007` is text.

mod reader;
mod repeated;

use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy};

use self::reader::{ReadStop, SettingsReader, scalar_text};
use crate::cursor::{DocumentCursor, ParseReport};
use crate::node::{DocumentNode, NodeData};
use crate::problem::TextPosition;
use crate::{DocumentProblem, DocumentProblems, yaml};

/// A mapping of settings. Keys are addressed by dotted paths, such as `tls.ca`.
pub struct SettingsMapping {
    root: DocumentNode,
    text: String,
    /// Warnings about parts of the text that have no effect.
    pub warnings: Vec<DocumentProblem>,
}

/// The settings cannot be deserialized into the requested type.
#[derive(Debug, PartialEq, Eq)]
pub enum SettingsError {
    /// A required key has no value.
    Missing(&'static str),
    /// A key or value is invalid. A value that did not come from the text has line 0.
    Invalid(DocumentProblems),
}

impl SettingsMapping {
    /// Parses YAML or JSON text. An empty text has no settings.
    ///
    /// # Errors
    /// The text is malformed, exceeds the limits of a document, is not one mapping, or has
    /// conflicting values for a security setting.
    pub fn parse(text: &str) -> Result<Self, DocumentProblems> {
        let text = text.trim_start_matches('\u{feff}').to_owned();
        let mut documents = documents_with(&text, DuplicateKeyPolicy::LastWins)?;
        // The text is otherwise valid, so parsing it strictly can fail only for a repeated key.
        let repeated = documents_with(&text, DuplicateKeyPolicy::Error).err().map(|problem| {
            let remedy = "keep only the intended one; the last one applies";
            DocumentProblem { remedy: remedy.to_owned(), ..problem }
        });
        if let Some(second) = documents.get(1) {
            let problem =
                DocumentProblem::new("contains more than one document", "remove the `---` line");
            return Err(problem.at(second.position).into());
        }
        let Some(mut root) = documents.pop() else { return Ok(Self::default()) };
        if !matches!(root.data, NodeData::Map(_)) {
            let cause = root.text().and_then(DocumentProblem::no_break_space);
            let problem =
                DocumentProblem::new("is not a mapping", "write one `key: value` on each line");
            return Err(cause.unwrap_or(problem).at(root.position).into());
        }
        repeated::remove(&mut root, None)?;
        let mut warnings = Vec::from_iter(repeated);
        warn_of_joined_values(&root, &mut warnings);
        // Clear the root's position. A value that does not come from the text inherits the position
        // of its section, so its errors would otherwise point at the first line.
        Ok(Self { root: DocumentNode { position: TextPosition::NONE, ..root }, text, warnings })
    }

    /// Returns whether a top-level key is present, with or without a value.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        self.root.entries().iter().any(|(name, _)| name == key)
    }

    /// Returns the value at `path`, unless it is absent, a list or a mapping.
    #[must_use]
    pub fn text(&self, path: &str) -> Option<&str> {
        scalar_text(path.split('.').try_fold(&self.root, DocumentNode::get)?, &self.text)
    }

    /// Sets the value at `path`.
    pub fn set(&mut self, path: &str, value: &Value) {
        self.root.set(path, DocumentNode::of(value));
    }

    /// Lays `overrides` over these settings, section by section. In both, a key without a value
    /// counts as omitted, and so does a section that has only such keys. The entries of the mapping
    /// `verbatim` are exempt, so that a missing value there is an error.
    pub fn merge(&mut self, overrides: &Value, verbatim: &str) {
        let mut overrides = DocumentNode::of(overrides);
        remove_unset(&mut self.root, verbatim);
        remove_unset(&mut overrides, verbatim);
        merge(&mut self.root, &overrides);
    }

    /// Converts the settings to their type.
    ///
    /// # Errors
    /// The first key that is missing, unknown or invalid.
    pub fn read<T: DeserializeOwned>(&self) -> Result<T, SettingsError> {
        let report = ParseReport::default();
        let reader =
            SettingsReader { at: DocumentCursor::root(&self.root, &report), source: &self.text };
        match reader.located(T::deserialize) {
            Err(ReadStop::Missing(key)) => Err(SettingsError::Missing(key)),
            result => report.finish(result.ok()).map_err(SettingsError::Invalid),
        }
    }
}

impl Default for SettingsMapping {
    fn default() -> Self {
        Self { root: NodeData::Map(Vec::new()).into(), text: String::new(), warnings: Vec::new() }
    }
}

/// Omits the text, which may contain tokens.
impl std::fmt::Debug for SettingsMapping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Settings").finish_non_exhaustive()
    }
}

fn documents_with(
    text: &str,
    duplicates: DuplicateKeyPolicy,
) -> Result<Vec<DocumentNode>, DocumentProblem> {
    let mut options = yaml::options();
    options.duplicate_keys = duplicates;
    // `1e999` is a valid name.
    options.non_finite_float_policy = NonFiniteFloatPolicy::PassThrough;
    yaml::documents(text, options)
}

/// Warns of each key that lacks the space after its colon. Between braces, YAML reads `lease:5s` as
/// a key without a value.
fn warn_of_joined_values(node: &DocumentNode, warnings: &mut Vec<DocumentProblem>) {
    for (key, value) in node.entries() {
        if value.is_null() && key.contains(':') {
            let problem =
                DocumentProblem::new("has no value and is ignored", "put a space after the colon");
            warnings.push(
                DocumentProblem::no_break_space(key).unwrap_or(problem).at(value.key_position),
            );
        }
        warn_of_joined_values(value, warnings);
    }
}

/// Removes the keys without a value, and the sections that then have no keys. The mapping under the
/// key `verbatim` stays as it is.
fn remove_unset(node: &mut DocumentNode, verbatim: &str) {
    let NodeData::Map(entries) = &mut node.data else { return };
    entries.retain_mut(|(key, value)| match value.data {
        NodeData::Null => false,
        NodeData::Map(_) if key != verbatim => {
            remove_unset(value, verbatim);
            !value.is_empty()
        }
        _ => true,
    });
}

fn merge(node: &mut DocumentNode, overrides: &DocumentNode) {
    if !matches!((&node.data, &overrides.data), (NodeData::Map(_), NodeData::Map(_))) {
        return node.clone_from(overrides);
    }
    for (key, value) in overrides.entries() {
        let mut merged = node.get(key).cloned().unwrap_or_default();
        merge(&mut merged, value);
        node.splice(key, [(key.clone(), merged)]);
    }
}
