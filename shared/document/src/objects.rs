//! Parses the `objects` section of a `postgres_to_kafka` document, which maps tables to topics.

use std::collections::{BTreeMap, BTreeSet};

use tidewire_shared::filter::{Expression, SUPPORTED_SYNTAX};
use tidewire_shared::spec::{
    ColumnChoice, NamePattern, ObjectRule, Operations, PartitionPolicy, Rename, TableName,
    TablePattern,
};

use super::cursor::{Cursor, Keys, ParseResult};
use super::table_name::{column, table_pattern};

const KEYS: &[&str] =
    &["tables", "exclude", "topic", "rename", "columns", "where", "operations", "partitionBy"];

pub(super) fn objects(
    cursor: &Cursor<'_>,
    policy: PartitionPolicy,
) -> ParseResult<Vec<ObjectRule>> {
    let mut seen = BTreeSet::new();
    cursor.non_empty_list()?.iter().map(|cursor| rule(cursor, policy, &mut seen)).collect()
}

fn rule(
    cursor: &Cursor<'_>,
    policy: PartitionPolicy,
    seen: &mut BTreeSet<TableName>,
) -> ParseResult<ObjectRule> {
    let keys = cursor.keys(KEYS)?;
    let (named, patterns) = tables(&keys.require("tables")?, seen)?;
    let rule = ObjectRule {
        exclude: keys.get_or("exclude", Vec::new(), |at| exclusions(at, &named, &patterns))?,
        tables: named,
        patterns,
        topic: topic(&keys.require("topic")?)?,
        rename: keys.get_or("rename", Rename::default(), rename)?,
        columns: keys.get_or("columns", ColumnChoice::default(), columns)?,
        filter: keys.get_or("where", String::new(), condition)?,
        operations: keys.get_or("operations", Operations::default(), operations)?,
        partition_by: partition_by(&keys, policy)?,
    };
    let excluded = rule.partition_by.iter().find(|name| !is_included(&rule.columns, name));
    if let (Some(name), Some(at)) = (excluded, keys.get("partitionBy")) {
        let problem = format_args!("column {name} is excluded by `columns`");
        return at.error(problem, "include it, or partition by another column");
    }
    Ok(rule)
}

fn is_included(columns: &ColumnChoice, name: &String) -> bool {
    (columns.include.is_empty() || columns.include.contains(name))
        && !columns.exclude.contains(name)
}

/// Validates the syntax of a `where` condition. The precheck verifies that its columns exist.
fn condition(cursor: &Cursor<'_>) -> ParseResult<String> {
    let text = cursor.non_empty_text()?;
    match Expression::parse(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => {
            let (problem, remedy) = error.split_once("; ").unwrap_or((&error, SUPPORTED_SYNTAX));
            cursor.error(problem, remedy)
        }
    }
}

/// Splits `tables` into exact names and patterns. An exact name may appear in only one rule.
fn tables(
    cursor: &Cursor<'_>,
    seen: &mut BTreeSet<TableName>,
) -> ParseResult<(Vec<TableName>, Vec<TablePattern>)> {
    let (mut tables, mut patterns) = (Vec::new(), Vec::new());
    for at in cursor.non_empty_list()? {
        match table_pattern(&at)? {
            TablePattern {
                schema: NamePattern::Exact(schema),
                table: NamePattern::Exact(table),
            } => {
                let name = TableName { schema, table };
                if !seen.insert(name.clone()) {
                    return at
                        .error(format_args!("{name} is listed twice"), "list each table once");
                }
                tables.push(name);
            }
            pattern => patterns.push(pattern),
        }
    }
    Ok((tables, patterns))
}

/// Parses `exclude`, which applies only to patterns. Listing and excluding the same exact name is
/// an error.
fn exclusions(
    cursor: &Cursor<'_>,
    named: &[TableName],
    patterns: &[TablePattern],
) -> ParseResult<Vec<TablePattern>> {
    let mut excluded = Vec::new();
    for at in cursor.list()? {
        let exclusion = table_pattern(&at)?;
        // An exact name in `tables` takes precedence over an exclusion pattern.
        let exact = |name: &&TableName| {
            exclusion.schema == NamePattern::Exact(name.schema.clone())
                && exclusion.table == NamePattern::Exact(name.table.clone())
        };
        if let Some(name) = named.iter().find(exact) {
            return at.error(
                format_args!("{name} is also listed in `tables`"),
                "remove it from one of the lists",
            );
        }
        excluded.push(exclusion);
    }
    if patterns.is_empty() && !excluded.is_empty() {
        return cursor.error("has no effect unless `tables` contains a pattern", "remove it");
    }
    Ok(excluded)
}

fn partition_by(keys: &Keys<'_>, policy: PartitionPolicy) -> ParseResult<Vec<String>> {
    let Some(cursor) = keys.get("partitionBy") else { return Ok(Vec::new()) };
    let columns = column_names(&cursor)?;
    if !columns.is_empty() && policy != PartitionPolicy::ByPrimaryKey {
        return cursor.error(
            "has no effect with this partition policy",
            "set partition: by_primary_key, or remove it",
        );
    }
    Ok(columns)
}

fn column_names(cursor: &Cursor<'_>) -> ParseResult<Vec<String>> {
    let mut columns = Vec::new();
    for at in cursor.list()? {
        let name = column(&at)?;
        if columns.contains(&name) {
            return at
                .error(format_args!("column {name} is listed twice"), "list each column once");
        }
        columns.push(name);
    }
    Ok(columns)
}

fn rename(cursor: &Cursor<'_>) -> ParseResult<Rename> {
    let keys = cursor.keys(&["database", "schema", "table", "columns"])?;
    let name = |key| -> ParseResult<Option<String>> {
        keys.get(key).map(|at| Ok(at.non_empty_text()?.to_owned())).transpose()
    };
    let mut columns = BTreeMap::new();
    if let Some(cursor) = keys.get("columns") {
        for (from, to) in cursor.entries()? {
            let to_name = to.non_empty_text()?.to_owned();
            if columns.values().any(|taken| *taken == to_name) {
                return to.error(
                    "renames two columns to the same name",
                    "give each column a unique name",
                );
            }
            columns.insert(from.to_owned(), to_name);
        }
    }
    Ok(Rename {
        database: name("database")?,
        schema: name("schema")?,
        table: name("table")?,
        columns,
    })
}

fn columns(cursor: &Cursor<'_>) -> ParseResult<ColumnChoice> {
    let keys = cursor.keys(&["include", "exclude"])?;
    let choice = ColumnChoice {
        include: keys.get_or("include", Vec::new(), column_names)?,
        exclude: keys.get_or("exclude", Vec::new(), column_names)?,
    };
    if !choice.include.is_empty() && !choice.exclude.is_empty() {
        return cursor.error("has both include and exclude", "keep one of them");
    }
    Ok(choice)
}

fn operations(cursor: &Cursor<'_>) -> ParseResult<Operations> {
    let none = Operations { insert: false, update: false, delete: false, truncate: false };
    let mut operations = none;
    for at in cursor.non_empty_list()? {
        let keywords = [
            ("insert", "insert"),
            ("update", "update"),
            ("delete", "delete"),
            ("truncate", "truncate"),
        ];
        match at.keyword(&keywords)? {
            "insert" => operations.insert = true,
            "update" => operations.update = true,
            "delete" => operations.delete = true,
            _ => operations.truncate = true,
        }
    }
    Ok(operations)
}

/// Parses a topic name or name template.
fn topic(cursor: &Cursor<'_>) -> ParseResult<String> {
    let (text, plain) = cursor.template(&["database", "schema", "table"])?;
    validate_topic(cursor, text, &plain)
}

/// Parses a valid topic name that is not reserved by Kafka or Tidewire.
pub(super) fn topic_name(cursor: &Cursor<'_>) -> ParseResult<String> {
    let text = cursor.non_empty_text()?;
    validate_topic(cursor, text, text)
}

/// Validates a topic name and rejects internal topics. `plain` is `text` with template variables
/// substituted.
pub(super) fn validate_topic(cursor: &Cursor<'_>, text: &str, plain: &str) -> ParseResult<String> {
    validate_name(cursor, text, plain)?;
    if matches!(text, "__tidewire_positions" | "__consumer_offsets" | "__transaction_state") {
        return cursor.error(format_args!("{text} is an internal topic"), "choose another topic");
    }
    Ok(text.to_owned())
}

/// Checks `plain` against Kafka's topic naming rules. Errors quote the original `text`.
pub(super) fn validate_name(cursor: &Cursor<'_>, text: &str, plain: &str) -> ParseResult<()> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    if plain.len() > 249 || matches!(plain, "." | "..") || !plain.bytes().all(is_allowed) {
        return cursor.error(
            format_args!("`{text}` is not a valid topic name"),
            "use at most 249 characters from a-z, A-Z, 0-9, `.`, `_` and `-`",
        );
    }
    Ok(())
}
