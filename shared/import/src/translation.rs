//! The state of one connector's translation: the properties that are still unread, and the
//! document.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::Serialize;
use serde_json::{Value, json};
use tidewire_document::{ApiVersion, Document};
use tidewire_shared::Secret;
use tidewire_shared::documents::spec::{InvalidRegex, MatchError, NameRegex, glob_matches};
use tidewire_shared::documents::spelling;

use crate::reference::{self, VariableReference};
use crate::{
    ConnectWorker, ConnectorIdentity, Import, ImportInput, ImportPurpose, ImportedTask, NewSecret,
    REHEARSAL_SUFFIX, TaskDocument, problem, rehearsal,
};

/// The most characters in a task's name. This leaves space for a suffix within the 64 characters of
/// a secret's name.
const NAME_CHARS_MAX: usize = 40;
const IS_DEFAULT: &str = "they have their default values";

pub(crate) type ConnectorProperties = BTreeMap<String, String>;

/// Why properties have no effect on the records, and globs for their names, separated by white
/// space.
pub(crate) type InertProperties = (&'static str, &'static str);

pub(crate) struct ConnectorTranslation<'a> {
    pub(crate) request: ImportInput<'a>,
    pub(crate) document: TaskDocument,
    unread: ConnectorProperties,
    /// The names in the user's files of the properties that are read under another name.
    written_names: BTreeMap<String, String>,
    /// The property names that the translation has looked up. They are the spelling suggestions for
    /// an unknown property.
    looked_up_names: Vec<String>,
    /// The property that each path of the document comes from.
    origins: Vec<(String, String)>,
    is_refused: bool,
    import: &'a mut Import,
}

impl<'a> ConnectorTranslation<'a> {
    pub(crate) fn new(
        unread: ConnectorProperties,
        request: ImportInput<'a>,
        import: &'a mut Import,
    ) -> Self {
        Self {
            request,
            document: TaskDocument::default(),
            unread,
            written_names: BTreeMap::new(),
            looked_up_names: Vec::new(),
            origins: Vec::new(),
            is_refused: false,
            import,
        }
    }

    /// Begins the document, and names the task after `name`, which may have any characters. If
    /// another task of this import has that name, a number is appended.
    pub(crate) fn begin(&mut self, kind: &str, name: &str) {
        let name = name.to_ascii_lowercase();
        let words: Vec<_> = name
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        let stem = if words.is_empty() { "imported".to_owned() } else { words.join("-") };
        let suffix =
            if self.request.purpose == ImportPurpose::Rehearsal { REHEARSAL_SUFFIX } else { "" };
        let length = NAME_CHARS_MAX - suffix.len();
        let stem = format!("{stem:.length$}").trim_end_matches('-').to_owned();
        let numbered = (2_u32..).map(|number| format!("{stem}-{number}{suffix}"));
        let mut names = std::iter::once(format!("{stem}{suffix}")).chain(numbered);
        let name = names
            .find(|name| self.import.tasks.iter().all(|task| task.document.get("name") != name));
        // Use `tidewire/v1`, because the defaults of v2 turn on features that the replaced tool
        // lacks.
        self.document.set("apiVersion", ApiVersion::V1.as_str());
        self.document.set("kind", kind);
        self.document.set("name", name);
    }

    /// Adds a property under the name `key`, overriding an earlier one. Messages call it `written`.
    pub(crate) fn add(&mut self, key: &str, written: &str, value: &str) {
        if self.unread.insert(key.to_owned(), value.to_owned()).is_some() {
            self.note_unused(key, "another property overrides them");
        }
        self.written_names.insert(key.to_owned(), written.to_owned());
    }

    /// Replaces the prefix `from` with `to` in the names of unread properties. A renamed property
    /// overrides an existing property of the same name.
    pub(crate) fn rename(&mut self, from: &str, to: &str) {
        for key in self.keys(from) {
            if let Some(value) = self.unread.remove(&key) {
                self.add(&key.replacen(from, to, 1), &self.name_of(&key), &value);
            }
        }
    }

    /// The unread properties that start with `prefix`.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        self.unread.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    pub(crate) fn peek(&self, key: &str) -> Option<&str> {
        self.unread.get(key).map(|value| value.trim())
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.unread.contains_key(key)
    }

    /// Marks a property as read, and returns its value without resolving `${…}` references.
    pub(crate) fn raw(&mut self, key: &str) -> Option<String> {
        // The name of a hash mask contains its salt, which a suggestion must not reveal.
        if !key.contains("salt") {
            self.looked_up_names.push(key.to_owned());
        }
        self.unread.remove(key)
    }

    /// Reads a property whose value may be empty.
    pub(crate) fn text_or_empty(&mut self, key: &str) -> Option<String> {
        let raw = self.raw(key)?;
        self.resolve(key, &raw).map(|text| text.trim().to_owned())
    }

    /// Reads a property, and resolves its references. An empty value counts as absent.
    pub(crate) fn text(&mut self, key: &str) -> Option<String> {
        self.text_or_empty(key).filter(|text| !text.is_empty())
    }

    /// Replaces the references in a part of a property that is not a secret.
    pub(crate) fn resolve(&mut self, key: &str, raw: &str) -> Option<String> {
        if reference::has_bare_variable(raw) {
            let remedy = "write the variable as ${NAME}; if the `$` is meant, put the text into such a variable";
            self.refuse(key, "has a variable without braces, which would be taken as text", remedy);
            return None;
        }
        let resolved = reference::resolve(raw, self.request.resolver);
        if resolved.is_none() {
            let remedy = "replace the reference with its value; only the command line reads variables and files, on its own machine";
            self.refuse(key, "has a reference whose value is not available", remedy);
        }
        resolved
    }

    pub(crate) fn required(&mut self, key: &str) -> String {
        if self.unread.get(key).is_none_or(|value| value.trim().is_empty()) {
            self.refuse(key, "is missing", "add it");
        }
        self.text(key).unwrap_or_default()
    }

    pub(crate) fn number<T: FromStr>(&mut self, key: &str) -> Option<T> {
        let number = self.text(key)?.parse().ok();
        if number.is_none() {
            self.refuse(key, "is not a number in the allowed range", "correct it");
        }
        number
    }

    pub(crate) fn flag(&mut self, key: &str) -> Option<bool> {
        self.choice(key, &[("true", true), ("false", false)])
    }

    /// Reads a property that must be one of the words in `choices`, ignoring case, and returns the
    /// value for that word. Refuses any other word.
    pub(crate) fn choice<T: Copy>(&mut self, key: &str, choices: &[(&str, T)]) -> Option<T> {
        let text = self.text(key)?;
        let chosen = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(&text));
        if chosen.is_none() {
            let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
            self.refuse(
                key,
                format!("`{text}` is not supported"),
                format!("use one of {}", words.join(", ")),
            );
        }
        chosen.map(|(_, value)| *value)
    }

    /// Reads a list, in which `\,` is a comma that does not separate entries.
    pub(crate) fn list(&mut self, key: &str) -> Vec<String> {
        let text = self.text(key).unwrap_or_default().replace(r"\,", "\0");
        text.split(',')
            .map(|entry| entry.trim().replace('\0', ","))
            .filter(|entry| !entry.is_empty())
            .collect()
    }

    /// Compiles an expression of the property `key`, or refuses the property.
    pub(crate) fn regex(&mut self, key: &str, text: String) -> Option<NameRegex> {
        let regex = NameRegex::from(text);
        let is_reported = self.is_refused && self.import.property_expressions.is_exceeded();
        let Err(error) = self.import.property_expressions.compile(&regex) else {
            return Some(regex);
        };
        let remedy = match error {
            InvalidRegex::OverBudget if is_reported => return None,
            InvalidRegex::Syntax(_) => {
                "correct it, without the features that only Java has; `.*` matches any text"
            }
            _ => error.remedy(),
        };
        self.refuse(key, format!("`{}` {error}", regex.as_str()), remedy);
        None
    }

    /// Returns the result of applying the expressions of the property `key`, or refuses the
    /// property.
    pub(crate) fn evaluated<T>(&mut self, key: &str, result: Result<T, MatchError>) -> Option<T> {
        result.map_err(|error| self.refuse(key, error.to_string(), error.remedy())).ok()
    }

    /// Accepts a property only with the value `default`, which may be a class without its package.
    pub(crate) fn only_default(&mut self, key: &str, default: &str, alternative: &str) {
        match self.raw(key).as_deref().map(str::trim) {
            None => {}
            Some(text) if is_default_value(text, default) => self.note_unused(key, IS_DEFAULT),
            Some(_) if default.is_empty() => self.refuse(key, "is not supported", alternative),
            Some(_) => self.refuse(key, format!("is supported only as `{default}`"), alternative),
        }
    }

    /// Reads a secret. `purpose` becomes a part of its name.
    pub(crate) fn secret(&mut self, key: &str, purpose: &str) -> Option<Value> {
        let raw = self.raw(key).filter(|value| !value.trim().is_empty())?;
        Some(self.secret_of(key, raw.trim(), purpose))
    }

    /// Returns a secret reference for `raw`, which is a part of the property `key`. If `raw` is
    /// only a reference to a variable or a file, the document refers to that too. Otherwise it
    /// becomes a new stored secret.
    pub(crate) fn secret_of(&mut self, key: &str, raw: &str, purpose: &str) -> Value {
        match VariableReference::find(raw) {
            Some(("", VariableReference::Variable(name), "")) => return json!({"env": name}),
            Some(("", VariableReference::File(path), "")) => return json!({"file": path}),
            _ => {}
        }
        if raw
            .strip_prefix('$')
            .is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_'))
        {
            self.warn(format!(
                "{}: is taken as text; if it is a variable, write it as ${{NAME}}",
                self.name_of(key)
            ));
        }
        let name = format!("{}-{purpose}", self.document.get("name").as_str().unwrap_or_default());
        let value = reference::resolve(raw, self.request.resolver).map(Secret::new);
        self.import.secrets.insert(name.clone(), NewSecret { property: self.name_of(key), value });
        json!({"secret": name})
    }

    /// Sets the document key at `path`, unless `value` is null. Validation errors for that path are
    /// reported against the property `key`.
    pub(crate) fn set(&mut self, path: &str, value: impl Serialize, key: &str) {
        let value = json!(value);
        if !value.is_null() {
            self.document.set(path, value);
        }
        self.origins.push((path.to_owned(), key.to_owned()));
    }

    /// Sets a key of the document to the value of a property.
    pub(crate) fn copy(&mut self, key: &str, path: &str) {
        let text = self.text(key);
        self.set(path, text, key);
    }

    /// Lists a property as having no effect, if it is set.
    pub(crate) fn ignore(&mut self, key: &str, reason: &'static str) {
        if self.raw(key).is_some() {
            self.note_unused(key, reason);
        }
    }

    pub(crate) fn ignore_all(&mut self, prefix: &str, reason: &'static str) {
        self.keys(prefix).iter().for_each(|key| self.ignore(key, reason));
    }

    pub(crate) fn note_unused(&mut self, key: &str, reason: &'static str) {
        let name = self.name_of(key);
        self.import.unused.entry(reason).or_default().insert(name);
    }

    pub(crate) fn warn(&mut self, warning: impl Into<String>) {
        self.import.warn(warning);
    }

    /// Records a problem with the property `key`, which makes the import fail. The translation
    /// continues, to find further problems.
    pub(crate) fn refuse(&mut self, key: &str, what: impl Into<String>, remedy: impl Into<String>) {
        self.is_refused = true;
        self.import.refuse(problem(&self.name_of(key), what, remedy));
    }

    /// Returns a property's name for messages.
    pub(crate) fn name_of(&self, key: &str) -> String {
        let name = self.written_names.get(key).map_or(key, String::as_str);
        // Redact the salt, which is part of the name of a hash mask property. Even in a misspelled
        // name, whatever follows the algorithm may be a salt.
        let salt_start = match name.find("salt") {
            Some(at) => Some(at + "salt".len()),
            None if name.contains("hash") => name.find(".with."),
            None => None,
        };
        match salt_start {
            Some(end) => format!("{}.***", name.get(..end).unwrap_or_default()),
            None => name.to_owned(),
        }
    }

    /// Accounts for the unread properties, validates the document and adds it to the import.
    pub(crate) fn finish(
        mut self,
        inert: &[InertProperties],
        connector: ConnectorIdentity,
        worker: ConnectWorker,
    ) {
        for (key, value) in std::mem::take(&mut self.unread) {
            if let Some(reason) = inert_reason(inert, &key) {
                self.note_unused(&key, reason);
            } else if key.starts_with("column.") && key.contains("mask") {
                let forms =
                    "use column.mask.with.N.chars or column.mask.hash.v2.ALGORITHM.with.salt.SALT";
                self.refuse(
                    &key,
                    "is not a valid mask, so Debezium delivers those columns unmasked",
                    forms,
                );
            } else if value.is_empty() && !key.contains('.') {
                // The line is not quoted, because it may be the rest of a password.
                self.refuse(
                    "",
                    "has a line that is not a property",
                    "join it to the line before it, or remove it",
                );
            } else {
                let nearest =
                    spelling::nearest(&key, self.looked_up_names.iter().map(String::as_str));
                let hint = nearest
                    .map(|known| format!("did you mean `{known}`? Otherwise "))
                    .unwrap_or_default();
                self.refuse(
                    &key,
                    "is unknown, so its effect cannot be reproduced",
                    format!("{hint}remove it if it does not affect the records"),
                );
            }
        }

        if !self.is_refused {
            if self.request.purpose == ImportPurpose::Rehearsal {
                rehearsal::separate(&mut self.document);
            }
            self.validate();
        }
        self.import.tasks.push(ImportedTask { document: self.document, connector, worker });
    }

    /// Parses the document, and reports each problem against the property that its key comes from.
    /// That is the property with the longest matching path in `origins`.
    fn validate(&mut self) {
        match Document::parse_within(&self.document.yaml(), &mut self.import.document_expressions) {
            Ok(document) => document.warnings.into_iter().for_each(|warning| self.warn(warning)),
            Err(problems) => {
                for problem in problems.iter() {
                    let origins =
                        self.origins.iter().filter(|(path, _)| problem.path.starts_with(path));
                    let key = origins
                        .max_by_key(|(path, _)| path.len())
                        .map_or(&problem.path, |(_, key)| key)
                        .clone();
                    self.refuse(
                        &key,
                        format!("as `{}`: {}", problem.path, problem.problem),
                        &problem.remedy,
                    );
                }
            }
        }
    }
}

/// Whether `text` is `default`, or the class of that name in a package of Kafka or Debezium.
fn is_default_value(text: &str, default: &str) -> bool {
    let is_built_in =
        ["org.apache.kafka.", "io.debezium."].iter().any(|prefix| text.starts_with(prefix));
    text.eq_ignore_ascii_case(default) || (is_built_in && text.ends_with(&format!(".{default}")))
}

/// Returns why the property `key` has no effect, if it is one of `inert`.
fn inert_reason(inert: &[InertProperties], key: &str) -> Option<&'static str> {
    inert
        .iter()
        .find(|(_, globs)| globs.split_whitespace().any(|glob| glob_matches(glob, key)))
        .map(|(reason, _)| *reason)
}
