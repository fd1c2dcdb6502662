//! Topic names, patterns and templates.

use tidewire_shared::documents::schema::{TableTopic, Topic, TopicPattern, TopicRename};
use tidewire_shared::documents::spec::{NamePattern, TopicRewrite, fill};
use tidewire_shared::documents::spelling::nearest;
use tidewire_shared::documents::topic_name::{self, InvalidTopicName, MAX_LENGTH};

use super::expression::check_pattern;
use crate::cursor::DocumentCursor;
use crate::node::DocumentNode;
use crate::problem::DocumentProblem;
use crate::registry::RuleRegistry;

const TABLE_VARIABLES: [&str; 4] = ["database", "schema", "table", "route"];

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<Topic>().syntax(|text| check_target_name(text, text));
    types.of::<TableTopic>().expand(unquoted).syntax(|text| check_template(text, &TABLE_VARIABLES));
    types.of::<TopicRename>().expand(unquoted).syntax(|text| check_template(text, &["topic"]));
    types
        .of::<NamePattern>()
        .parse(|text| Ok(NamePattern::name_or_glob(text)))
        .write(|pattern: NamePattern| pattern.to_string());
    types
        .of::<TopicPattern>()
        .parse(topic_pattern)
        .read(|at, pattern: NamePattern| check_pattern(at, &pattern).map(|()| pattern))
        .write(|pattern: NamePattern| pattern.to_string());
    types.of::<TopicRewrite>().check(rewrite);
}

/// Checks that `to` refers only to groups of `from`, and is a valid target topic when each group is
/// replaced by one letter.
fn rewrite(at: &DocumentCursor<'_>, TopicRewrite { from, to }: &mut TopicRewrite) {
    let has_group = match from.group_test() {
        Ok(test) => test,
        Err(error) => return at.key("from").error(error.to_string(), error.remedy()),
    };
    let at = at.key("to");
    let plain = fill(to, |group| {
        if !has_group(group) {
            at.error(format!("`from` has no group {group}"), "put a part of `from` in parentheses");
        }
        "x"
    });
    if to.contains('$') {
        at.error("contains `$`", "write the first group as {1}");
    } else {
        at.ok(check_target_name(to, &plain));
    }
}

fn topic_pattern(text: &str) -> Result<NamePattern, DocumentProblem> {
    let pattern = NamePattern::parse_topic(text);
    if pattern.is_regex() {
        return Ok(pattern);
    }
    check_name(text, &text.replace(['*', '?'], "x")).map(|()| pattern).map_err(|problem| {
        if text.contains(['/', '^', '$', '|', '(', '[', '+', '\\']) {
            DocumentProblem {
                remedy: format!(
                    "write a regular expression between slashes: '/{}/'",
                    text.trim_matches('/')
                ),
                ..problem
            }
        } else {
            problem
        }
    })
}

/// Reports `topic: {table}`, which YAML reads as a mapping.
fn unquoted(at: &DocumentCursor<'_>) -> Option<DocumentNode> {
    let (name, _) = at.node.entries().first().filter(|(_, value)| value.is_null())?;
    let remedy = format!("put the template in quotes: \"{{{name}}}\"");
    at.fail("expected a string, found a mapping", remedy)
}

/// Checks that a template has only the placeholders in `variables`, and is a valid target topic
/// when each is replaced by one letter.
fn check_template(text: &str, variables: &[&str]) -> Result<(), DocumentProblem> {
    let placeholders: Vec<_> = variables.iter().map(|name| format!("{{{name}}}")).collect();
    let plain = placeholders
        .iter()
        .fold(text.to_owned(), |plain, placeholder| plain.replace(placeholder, "x"));
    let known = format!("placeholders are {}", placeholders.join(", "));
    if let Some((name, _)) = plain.split_once('{').and_then(|(_, rest)| rest.split_once('}')) {
        let remedy = nearest(name, variables.iter().copied())
            .map_or(known, |variable| format!("did you mean {{{variable}}}?"));
        return Err(DocumentProblem::new(format!("unknown {{{name}}}"), remedy));
    }
    if plain.contains(['{', '}']) {
        return Err(DocumentProblem::new(format!("`{text}` contains an unmatched brace"), known));
    }
    check_target_name(text, &plain)
}

/// Like [`check_name`], but also rejects the topics of Kafka and Tidewire.
fn check_target_name(text: &str, plain: &str) -> Result<(), DocumentProblem> {
    if topic_name::check_target(text) == Err(InvalidTopicName::Reserved) {
        return Err(DocumentProblem::new(
            format!("{text} is an internal topic"),
            "choose another topic",
        ));
    }
    check_name(text, plain)
}

/// Applies Kafka's naming rules to `plain`, which is `text` without placeholders and wildcards.
fn check_name(text: &str, plain: &str) -> Result<(), DocumentProblem> {
    if topic_name::check(plain).is_err() {
        return Err(DocumentProblem::new(
            format!("`{text}` is not a valid topic name"),
            format!("use at most {MAX_LENGTH} characters from a-z, A-Z, 0-9, `.`, `_` and `-`"),
        ));
    }
    Ok(())
}
