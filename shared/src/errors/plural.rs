//! Formats counts and lists in messages.

use std::fmt;

/// Maximum entries in an inline list, to keep messages readable.
pub const MAX_LISTED: usize = 3;

/// Formats a count followed by a noun with a regular plural.
#[must_use]
pub fn counted(count: impl fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let plural = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Joins up to `limit` entries, and appends the number omitted.
#[must_use]
pub fn join_truncated(entries: &[String], limit: usize, separator: &str) -> String {
    let first = entries.get(..limit).unwrap_or(entries).join(separator);
    match entries.len().saturating_sub(limit) {
        0 => first,
        more => format!("{first}{separator}and {more} more"),
    }
}
