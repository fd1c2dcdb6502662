//! SQL identifier quoting.

use tidewire_shared::documents::spec::TableName;

/// Quotes an SQL identifier unconditionally, so that it cannot be parsed as a keyword or other SQL.
#[must_use]
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A table's qualified name, quoted.
#[must_use]
pub fn qualified(table: &TableName) -> String {
    format!("{}.{}", identifier(&table.schema), identifier(&table.table))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_quotes_are_escaped() {
        assert_eq!(identifier("orders"), "\"orders\"");
        assert_eq!(identifier("a\"; DROP TABLE b; --"), "\"a\"\"; DROP TABLE b; --\"");
    }
}
