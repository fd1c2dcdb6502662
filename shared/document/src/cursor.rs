//! Typed access to document values. Tracks each value's path so that errors can report it.

use std::fmt::Display;
use std::str::FromStr;

use serde_saphyr::Spanned;

use super::DocumentError;
use super::node::{Marked, Node};

/// The result of parsing part of a document.
pub(super) type ParseResult<T> = Result<T, DocumentError>;

/// A document value and its path.
#[derive(Clone)]
pub(super) struct Cursor<'a> {
    node: &'a Marked,
    path: String,
}

impl<'a> Cursor<'a> {
    /// Returns a cursor at the document root.
    pub(super) fn root(node: &'a Marked) -> Self {
        Self { node, path: String::new() }
    }

    /// Returns an error located at this value.
    pub(super) fn error<T>(
        &self,
        problem: impl Display,
        remedy: impl Into<String>,
    ) -> ParseResult<T> {
        let path = self.path.clone();
        Err(DocumentError { path, ..DocumentError::new(problem, remedy).at(self.node.referenced) })
    }

    fn expected<T>(&self, what: &str) -> ParseResult<T> {
        let remedy = match (&self.node.value, what) {
            (Node::Bool(_) | Node::Integer(_) | Node::Float(_), "a string") => {
                "put it in quotes".to_owned()
            }
            _ => format!("use {what}"),
        };
        self.error(format_args!("expected {what}, found {}", self.node.value.type_name()), remedy)
    }

    /// Reads a mapping, rejecting keys that are not in `known`.
    pub(super) fn keys(&self, known: &'static [&'static str]) -> ParseResult<Keys<'a>> {
        let Node::Map(entries) = &self.node.value else {
            return self.expected("a mapping");
        };
        let keys = Keys { cursor: self.clone(), entries };
        match entries.iter().find(|(key, _)| !known.contains(&key.value.as_str())) {
            Some((key, _)) => Err(keys.unknown(key, suggestion(&key.value, known))),
            None => Ok(keys),
        }
    }

    /// Like [`Self::keys`], but if a key belongs in one of the nested mappings `below`, the error
    /// names that mapping.
    pub(super) fn keys_with_nested(
        &self,
        known: &'static [&'static str],
        below: &[(&'static str, &[&'static str])],
    ) -> ParseResult<Keys<'a>> {
        for (key, _) in self.unchecked_keys()?.entries {
            let name = key.value.as_str();
            let sections =
                below.iter().filter(|(_, keys)| keys.contains(&name) && !known.contains(&name));
            let sections: Vec<_> = sections.map(|(section, _)| *section).collect();
            if let [section, ..] = sections.as_slice() {
                let all = sections.join("` or `");
                let remedy = format!("it belongs under `{all}`: `{section}.{name}`");
                return Err(self.unchecked_keys()?.unknown(key, remedy));
            }
        }
        self.keys(known)
    }

    /// Reads a mapping without checking for unknown keys.
    pub(super) fn unchecked_keys(&self) -> ParseResult<Keys<'a>> {
        match &self.node.value {
            Node::Map(entries) => Ok(Keys { cursor: self.clone(), entries }),
            _ => self.expected("a mapping"),
        }
    }

    /// Reads a mapping with arbitrary keys.
    pub(super) fn entries(&self) -> ParseResult<Vec<(&'a str, Self)>> {
        let Node::Map(entries) = &self.node.value else {
            return self.expected("a mapping");
        };
        Ok(entries
            .iter()
            .map(|(key, value)| (key.value.as_str(), self.child(&key.value, value)))
            .collect())
    }

    fn child(&self, key: &str, node: &'a Marked) -> Self {
        let path =
            if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) };
        Self { node, path }
    }

    /// Reads a list.
    pub(super) fn list(&self) -> ParseResult<Vec<Self>> {
        let Node::List(values) = &self.node.value else {
            return self.expected("a list");
        };
        let cursor = |(index, node)| Self { node, path: format!("{}[{index}]", self.path) };
        Ok(values.iter().enumerate().map(cursor).collect())
    }

    /// Reads a non-empty list.
    pub(super) fn non_empty_list(&self) -> ParseResult<Vec<Self>> {
        let list = self.list()?;
        if list.is_empty() { self.error("is empty", "add at least one entry") } else { Ok(list) }
    }

    /// Reads a string, which may be empty.
    pub(super) fn text(&self) -> ParseResult<&'a str> {
        match &self.node.value {
            Node::Text(text) => Ok(text),
            _ => self.expected("a string"),
        }
    }

    /// Reads a non-empty string without control characters.
    pub(super) fn non_empty_text(&self) -> ParseResult<&'a str> {
        let text = self.text()?;
        if text.is_empty() {
            return self.error("is empty", "provide a value");
        }
        if text.chars().any(char::is_control) {
            return self.error("contains control characters", "remove them");
        }
        Ok(text)
    }

    /// Reads an integer in `min..=max`.
    pub(super) fn integer(&self, min: i64, max: i64) -> ParseResult<i64> {
        match self.node.value {
            Node::Integer(number) if (min..=max).contains(&number) => Ok(number),
            Node::Integer(number) => self.error(
                format_args!("{number} is out of range"),
                format!("use a number from {min} to {max}"),
            ),
            _ => self.expected("an integer"),
        }
    }

    /// Reads a boolean.
    pub(super) fn boolean(&self) -> ParseResult<bool> {
        match self.node.value {
            Node::Bool(boolean) => Ok(boolean),
            _ => self.expected("true or false"),
        }
    }

    /// Reads a name, duration or size with its `FromStr` implementation.
    pub(super) fn parsed<T: FromStr<Err: Display>>(&self) -> ParseResult<T> {
        let text = match &self.node.value {
            // Zero needs no unit. For other bare numbers, `T` reports the missing unit.
            Node::Integer(number) => number.to_string(),
            _ => self.text()?.to_owned(),
        };
        text.parse().or_else(|problem: T::Err| {
            let problem = problem.to_string();
            match problem.split_once("; ").or_else(|| problem.split_once(": ")) {
                Some((problem, remedy)) => self.error(problem, remedy),
                None => self.error(problem, "see docs/reference/documents.md for the syntax"),
            }
        })
    }

    /// Reads one of the given keywords and returns its value.
    pub(super) fn keyword<T: Copy>(&self, keywords: &[(&'static str, T)]) -> ParseResult<T> {
        let known: Vec<_> = keywords.iter().map(|(keyword, _)| *keyword).collect();
        let Some(text) = self.as_text() else {
            return self.expected(&format!("one of {}", known.join(", ")));
        };
        match keywords.iter().find(|(keyword, _)| *keyword == text) {
            Some((_, value)) => Ok(*value),
            None => self.error(format_args!("unknown value `{text}`"), suggestion(text, &known)),
        }
    }

    /// Returns the value if it is a string. Used for keys that accept a keyword or a mapping.
    pub(super) fn as_text(&self) -> Option<&'a str> {
        match &self.node.value {
            Node::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Reads a template that may contain the variables `names`, written as `{name}`. Returns it
    /// with a copy in which each variable is replaced by `x`.
    pub(super) fn template(&self, names: &[&'static str]) -> ParseResult<(&'a str, String)> {
        if let Node::Map(entries) = &self.node.value
            && let [(name, Spanned { value: Node::Null, .. })] = entries.as_slice()
        {
            let remedy = format!("put the template in quotes: \"{{{}}}\"", name.value);
            return self.error("expected a string, found a mapping", remedy);
        }
        let text = self.non_empty_text()?;
        let plain = names
            .iter()
            .fold(text.to_owned(), |plain, name| plain.replace(&format!("{{{name}}}"), "x"));
        let unknown = plain.split_once('{').and_then(|(_, rest)| Some(rest.split_once('}')?.0));
        let known: Vec<_> = names.iter().map(|name| format!("{{{name}}}")).collect();
        let known = format!("placeholders are {}", known.join(", "));
        match unknown {
            Some(name) => {
                let remedy =
                    nearest(name, names).map_or(known, |name| format!("did you mean {{{name}}}?"));
                self.error(format_args!("unknown {{{name}}}"), remedy)
            }
            None if plain.contains(['{', '}']) => {
                self.error(format_args!("`{text}` contains an unmatched brace"), known)
            }
            None => Ok((text, plain)),
        }
    }

    /// Returns the path, such as `source.tls.mode`.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    pub(super) fn is_list(&self) -> bool {
        matches!(self.node.value, Node::List(_))
    }

    /// Reads any scalar as a string, because Kafka property values often parse as numbers or
    /// booleans.
    pub(super) fn as_property(&self) -> ParseResult<String> {
        match &self.node.value {
            Node::Text(text) => Ok(text.clone()),
            Node::Integer(number) => Ok(number.to_string()),
            Node::Float(number) => Ok(number.to_string()),
            Node::Bool(boolean) => Ok(boolean.to_string()),
            _ => self.expected("a string"),
        }
    }
}

/// A mapping whose values are accessed by key.
pub(super) struct Keys<'a> {
    cursor: Cursor<'a>,
    entries: &'a [(Spanned<String>, Marked)],
}

impl<'a> Keys<'a> {
    /// Returns the value of `key` if it is present and not null.
    pub(super) fn get(&self, key: &str) -> Option<Cursor<'a>> {
        let (key, node) = self.entries.iter().find(|(name, _)| name.value == key)?;
        (!matches!(node.value, Node::Null)).then(|| self.cursor.child(&key.value, node))
    }

    /// Returns the value of `key`, or an error if it is missing.
    pub(super) fn require(&self, key: &str) -> ParseResult<Cursor<'a>> {
        match self.get(key) {
            Some(cursor) => Ok(cursor),
            None => self.cursor.error(
                format_args!("the key `{key}` is missing"),
                format!("add `{key}:`; `tidewire task explain --help` shows a whole document"),
            ),
        }
    }

    /// Parses the value of `key` with `read`, or returns `default` if it is missing.
    pub(super) fn get_or<T>(
        &self,
        key: &str,
        default: T,
        read: impl FnOnce(&Cursor<'a>) -> ParseResult<T>,
    ) -> ParseResult<T> {
        self.get(key).map_or(Ok(default), |cursor| read(&cursor))
    }

    /// Returns the cursor of the mapping itself.
    pub(super) fn cursor(&self) -> &Cursor<'a> {
        &self.cursor
    }

    fn unknown(&self, key: &Spanned<String>, remedy: String) -> DocumentError {
        let cursor = self.cursor.path.as_str();
        let path =
            if cursor.is_empty() { key.value.clone() } else { format!("{cursor}.{}", key.value) };
        let error = DocumentError::new("unknown key", remedy);
        DocumentError { path, ..error.at(key.referenced) }
    }
}

/// Suggests the closest known name, or lists all of them if none is close.
fn suggestion(text: &str, known: &[&'static str]) -> String {
    match nearest(text, known) {
        Some(keyword) => format!("did you mean `{keyword}`?"),
        None => format!("expected one of: {}", known.join(", ")),
    }
}

fn nearest(text: &str, known: &[&'static str]) -> Option<&'static str> {
    known
        .iter()
        .map(|keyword| {
            (strsim::jaro_winkler(&text.to_lowercase(), &keyword.to_lowercase()), *keyword)
        })
        .filter(|(similarity, _)| *similarity > 0.75)
        .max_by(|(left, _), (right, _)| left.total_cmp(right))
        .map(|(_, keyword)| keyword)
}
