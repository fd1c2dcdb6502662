//! Parses table and column names as PostgreSQL does: unquoted names fold to lower case, quoted
//! names are exact.
//!
//! <https://www.postgresql.org/docs/current/sql-syntax-lexical.html#SQL-SYNTAX-IDENTIFIERS>

use tidewire_shared::documents::schema::{Column, Tables};
use tidewire_shared::documents::spec::{NamePattern, TableName, TablePattern, quote_identifier};

use super::expression;
use crate::DocumentProblem;
use crate::registry::RuleRegistry;

/// PostgreSQL truncates longer identifiers (NAMEDATALEN - 1).
const MAX_IDENTIFIER_BYTES: usize = 63;

pub(super) fn register(types: &mut RuleRegistry) {
    types.of::<Column>().parse(column).write(|name: String| quote_identifier(&name));
    types.of::<TableName>().parse(table).write(|name: TableName| name.quoted());
    types
        .of::<TablePattern>()
        .parse(table_pattern)
        .read(|at, entry: TablePattern| expression::check_pattern(at, &entry.table).map(|()| entry))
        .write(|entry: TablePattern| {
            if entry.table.is_regex() {
                entry.to_string()
            } else {
                format!("{}.{}", pattern(&entry.schema), pattern(&entry.table))
            }
        });
    types
        .of::<Tables>()
        .form(|_, mut patterns: Vec<TablePattern>| {
            let names: Vec<_> = patterns.iter().filter_map(exact).collect();
            patterns.retain(|pattern| exact(pattern).is_none());
            Some((names, patterns))
        })
        .write(|(names, patterns): (Vec<TableName>, Vec<TablePattern>)| {
            let names = names.into_iter().map(|name| TablePattern {
                schema: NamePattern::Exact(name.schema),
                table: NamePattern::Exact(name.table),
            });
            names.chain(patterns).collect::<Vec<_>>()
        });
}

fn invalid<T>(problem: impl AsRef<str>, remedy: impl AsRef<str>) -> Result<T, DocumentProblem> {
    Err(DocumentProblem::new(problem, remedy))
}

/// Parses `/REGEX/` or `schema.table`. In unquoted parts, `*` and `?` are wildcards.
fn table_pattern(text: &str) -> Result<TablePattern, DocumentProblem> {
    if text.len() > 2 && text.starts_with('/') && text.ends_with('/') {
        return Ok(TablePattern::regex(expression::parse(text)));
    }
    let mut parts = identifiers(text, Wildcards::Allowed)?.into_iter();
    match (parts.next(), parts.next(), parts.next()) {
        (Some(schema), Some(table), None) => Ok(TablePattern { schema, table }),
        (Some(table), None, None) => invalid(
            "has no schema",
            format!("qualify it with a schema, such as public.{}", pattern(&table)),
        ),
        _ => invalid("has more than two parts", "use SCHEMA.TABLE"),
    }
}

/// Parses `schema.table`, rejecting wildcards.
pub(super) fn table(text: &str) -> Result<TableName, DocumentProblem> {
    exact(&table_pattern(text)?)
        .ok_or_else(|| DocumentProblem::new("must not be a pattern", "specify a single table"))
}

/// Parses `table` or `schema.table` as SQL does. Returns the schema, if there is one, and the
/// table.
///
/// # Errors
/// If `text` is not the name of a single table.
pub fn parse_table_reference(text: &str) -> Result<(Option<String>, String), DocumentProblem> {
    let mut parts =
        identifiers(text, Wildcards::Refused)?.into_iter().map(|identifier| identifier.to_string());
    match (parts.next_back(), parts.next_back(), parts.next()) {
        (Some(table), schema, None) => Ok((schema, table)),
        _ => invalid("has more than two parts", "use TABLE or SCHEMA.TABLE"),
    }
}

/// Returns the table of a pattern without wildcards.
pub(super) fn exact(pattern: &TablePattern) -> Option<TableName> {
    let (NamePattern::Exact(schema), NamePattern::Exact(table)) = (&pattern.schema, &pattern.table)
    else {
        return None;
    };
    Some(TableName { schema: schema.clone(), table: table.clone() })
}

/// Formats a pattern in the syntax of [`table_pattern`].
fn pattern(name: &NamePattern) -> String {
    match name {
        NamePattern::Exact(name) => quote_identifier(name),
        NamePattern::Glob(_) | NamePattern::Regex(_) => name.to_string(),
    }
}

/// Whether unquoted names may contain `*` and `?`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wildcards {
    Allowed,
    Refused,
}

/// Reads one column name.
fn column(text: &str) -> Result<String, DocumentProblem> {
    let mut parts = identifiers(text, Wildcards::Refused)?;
    match (parts.pop(), parts.is_empty()) {
        (Some(NamePattern::Exact(column)), true) => Ok(column),
        _ => invalid(
            "is not a single column name",
            "use the unqualified column name, in quotes if it contains a dot",
        ),
    }
}

fn identifiers(text: &str, wildcards: Wildcards) -> Result<Vec<NamePattern>, DocumentProblem> {
    let mut parts = Vec::new();
    let mut rest = text;
    loop {
        let (part, after) = match rest.strip_prefix('"') {
            Some(inner) => {
                let (name, after) = in_quotes(inner)?;
                (NamePattern::Exact(name), after)
            }
            None => bare(text, rest, wildcards)?,
        };

        let name = part.to_string();
        if name.len() > MAX_IDENTIFIER_BYTES {
            return invalid(
                format!("`{name}` is longer than 63 bytes"),
                "use the truncated name shown in pg_class",
            );
        }
        parts.push(part);

        if after.is_empty() {
            return Ok(parts);
        }
        let Some(next) = after.strip_prefix('.') else {
            return invalid(
                "has characters after the closing quote",
                "separate the parts with a dot",
            );
        };
        rest = next;
    }
}

/// Parses up to the closing quote, unescaping `""`. Returns the name and the remaining input.
fn in_quotes(text: &str) -> Result<(String, &str), DocumentProblem> {
    let mut name = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('"') {
        name.push_str(before);
        match after.strip_prefix('"') {
            Some(more) => {
                name.push('"');
                rest = more;
            }
            None if name.is_empty() => {
                return invalid("has an empty part", "use SCHEMA.TABLE");
            }
            None => return Ok((name, after)),
        }
    }
    invalid("is missing a closing quote", "close the quote, and escape embedded quotes as \"\"")
}

/// Parses an unquoted name up to the next dot. Returns it in lower case, with the remaining input.
fn bare<'t>(
    whole: &str,
    text: &'t str,
    wildcards: Wildcards,
) -> Result<(NamePattern, &'t str), DocumentProblem> {
    let end = text.find('.').unwrap_or(text.len());
    let (name, after) = text.split_at_checked(end).unwrap_or((text, ""));
    let is_wildcard = |c: char| wildcards == Wildcards::Allowed && matches!(c, '*' | '?');
    let has_valid_start =
        name.starts_with(|c: char| c.is_alphabetic() || c == '_' || is_wildcard(c));
    let has_valid_characters =
        name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '$' || is_wildcard(c));

    match name.chars().next() {
        None => invalid("has an empty part", "use SCHEMA.TABLE"),
        Some(_) if has_valid_start && has_valid_characters => {
            let folded = name.to_ascii_lowercase();
            let is_glob = name.contains(is_wildcard);
            let form = if is_glob { NamePattern::Glob } else { NamePattern::Exact };
            Ok((form(folded), after))
        }
        Some(_)
            if wildcards == Wildcards::Allowed
                && name.contains(['(', '|', '[', '\\', '^', '+']) =>
        {
            invalid(
                format!("`{name}` is not a valid unquoted name"),
                format!(
                    "write a regular expression between slashes: '/{}/'",
                    whole.trim_matches('/')
                ),
            )
        }
        Some(_) => {
            let whole = whole.replacen(name, &quote_identifier(name), 1);
            invalid(
                format!("`{name}` is not a valid unquoted name"),
                format!("put it in quotes: '{whole}'"),
            )
        }
    }
}
