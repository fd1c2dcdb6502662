//! Regular expressions, and the topic rewrites that use them.

use tidewire_shared::documents::spec::{
    InvalidRegex, MatchError, NamePattern, NameRegex, ObjectRule, Outbox, TableName, TopicRewrite,
};
use tidewire_shared::documents::topic_name::MAX_LENGTH;

use crate::cursor::DocumentCursor;
use crate::registry::RuleRegistry;

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<NameRegex>().read(|at, text: String| {
        let regex = parse(&text);
        compile(at, &regex).map(|()| regex)
    });
}

/// Returns a regular expression that is written with or without slashes around it.
pub(super) fn parse(text: &str) -> NameRegex {
    let inner = text.strip_prefix('/').and_then(|rest| rest.strip_suffix('/')).unwrap_or(text);
    inner.to_owned().into()
}

/// Validates the pattern at the cursor, if it is a regular expression.
pub(super) fn check_pattern(at: &DocumentCursor<'_>, pattern: &NamePattern) -> Option<()> {
    match pattern {
        NamePattern::Regex(regex) => compile(at, regex),
        NamePattern::Exact(_) | NamePattern::Glob(_) => Some(()),
    }
}

/// Compiles `regex` within the budget that the whole text shares, or reports why that fails. An
/// exceeded budget is reported only once.
fn compile(at: &DocumentCursor<'_>, regex: &NameRegex) -> Option<()> {
    let mut budget = at.report.expressions.borrow_mut();
    let is_reported = budget.is_exceeded() && at.report.count() > 0;
    match budget.compile(regex) {
        Ok(()) => Some(()),
        Err(InvalidRegex::OverBudget) if is_reported => None,
        Err(error) => at.fail(format!("`{}` {error}", at.text()), error.remedy()),
    }
}

/// Tries the rewrites of a rule on one table. The precheck applies them to every table.
pub(super) fn check_rewrites(at: &DocumentCursor<'_>, rule: &ObjectRule, database: &str) {
    // Skip the check after an earlier problem or with an overlong database name, because the topic
    // template could then expand to any length.
    if rule.topic_rewrites.is_empty() || at.report.count() > 0 || database.len() > MAX_LENGTH {
        return;
    }
    if let Err(error) = sample_topic(rule, database) {
        at.key("topicRewrites").error(error.to_string(), error.remedy());
    }
}

/// Returns the topic of the table with the longest name. Unknown names count as one letter.
fn sample_topic(rule: &ObjectRule, database: &str) -> Result<String, MatchError> {
    const UNKNOWN: &str = "x";
    let unknown = TableName { schema: UNKNOWN.to_owned(), table: UNKNOWN.to_owned() };
    let longest = rule.tables.iter().max_by_key(|table| table.schema.len() + table.table.len());
    let database = if database.is_empty() { UNKNOWN } else { database };
    let topic = rule.topic_of(database, longest.unwrap_or(&unknown))?;
    if rule.routes_rows() {
        return TopicRewrite::apply_all(
            &rule.topic_rewrites,
            topic.replace(Outbox::ROUTE, UNKNOWN),
        );
    }
    Ok(topic)
}
