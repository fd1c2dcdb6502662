//! Parses table and column names as PostgreSQL does: unquoted names fold to lower case, quoted
//! names are exact.
//!
//! <https://www.postgresql.org/docs/current/sql-syntax-lexical.html#SQL-SYNTAX-IDENTIFIERS>

use tidewire_shared::spec::{NamePattern, TableName, TablePattern};

use super::cursor::{Cursor, ParseResult};

/// PostgreSQL truncates longer identifiers (NAMEDATALEN - 1).
const MAX_IDENTIFIER_BYTES: usize = 63;

/// Parses `schema.table`. In unquoted parts, `*` and `?` are wildcards.
pub(super) fn table_pattern(cursor: &Cursor<'_>) -> ParseResult<TablePattern> {
    let mut parts = identifiers(cursor, cursor.non_empty_text()?, Wildcards::Allowed)?.into_iter();
    match (parts.next(), parts.next(), parts.next()) {
        (Some(schema), Some(table), None) => Ok(TablePattern { schema, table }),
        (Some(table), None, None) => cursor.error(
            "has no schema",
            format!("qualify it with a schema, such as public.{}", pattern(&table)),
        ),
        _ => cursor.error("has more than two parts", "use SCHEMA.TABLE"),
    }
}

/// Parses `schema.table`, rejecting wildcards.
pub(super) fn table(cursor: &Cursor<'_>) -> ParseResult<TableName> {
    match table_pattern(cursor)? {
        TablePattern { schema: NamePattern::Exact(schema), table: NamePattern::Exact(table) } => {
            Ok(TableName { schema, table })
        }
        _ => cursor.error("must not be a pattern", "specify a single table"),
    }
}

/// Formats a pattern in the syntax of [`table_pattern`].
pub(super) fn pattern(name: &NamePattern) -> String {
    match name {
        NamePattern::Exact(name) => quoted(name),
        NamePattern::Glob(glob) => glob.clone(),
    }
}

/// Whether unquoted names may contain `*` and `?`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wildcards {
    Allowed,
    Refused,
}

/// Reads one column name.
pub(super) fn column(cursor: &Cursor<'_>) -> ParseResult<String> {
    let mut parts = identifiers(cursor, cursor.non_empty_text()?, Wildcards::Refused)?;
    match (parts.pop(), parts.is_empty()) {
        (Some(NamePattern::Exact(column)), true) => Ok(column),
        _ => cursor.error(
            "is not a single column name",
            "use the unqualified column name, in quotes if it contains a dot",
        ),
    }
}

/// Quotes a name if necessary, so that [`column`] and [`table`] parse it unchanged.
pub(super) fn quoted(name: &str) -> String {
    let first = name.bytes().next().is_some_and(|b| b.is_ascii_lowercase() || b == b'_');
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_' || b == b'$';
    if first && name.bytes().all(plain) {
        return name.to_owned();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn identifiers(
    cursor: &Cursor<'_>,
    text: &str,
    wildcards: Wildcards,
) -> ParseResult<Vec<NamePattern>> {
    let mut parts = Vec::new();
    let mut rest = text;
    loop {
        let (part, after) = match rest.strip_prefix('"') {
            Some(inner) => {
                let (name, after) = in_quotes(cursor, inner)?;
                (NamePattern::Exact(name), after)
            }
            None => bare(cursor, rest, wildcards)?,
        };
        let (NamePattern::Exact(name) | NamePattern::Glob(name)) = &part;
        if name.len() > MAX_IDENTIFIER_BYTES {
            return cursor.error(
                format_args!("`{name}` is longer than 63 bytes"),
                "use the truncated name shown in pg_class",
            );
        }
        parts.push(part);
        if after.is_empty() {
            return Ok(parts);
        }
        let Some(next) = after.strip_prefix('.') else {
            return cursor
                .error("has characters after the closing quote", "separate the parts with a dot");
        };
        rest = next;
    }
}

/// Parses up to the closing quote, unescaping `""`. Returns the name and the remaining input.
fn in_quotes<'t>(cursor: &Cursor<'_>, text: &'t str) -> ParseResult<(String, &'t str)> {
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
                return cursor.error("has an empty part", "use SCHEMA.TABLE");
            }
            None => return Ok((name, after)),
        }
    }
    cursor
        .error("is missing a closing quote", "close the quote, and escape embedded quotes as \"\"")
}

/// Parses an unquoted name up to the next dot. Returns it in lower case, with the remaining input.
fn bare<'t>(
    cursor: &Cursor<'_>,
    text: &'t str,
    wildcards: Wildcards,
) -> ParseResult<(NamePattern, &'t str)> {
    let end = text.find('.').unwrap_or(text.len());
    let (name, after) = text.split_at_checked(end).unwrap_or((text, ""));
    let is_wildcard = |c: char| wildcards == Wildcards::Allowed && matches!(c, '*' | '?');
    let starts = |c: char| c.is_alphabetic() || c == '_' || is_wildcard(c);
    let continues = |c: char| c.is_alphanumeric() || c == '_' || c == '$' || is_wildcard(c);
    match name.chars().next() {
        None => cursor.error("has an empty part", "use SCHEMA.TABLE"),
        Some(first) if starts(first) && name.chars().all(continues) => {
            let folded = name.to_ascii_lowercase();
            let is_glob = name.contains(is_wildcard);
            let form = if is_glob { NamePattern::Glob } else { NamePattern::Exact };
            Ok((form(folded), after))
        }
        Some(_)
            if wildcards == Wildcards::Allowed
                && name.contains(['(', '|', '[', '\\', '^', '+']) =>
        {
            cursor.error(
                format_args!("`{name}` is not a valid unquoted name"),
                "patterns are globs, not regular expressions: use * and ?, or list the tables",
            )
        }
        Some(_) => {
            let whole = cursor.non_empty_text()?.replacen(name, &quoted(name), 1);
            cursor.error(
                format_args!("`{name}` is not a valid unquoted name"),
                format!("put it in quotes: '{whole}'"),
            )
        }
    }
}
