//! Regular expressions that select topics, tables and columns.

mod error;
mod size;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use fancy_regex::{Expr, Regex, RegexBuilder};
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson;
use regex_automata::util::start;
use regex_automata::{Anchored, MatchKind};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};
use serde::{Deserialize, Serialize};

pub use self::error::{InvalidRegex, MatchError, MatchFailure};
pub use self::size::RegexBudget;
use super::TopicRule;
use crate::documents::topic_name::MAX_LENGTH;

/// Limits the memory of each automaton of a compiled expression.
const COMPILED_BYTES_MAX: usize = 4 << 20;
/// Limits the time of one match. Stored tasks rely on this value.
const BACKTRACKS_MAX: usize = 1_000_000;
/// Errors quote this many characters of an expression.
const QUOTED_MAX: usize = 200;
/// The characters of a topic name, in the order in which an example prefers them.
const NAME_CHARACTERS: &str = "xabcdefghijklmnopqrstuvwyz0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ._-";

/// A regular expression that must match a whole name. Without look-around and back-references, it
/// matches in linear time.
///
/// It is compiled at its first use, so a stored task loads whatever its expressions are. Validate
/// new input with a [`RegexBudget`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct NameRegex {
    text: String,
    anchored: Arc<OnceLock<Result<Regex, InvalidRegex>>>,
}

impl NameRegex {
    fn compiled(&self) -> Result<&Regex, InvalidRegex> {
        let compiled = self.anchored.get_or_init(|| {
            // This also rejects text such as `a)|(b`, which is valid between the anchors'
            // parentheses.
            size::measure(&self.text)?;
            Ok(RegexBuilder::new(&format!("^(?:{})$", self.text))
                .delegate_size_limit(COMPILED_BYTES_MAX)
                .backtrack_limit(BACKTRACKS_MAX)
                .build()?)
        });
        compiled.as_ref().map_err(Clone::clone)
    }

    fn error(&self, name: &str, cause: MatchFailure) -> MatchError {
        let expression = self.text.chars().take(QUOTED_MAX).collect();
        MatchError { expression, name: name.to_owned(), cause }
    }

    /// Whether the expression matches all of `name`.
    ///
    /// # Errors
    /// If the expression is invalid, or backtracks too much.
    pub fn matches(&self, name: &str) -> Result<bool, MatchError> {
        let regex =
            self.compiled().map_err(|error| self.error(name, MatchFailure::Invalid(error)))?;
        regex.is_match(name).map_err(|_| self.error(name, MatchFailure::TooComplex))
    }

    /// Whether the expression may match a name that ends with `suffix`. Returns `true` if that
    /// cannot be decided, as with look-around.
    #[must_use]
    pub fn may_end_with(&self, suffix: &str) -> bool {
        self.rejects_suffix(suffix) != Some(true)
    }

    /// Whether no name that ends with `suffix` can match. It reads `suffix` backwards with the
    /// reversed expression, and checks whether the automaton is then in its dead state. Returns
    /// `None` if the automaton cannot be built or gives up.
    fn rejects_suffix(&self, suffix: &str) -> Option<bool> {
        let automaton = DFA::builder()
            .configure(DFA::config().match_kind(MatchKind::All))
            .thompson(
                thompson::Config::new().reverse(true).nfa_size_limit(Some(COMPILED_BYTES_MAX)),
            )
            .build(&format!("^(?:{})$", self.text))
            .ok()?;
        let mut cache = automaton.create_cache();
        let at_end = start::Config::new().anchored(Anchored::Yes);
        let mut state = automaton.start_state(&mut cache, &at_end).ok()?;
        for byte in suffix.bytes().rev() {
            state = automaton.next_state(&mut cache, state, byte).ok()?;
        }
        Some(state.is_dead())
    }

    /// If the expression matches `name`, returns `template` with each `{GROUP}` replaced by the
    /// text of the group with that number or name.
    ///
    /// # Errors
    /// As for [`Self::matches`], or if the result is too long for a topic name.
    pub fn rewrite(&self, name: &str, template: &str) -> Result<Option<String>, MatchError> {
        let regex =
            self.compiled().map_err(|error| self.error(name, MatchFailure::Invalid(error)))?;
        let groups =
            regex.captures(name).map_err(|_| self.error(name, MatchFailure::TooComplex))?;
        let Some(groups) = groups else { return Ok(None) };
        // Stop inserting groups once the result is too long, because a template can repeat a group
        // any number of times.
        let mut inserted_bytes = 0;
        let rewritten = fill(template, |group| {
            let found =
                group.parse().map_or_else(|_| groups.name(group), |number| groups.get(number));
            let text = found.map_or("", |matched| matched.as_str());
            inserted_bytes += text.len();
            if inserted_bytes > MAX_LENGTH { "" } else { text }
        });
        if inserted_bytes.max(rewritten.len()) > MAX_LENGTH {
            return Err(self.error(name, MatchFailure::TooLong));
        }
        Ok(Some(rewritten))
    }

    /// Returns a test for whether the expression has a group with a number or name.
    ///
    /// # Errors
    /// If the expression does not parse.
    pub fn group_test(&self) -> Result<impl Fn(&str) -> bool, InvalidRegex> {
        let syntax = Expr::parse_tree(&self.text)?;
        let count = size::group_count(&syntax.expr);
        Ok(move |group: &str| match group.parse::<usize>() {
            Ok(number) => number <= count,
            Err(_) => syntax.named_groups.contains_key(group),
        })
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
        match literals.as_slice() {
            // Use the expression only for the first `{topic}`, and `.+` for the others. Repeating
            // the expression would multiply its size, and duplicate the names of its groups.
            [first, rest @ ..] if !rest.is_empty() => {
                format!("{first}(?:{text}){}", rest.join(".+"))
            }
            _ => literals.concat(),
        }
    }

    /// Returns a short topic name that matches, if one is easy to find.
    #[must_use]
    pub fn example(&self) -> Option<String> {
        // The size limit also bounds the length of the example.
        self.compiled().ok()?;
        let syntax = ParserBuilder::new().unicode(false).utf8(false).build().parse(&self.text);
        example_of(&syntax.ok()?)
            .filter(|name| name.len() <= MAX_LENGTH && self.matches(name) == Ok(true))
    }
}

/// Returns the first item that passes a test which can fail.
///
/// # Errors
/// The first error that `test` returns before an item has passed.
pub fn try_find<T: Copy>(
    items: impl IntoIterator<Item = T>,
    test: impl Fn(T) -> Result<bool, MatchError>,
) -> Result<Option<T>, MatchError> {
    for item in items {
        if test(item)? {
            return Ok(Some(item));
        }
    }
    Ok(None)
}

/// Whether an item passes a test which can fail.
///
/// # Errors
/// As for [`try_find`].
pub fn try_any<T: Copy>(
    items: impl IntoIterator<Item = T>,
    test: impl Fn(T) -> Result<bool, MatchError>,
) -> Result<bool, MatchError> {
    Ok(try_find(items, test)?.is_some())
}

/// Returns the items that pass a test which can fail.
///
/// # Errors
/// The first error of the test.
pub fn try_filter<T>(
    items: impl IntoIterator<Item = T>,
    test: impl Fn(&T) -> Result<bool, MatchError>,
) -> Result<Vec<T>, MatchError> {
    let mut passed = Vec::new();
    for item in items {
        if test(&item)? {
            passed.push(item);
        }
    }
    Ok(passed)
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

/// Builds a text that probably matches `syntax`. It ignores assertions, so the caller must test the
/// result.
fn example_of(syntax: &Hir) -> Option<String> {
    match syntax.kind() {
        HirKind::Empty | HirKind::Look(_) => Some(String::new()),
        HirKind::Literal(literal) => String::from_utf8(literal.0.to_vec()).ok(),
        HirKind::Class(class) => {
            let ranges = match class {
                Class::Bytes(class) => class.clone(),
                Class::Unicode(class) => class.to_byte_class()?,
            };
            NAME_CHARACTERS
                .bytes()
                .find(|byte| {
                    ranges.iter().any(|range| (range.start()..=range.end()).contains(byte))
                })
                .map(|byte| char::from(byte).to_string())
        }
        HirKind::Repetition(repetition) => {
            Some(example_of(&repetition.sub)?.repeat(usize::try_from(repetition.min.max(1)).ok()?))
        }
        HirKind::Capture(capture) => example_of(&capture.sub),
        HirKind::Concat(parts) => parts.iter().map(example_of).collect(),
        HirKind::Alternation(choices) => choices.iter().find_map(example_of),
    }
}

impl From<String> for NameRegex {
    fn from(text: String) -> Self {
        Self { text, anchored: Arc::default() }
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
        text.to_owned().into()
    }

    #[test]
    fn matches_whole_names_only() {
        let orders = regex(r"orders-\d+|refunds");
        assert!(orders.matches("orders-17").unwrap() && orders.matches("refunds").unwrap());
        assert!(
            !orders.matches("orders-17-tmp").unwrap() && !orders.matches("old.refunds").unwrap()
        );
    }

    #[test]
    fn rejects_invalid_and_oversized_expressions() {
        for text in ["a)|(b", "[a", "((a{99}){99}){99}"] {
            assert!(RegexBudget::default().compile(&regex(text)).is_err(), "{text}");
        }
    }

    #[test]
    fn stored_expression_loads_and_fails_when_it_is_used() {
        for (text, reason) in [
            (r"(a\g<1>?\g<1>?\g<1>?\g<1>?)".to_owned(), InvalidRegex::SubroutineCall),
            (r"(?=\w{50})".repeat(100), InvalidRegex::TooLarge),
            ("(a?)".repeat(5_000), InvalidRegex::TooLarge),
            (r"(?i)[\s\S]".repeat(100), InvalidRegex::TooLarge),
            ("(?:a{4000000000}){0}".to_owned(), InvalidRegex::TooLarge),
        ] {
            let stored: NameRegex = serde_json::from_value(text.into()).unwrap();
            assert_eq!(stored.matches("a").unwrap_err().cause, MatchFailure::Invalid(reason));
            assert_eq!(stored.example(), None);
        }
    }

    #[test]
    fn backtrack_limit_is_an_error() {
        let mask = regex(r"(?:[\w.]+_?)*ssn(?!_hash)|.*card_number");
        let name = "public.customer_payment_methods.card_number";
        assert_eq!(mask.matches(name).unwrap_err().cause, MatchFailure::TooComplex);
        assert_eq!(mask.rewrite(name, "a").unwrap_err().cause, MatchFailure::TooComplex);
    }

    #[test]
    fn rewrite_stops_at_the_longest_topic_name() {
        let name = "a".repeat(MAX_LENGTH);
        assert_eq!(regex("(.*)").rewrite(&name, "{1}"), Ok(Some(name.clone())));
        for template in ["{1}b", "{1}{1}"] {
            assert_eq!(
                regex("(.*)").rewrite(&name, template).unwrap_err().cause,
                MatchFailure::TooLong
            );
        }
    }

    #[test]
    fn renamed_expression_matches_target_names() {
        let renamed = regex(&regex("^a+|b$").renamed("dr.{topic}"));
        assert!(renamed.matches("dr.aa").unwrap() && renamed.matches("dr.b").unwrap());
        assert!(!renamed.matches("drxb").unwrap() && !renamed.matches("b").unwrap());
    }

    #[test]
    fn example_is_a_matching_topic_name() {
        assert_eq!(regex(r"^(eu|us)\.[^.]+-\d{2}.*$").example().as_deref(), Some("eu.x-00x"));
        assert_eq!(regex(r"\s").example(), None);
    }

    #[test]
    fn suffix_is_ruled_out_only_if_no_match_can_end_with_it() {
        for text in [r"a\.(b\.id|c\.mail)", r"(?i)^.*\.MAIL$", ".*x.*", r"(?!a).*\.id"] {
            assert!(regex(text).may_end_with(".mail"), "{text}");
        }
        for text in [r"a\.b\.id", r".*\.email", r".*\.mail_\d+", "ail"] {
            assert!(!regex(text).may_end_with(".mail"), "{text}");
        }
    }
}
