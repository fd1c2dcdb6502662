//! Parses YAML, and therefore JSON, into a tree in which every value has a line and column.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Budget, Location, Options, Spanned};

use super::DocumentError;

/// A value with its source location.
pub(super) type Marked = Spanned<Node>;

/// One value of the document.
#[derive(Debug)]
pub(super) enum Node {
    Null,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Marked>),
    Map(Vec<(Spanned<String>, Marked)>),
}

impl Node {
    /// Describes the value's type for error messages.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "an empty value",
            Self::Bool(_) => "a boolean",
            Self::Integer(_) => "a number",
            Self::Float(_) => "a decimal number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a mapping",
        }
    }
}

/// The size and depth limits are far above what a real document needs.
const MAX_BYTES: usize = 1 << 20;
const MAX_DEPTH: usize = 32;

/// Reads one document.
pub(super) fn read(text: &str) -> Result<Marked, DocumentError> {
    if text.len() > MAX_BYTES {
        return Err(DocumentError::new(
            "is larger than 1MiB",
            "split it into one document per file",
        ));
    }
    serde_saphyr::from_str_with_options(text, options()).map_err(|error| {
        let location = error.location();
        if error.to_string().starts_with("multiple YAML documents") {
            let problem = "contains more than one document";
            return DocumentError::new(problem, "split it into one document per file")
                .at(location.unwrap_or(Location::UNKNOWN));
        }
        let suffix = location.map(|at| format!(" at line {}, column {}", at.line(), at.column()));
        let message = error.to_string();
        let message = suffix.and_then(|suffix| message.strip_suffix(&suffix)).unwrap_or(&message);
        // Strip the parser's advice about its API, which does not help users.
        let message = message.split(", set DuplicateKeyPolicy").next().unwrap_or(message);
        let remedy = "fix the YAML syntax: indent with spaces, and put a space after the colon in `key: \
             value`";
        DocumentError::new(message, remedy).at(location.unwrap_or(Location::UNKNOWN))
    })
}

fn options() -> Options {
    let mut budget = Budget::default();
    budget.max_depth = MAX_DEPTH;
    let mut options = Options::default();
    options.budget = Some(budget);
    // `off` is a keyword in documents and must not parse as a boolean.
    options.strict_booleans = true;
    // A snippet would echo the line, which may contain a password.
    options.with_snippet = false;
    options
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyNode)
    }
}

struct AnyNode;

impl<'de> Visitor<'de> for AnyNode {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Node, E> {
        Ok(Node::Integer(number))
    }

    fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<Node, E> {
        i64::try_from(number)
            .map(Node::Integer)
            .map_err(|_| E::custom(format_args!("the number {number} is too large")))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Node, E> {
        Ok(Node::Float(number))
    }

    fn visit_str<E>(self, text: &str) -> Result<Node, E> {
        Ok(Node::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<Node, E> {
        Ok(Node::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(value) = values.next_element()? {
            list.push(value);
        }
        Ok(Node::List(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut map = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            map.push(entry);
        }
        Ok(Node::Map(map))
    }
}
