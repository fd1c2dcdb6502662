//! Rules that select, filter and rename the tables of a CDC task.

use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Mask, MatchError, NameRegex, Outbox, TopicRewrite, TopicRule, fill, try_any, try_find,
};
use crate::documents::schema::{Column, RowFilter, TableTopic, Tables, distinct, non_empty};
use crate::documents::topic_name;

/// A set of tables and their replication settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ObjectRule {
    /// Tables to replicate, as `schema.table`. In a document, an entry with `*` or `?` is a
    /// pattern, which also selects tables created later. So is a regular expression for
    /// `SCHEMA.TABLE` between slashes.
    #[schemars(with = "Tables", transform = non_empty())]
    pub tables: Vec<TableName>,
    /// The entries of the `tables` key that are patterns.
    #[serde(default)]
    #[schemars(skip)]
    pub patterns: Vec<TablePattern>,
    /// Tables that the patterns must not select.
    #[serde(default)]
    pub exclude: Vec<TablePattern>,
    /// Target topic. `{database}`, `{schema}` and `{table}` are replaced by the source names.
    #[serde(default = "ObjectRule::default_topic")]
    #[schemars(with = "TableTopic")]
    pub topic: String,
    /// Whether a character outside ASCII becomes `_u` and its code point in the topic, instead of
    /// `_`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub escape_names: bool,
    /// Name overrides used in records.
    #[serde(default)]
    pub rename: Rename,
    /// Columns to replicate.
    #[serde(default)]
    pub columns: ColumnChoice,
    /// SQL row filter. By default, all rows are replicated.
    #[serde(default)]
    #[schemars(rename = "where", with = "RowFilter")]
    pub filter: String,
    /// Operations to replicate.
    #[serde(default)]
    #[schemars(transform = non_empty())]
    pub operations: Operations,
    /// Partitioning columns for `partition: by_primary_key`. Defaults to the key columns.
    #[serde(default)]
    #[schemars(with = "Vec<Column>", transform = distinct())]
    pub partition_by: Vec<String>,
    /// Renames applied to the topic, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topic_rewrites: Vec<TopicRewrite>,
    /// Masks for column values. The first that selects a column applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub masks: Vec<Mask>,
    /// Delivers each new row as an event, to a topic that may contain `{route}`. Requires
    /// `debezium_json`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outbox: Option<Box<Outbox>>,
}

impl ObjectRule {
    /// Default for [`ObjectRule::topic`].
    pub const DEFAULT_TOPIC: &str = "{database}.{schema}.{table}";

    fn default_topic() -> String {
        Self::DEFAULT_TOPIC.to_owned()
    }

    /// Whether each row chooses its topic, so that the tables have none of their own.
    #[must_use]
    pub fn routes_rows(&self) -> bool {
        self.topic.contains(Outbox::ROUTE)
    }

    /// Applies [`Self::escape_names`] to the name of a database, a schema or a table.
    #[must_use]
    pub fn escaped(&self, name: &str) -> String {
        if self.escape_names { topic_name::escape(name) } else { name.to_owned() }
    }

    /// Applies [`Self::escape_names`] to a glob. An escaped character is longer, so `?` then stands
    /// for one or more characters.
    #[must_use]
    pub fn escaped_glob(&self, glob: &str) -> String {
        if self.escape_names {
            topic_name::escape(glob).replace('?', "?*")
        } else {
            glob.to_owned()
        }
    }

    /// Returns the topic of a table. Substituted characters that Kafka does not allow become `_`.
    /// If the rule [routes rows](Self::routes_rows), the result still has `{route}` and is not
    /// rewritten.
    ///
    /// # Errors
    /// If a rewrite fails.
    pub fn topic_of(&self, database: &str, table: &TableName) -> Result<String, MatchError> {
        let mut topic = fill(&self.topic, |variable| match variable {
            "database" => topic_name::sanitize(&self.escaped(database)),
            "schema" => topic_name::sanitize(&self.escaped(&table.schema)),
            "table" => topic_name::sanitize(&self.escaped(&table.table)),
            other => format!("{{{other}}}"),
        });
        if self.routes_rows() {
            return Ok(topic);
        }

        // Truncate to Kafka's limit, because an escaped name can have three times the bytes of the
        // original.
        if self.escape_names {
            topic = topic.chars().take(topic_name::MAX_LENGTH).collect();
        }
        TopicRewrite::apply_all(&self.topic_rewrites, topic)
    }

    /// Whether one of `rules` lists the table by its name, as opposed to matching it by a pattern.
    #[must_use]
    pub fn is_listed(rules: &[Self], name: &TableName) -> bool {
        rules.iter().any(|rule| rule.tables.contains(name))
    }

    /// Returns the index of a table's rule: one that names it, otherwise the first with a matching
    /// pattern.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn index_of(rules: &[Self], name: &TableName) -> Result<Option<usize>, MatchError> {
        if let Some(named) = rules.iter().position(|rule| rule.tables.contains(name)) {
            return Ok(Some(named));
        }
        let matches =
            |patterns: &[TablePattern]| try_any(patterns, |pattern| pattern.matches(name));
        let found = try_find(rules.iter().enumerate(), |(_, rule)| {
            Ok(matches(&rule.patterns)? && !matches(&rule.exclude)?)
        })?;
        Ok(found.map(|(index, _)| index))
    }

    /// Returns the rule at [`Self::index_of`].
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn find<'r>(rules: &'r [Self], name: &TableName) -> Result<Option<&'r Self>, MatchError> {
        Ok(Self::index_of(rules, name)?.and_then(|index| rules.get(index)))
    }
}

/// A table by its schema and name, as PostgreSQL stores them (no quotes).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TableName {
    /// Schema.
    pub schema: String,
    /// Table.
    pub table: String,
}

impl TableName {
    /// The schema of a table name that has none.
    pub const DEFAULT_SCHEMA: &str = "public";

    /// Returns every table name that is displayed as `text`. There are several if the schema or the
    /// table has a dot in its name: `a.b.c` can be `a."b.c"` or `"a.b".c`.
    pub fn displayed_as(text: &str) -> impl Iterator<Item = Self> {
        text.match_indices('.').map(move |(dot, _)| {
            let (schema, _) = text.split_at(dot);
            let (_, table) = text.split_at(dot + 1);
            Self { schema: schema.to_owned(), table: table.to_owned() }
        })
    }

    /// Returns the name as a document writes it.
    #[must_use]
    pub fn quoted(&self) -> String {
        format!("{}.{}", quote_identifier(&self.schema), quote_identifier(&self.table))
    }

    /// Whether one of `expressions` matches `SCHEMA.TABLE.COLUMN`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn has_match(&self, column: &str, expressions: &[NameRegex]) -> Result<bool, MatchError> {
        try_any(expressions, |expression| expression.matches(&format!("{self}.{column}")))
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.schema, self.table)
    }
}

/// Quotes the name of a schema, table or column if necessary, so that a document reads it
/// unchanged.
#[must_use]
pub fn quote_identifier(name: &str) -> String {
    let has_plain_start = name.bytes().next().is_some_and(|b| b.is_ascii_lowercase() || b == b'_');
    let is_plain = name
        .bytes()
        .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'$');
    if has_plain_start && is_plain {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Matches tables by schema and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TablePattern {
    /// Schema pattern.
    pub schema: NamePattern,
    /// Table name pattern. A regular expression must match `SCHEMA.TABLE`, and leaves `schema` as
    /// `*`.
    pub table: NamePattern,
}

impl TablePattern {
    /// Returns the pattern for the tables whose `SCHEMA.TABLE` matches `regex`.
    #[must_use]
    pub fn regex(regex: NameRegex) -> Self {
        Self { schema: NamePattern::Glob("*".to_owned()), table: NamePattern::Regex(regex) }
    }

    /// Whether `name` matches.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn matches(&self, name: &TableName) -> Result<bool, MatchError> {
        match &self.table {
            NamePattern::Regex(regex) => regex.matches(&name.to_string()),
            table => Ok(self.schema.matches(&name.schema)? && table.matches(&name.table)?),
        }
    }
}

/// An exact name, a glob or a regular expression.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NamePattern {
    /// Matches only this name.
    Exact(String),
    /// `*` matches any number of characters, and `?` matches one.
    Glob(String),
    /// A regular expression, written between slashes. Allowed only for topics and tables.
    Regex(NameRegex),
}

impl fmt::Display for TablePattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.table.is_regex() {
            self.table.fmt(out)
        } else {
            write!(out, "{}.{}", self.schema, self.table)
        }
    }
}

/// Formats the pattern without quotes, for messages.
impl fmt::Display for NamePattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) | Self::Glob(name) => out.write_str(name),
            Self::Regex(regex) => write!(out, "/{}/", regex.as_str()),
        }
    }
}

impl NamePattern {
    /// Returns a glob if `text` has a wildcard, and otherwise an exact name.
    #[must_use]
    pub fn name_or_glob(text: &str) -> Self {
        let form = if text.contains(['*', '?']) { Self::Glob } else { Self::Exact };
        form(text.to_owned())
    }

    /// Parses a topic name, a glob or `/REGEX/`. It does not validate the expression.
    #[must_use]
    pub fn parse_topic(text: &str) -> Self {
        match text.strip_prefix('/').and_then(|rest| rest.strip_suffix('/')) {
            Some(regex) => Self::Regex(regex.to_owned().into()),
            None => Self::name_or_glob(text),
        }
    }

    /// Whether `text` is a glob or `/REGEX/` instead of the name of one topic.
    #[must_use]
    pub fn is_topic_pattern(text: &str) -> bool {
        text.contains(['*', '?', '/'])
    }

    /// Returns the text of a pattern for the names that a `rename` template gives to matching
    /// topics.
    #[must_use]
    pub fn renamed(&self, template: &str) -> String {
        match self {
            Self::Exact(text) | Self::Glob(text) => template.replace(TopicRule::SAME_NAME, text),
            Self::Regex(regex) => format!("/{}/", regex.renamed(template)),
        }
    }

    /// Returns a name that matches.
    #[must_use]
    pub fn example(&self) -> Option<String> {
        match self {
            Self::Exact(name) => Some(name.clone()),
            Self::Glob(glob) => Some(glob.replace('*', "any").replace('?', "x")),
            Self::Regex(regex) => regex.example(),
        }
    }

    /// Whether this is a regular expression.
    #[must_use]
    pub fn is_regex(&self) -> bool {
        matches!(self, Self::Regex(_))
    }

    /// Whether `name` matches.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn matches(&self, name: &str) -> Result<bool, MatchError> {
        match self {
            Self::Exact(exact) => Ok(exact == name),
            Self::Glob(glob) => Ok(glob_matches(glob, name)),
            Self::Regex(regex) => regex.matches(name),
        }
    }
}

/// Matches a glob, backtracking only to the last `*`. Runs in linear time for typical names.
#[must_use]
pub fn glob_matches(glob: &str, name: &str) -> bool {
    let glob: Vec<char> = glob.chars().collect();
    let name: Vec<char> = name.chars().collect();
    let mut glob_index = 0;
    let mut name_index = 0;
    // The index of the last `*` in the glob, and the index in the name at which its match ends.
    let mut last_star: Option<(usize, usize)> = None;
    while name_index < name.len() {
        match glob.get(glob_index) {
            Some('*') => {
                last_star = Some((glob_index, name_index));
                glob_index += 1;
            }
            Some(c) if *c == '?' || name.get(name_index) == Some(c) => {
                glob_index += 1;
                name_index += 1;
            }
            _ => {
                // Let the last `*` match one more character, and try the rest again.
                let Some((star_index, match_end)) = last_star else { return false };
                last_star = Some((star_index, match_end + 1));
                glob_index = star_index + 1;
                name_index = match_end + 1;
            }
        }
    }
    glob.get(glob_index..).unwrap_or_default().iter().all(|c| *c == '*')
}

/// Names to use in records instead of the source names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Rename {
    /// Replacement database name.
    pub database: Option<String>,
    /// Replacement schema name.
    pub schema: Option<String>,
    /// Replacement table name.
    pub table: Option<String>,
    /// Replacement column names, by source name.
    pub columns: BTreeMap<String, String>,
}

/// The columns to replicate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct ColumnChoice {
    /// Columns to include. Empty selects all.
    #[schemars(with = "Vec<Column>", transform = distinct())]
    pub include: Vec<String>,
    /// Columns to exclude. Cannot be combined with `include`.
    #[schemars(with = "Vec<Column>", transform = distinct())]
    pub exclude: Vec<String>,
    /// Regular expressions for `SCHEMA.TABLE.COLUMN` to include. Cannot be combined with `include`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub include_matching: Vec<NameRegex>,
    /// Regular expressions for `SCHEMA.TABLE.COLUMN` to exclude.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude_matching: Vec<NameRegex>,
}

impl ColumnChoice {
    /// Whether a column of `table` is replicated.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn selects(&self, table: &TableName, column: &str) -> Result<bool, MatchError> {
        let includes_all = self.include.is_empty() && self.include_matching.is_empty();
        let is_included = includes_all
            || self.include.iter().any(|name| name == column)
            || table.has_match(column, &self.include_matching)?;
        Ok(is_included && !self.excludes(table, column)?)
    }

    /// Whether `exclude` or `excludeMatching` names a column of `table`.
    ///
    /// # Errors
    /// If an expression cannot be evaluated.
    pub fn excludes(&self, table: &TableName, column: &str) -> Result<bool, MatchError> {
        Ok(self.exclude.iter().any(|name| name == column)
            || table.has_match(column, &self.exclude_matching)?)
    }
}

/// The operations to replicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Operations {
    /// Inserts.
    pub insert: bool,
    /// Updates.
    pub update: bool,
    /// Deletes.
    pub delete: bool,
    /// Truncates.
    pub truncate: bool,
}

impl Default for Operations {
    fn default() -> Self {
        Self { insert: true, update: true, delete: true, truncate: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn globs_match_wildcards() {
        let matches = |glob: &str, name| NamePattern::Glob(glob.to_owned()).matches(name).unwrap();
        assert!(matches("order_*", "order_") && matches("order_*", "order_7") && matches("*", ""));
        assert!(matches("*a*b", "xaab") && matches("a?c", "abc") && matches("**", "é"));
        assert!(!matches("order_*", "orders") && !matches("a?c", "ac") && !matches("*a*b", "ba"));
        assert!(!NamePattern::Exact("order_*".to_owned()).matches("order_7").unwrap());
    }
}
