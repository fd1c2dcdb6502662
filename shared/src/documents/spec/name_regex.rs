//! Regular expressions that select topics, tables and columns.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use fancy_regex::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};
use serde::{Deserialize, Serialize};

use super::TopicRule;

/// Limits the memory of a compiled expression.
const COMPILED_BYTES_MAX: usize = 4 << 20;
const NAME_CHARACTERS: &str = "xabcdefghijklmnopqrstuvwyz0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ._-";

/// A regular expression that must match a whole name. Without look-around and back-references, it
/// matches in linear time.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NameRegex {
    text: String,
    anchored: Arc<Regex>,
}

/// A string is not a supported regular expression.
#[derive(Clone, Debug, thiserror::Error)]
#[error("is not a valid regular expression: {0}")]
pub struct InvalidRegex(String);

impl NameRegex {
    /// Whether the expression matches all of `name`.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        self.anchored.is_match(name).unwrap_or(false)
    }

    /// If the expression matches `name`, returns `template` with each `{GROUP}` replaced by the text of
    /// the group with that number or name.
    #[must_use]
    pub fn rewrite(&self, name: &str, template: &str) -> Option<String> {
        let groups = self.anchored.captures(name).ok()??;
        Some(fill(template, |group| {
            let text =
                group.parse().map_or_else(|_| groups.name(group), |number| groups.get(number));
            text.map_or("", |it| it.as_str())
        }))
    }

    /// Whether the expression has a group with this number or name.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        match group.parse::<usize>() {
            Ok(number) => number < self.anchored.captures_len(),
            Err(_) => self.anchored.capture_names().any(|name| name == Some(group)),
        }
    }

    /// Whether the expression needs more than RE2 syntax, which is all that release 0.2.0 reads.
    #[must_use]
    pub fn is_extended(&self) -> bool {
        ParserBuilder::new().unicode(false).utf8(false).build().parse(&self.text).is_err()
    }

    /// Returns the expression as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns an expression for the names that a `rename` template gives to the matching topics.
    #[must_use]
    pub fn renamed(&self, template: &str) -> String {
        let text = self.text.trim_start_matches('^').trim_end_matches('$');
        let literals: Vec<_> =
            template.split(TopicRule::SAME_NAME).map(regex_syntax::escape).collect();
        literals.join(&format!("(?:{text})"))
    }

    /// Returns a short topic name that matches, if one is easy to find.
    #[must_use]
    pub fn example(&self) -> Option<String> {
        let syntax = ParserBuilder::new().unicode(false).utf8(false).build().parse(&self.text);
        example(&syntax.ok()?).filter(|name| self.matches(name))
    }
}

/// Replaces each `{NAME}` in `template`. The replacements are not searched again.
pub fn fill<T: AsRef<str>>(template: &str, mut value: impl FnMut(&str) -> T) -> String {
    let mut parts = template.split('{');
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once('}') {
            Some((name, rest)) => filled.extend([value(name).as_ref(), rest]),
            None => filled.extend(["{", part]),
        }
    }
    filled
}

fn example(syntax: &Hir) -> Option<String> {
    match syntax.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(class) => {
            let ranges = match class {
                Class::Bytes(class) => class.clone(),
                Class::Unicode(class) => class.to_byte_class()?,
            };
            let is_in_class =
                |byte: &u8| ranges.iter().any(|it| (it.start()..=it.end()).contains(byte));
            NAME_CHARACTERS.bytes().find(is_in_class).map(|byte| char::from(byte).to_string())
        }
        HirKind::Repetition(repetition) => {
            Some(example(&repetition.sub)?.repeat(usize::try_from(repetition.min.max(1)).ok()?))
        }
        HirKind::Capture(capture) => example(&capture.sub),
        HirKind::Concat(parts) => parts.iter().map(example).collect(),
        HirKind::Alternation(choices) => choices.iter().find_map(example),
    }
}

impl TryFrom<String> for NameRegex {
    type Error = InvalidRegex;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let compile = |text: &str| {
            let compiled = RegexBuilder::new(text).delegate_size_limit(COMPILED_BYTES_MAX).build();
            compiled.map_err(|error| InvalidRegex(error.to_string()))
        };
        // Text such as `a)|(b` is valid only between the anchors' parentheses.
        compile(&text)?;
        Ok(Self { anchored: Arc::new(compile(&format!("^(?:{text})$"))?), text })
    }
}

impl From<NameRegex> for String {
    fn from(regex: NameRegex) -> Self {
        regex.text
    }
}

impl PartialEq for NameRegex {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for NameRegex {}

impl PartialOrd for NameRegex {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for NameRegex {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for NameRegex {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regex(text: &str) -> NameRegex {
        text.to_owned().try_into().unwrap()
    }

    #[test]
    fn matches_whole_names_only() {
        let orders = regex(r"orders-\d+|refunds");
        assert!(orders.matches("orders-17") && orders.matches("refunds"));
        assert!(!orders.matches("orders-17-tmp") && !orders.matches("old.refunds"));
    }

    #[test]
    fn rejects_invalid_and_oversized_expressions() {
        for text in ["a)|(b", "[a", "((a{99}){99}){99}"] {
            assert!(NameRegex::try_from(text.to_owned()).is_err(), "{text}");
        }
    }

    #[test]
    fn renamed_expression_matches_target_names() {
        let renamed = regex(&regex("^a+|b$").renamed("dr.{topic}"));
        assert!(renamed.matches("dr.aa") && renamed.matches("dr.b"));
        assert!(!renamed.matches("drxb") && !renamed.matches("b"));
    }

    #[test]
    fn example_is_a_matching_topic_name() {
        assert_eq!(regex(r"^(eu|us)\.[^.]+-\d{2}.*$").example().as_deref(), Some("eu.x-00x"));
        assert_eq!(regex(r"\s").example(), None);
    }
}
