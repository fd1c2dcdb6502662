//! Quotes identifiers and literals for SQL.
//!
//! Replication commands and DDL cannot take names as parameters, so all names must be quoted here.

use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Fault, FaultKind};

/// Double-quotes an identifier, escaping it like `quote_ident`.
///
/// # Errors
/// `Configuration` if the name is empty or contains NUL.
pub fn identifier(name: &str) -> Result<String, Fault> {
    doubled(name, '"')
}

/// A table in double quotes with its schema.
///
/// # Errors
/// As [`identifier`].
pub fn table(name: &TableName) -> Result<String, Fault> {
    Ok(format!("{}.{}", identifier(&name.schema)?, identifier(&name.table)?))
}

/// A quoted table with `ONLY`, so that a statement does not affect its inheritance children.
///
/// # Errors
/// As [`identifier`].
pub fn only(name: &TableName) -> Result<String, Fault> {
    Ok(format!("ONLY {}", table(name)?))
}

/// Quotes a string literal independently of `standard_conforming_strings`.
///
/// # Errors
/// `Configuration` if the text is empty or contains NUL.
pub fn literal(text: &str) -> Result<String, Fault> {
    let literal = doubled(text, '\'')?;
    Ok(if literal.contains('\\') { format!("E{}", literal.replace('\\', "\\\\")) } else { literal })
}

/// Formats `publication_names` as a string literal that contains quoted identifiers.
///
/// The replication grammar has no backslash escapes, so doubling the quotes is sufficient.
///
/// # Errors
/// As [`identifier`]; `Configuration` if the list is empty.
pub fn publication_names(names: &[impl AsRef<str>]) -> Result<String, Fault> {
    doubled(&identifiers(names)?, '\'')
}

/// Quotes identifiers and separates them with commas.
pub(crate) fn identifiers(names: &[impl AsRef<str>]) -> Result<String, Fault> {
    let quoted = names.iter().map(|name| identifier(name.as_ref()));
    Ok(quoted.collect::<Result<Vec<_>, _>>()?.join(","))
}

/// A slot name, `[a-z0-9_]{1,63}`, in double quotes. Replication commands need the quotes for a
/// name that starts with a digit.
///
/// # Errors
/// `Configuration` when the name breaks that rule.
pub fn slot(name: &str) -> Result<String, Fault> {
    let has_valid_characters =
        name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_');
    if (1..=63).contains(&name.len()) && has_valid_characters {
        return identifier(name);
    }
    Err(Fault::new(FaultKind::Configuration, format!("slot {name}"), "its name is not valid")
        .remedy("use 1 to 63 characters a-z, 0-9 and _"))
}

fn doubled(text: &str, quote: char) -> Result<String, Fault> {
    if text.is_empty() || text.contains('\0') {
        let message = "must not be empty or contain a NUL character";
        return Err(Fault::new(
            FaultKind::Configuration,
            format!("name `{}`", text.escape_debug()),
            message,
        ));
    }
    Ok(format!("{quote}{}{quote}", text.replace(quote, &format!("{quote}{quote}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_inside_names_are_doubled() {
        assert_eq!(identifier("a\"b").expect("name"), "\"a\"\"b\"");
        assert_eq!(publication_names(&["p'1", "q\"2"]).expect("list"), "'\"p''1\",\"q\"\"2\"'");
        let name = TableName { schema: "S".into(), table: "t t".into() };
        assert_eq!(table(&name).expect("table"), "\"S\".\"t t\"");
    }

    #[test]
    fn invalid_names_are_rejected() {
        assert!(identifier("").is_err());
        assert!(identifier("a\0b").is_err());
        assert!(publication_names(&[""; 0]).is_err());
    }

    #[test]
    fn slot_names_are_validated() {
        assert_eq!(slot("tidewire_k3v9").expect("slot"), "\"tidewire_k3v9\"");
        for bad in ["", "A", "a-b", "a b", "a;b", &"x".repeat(64)] {
            assert!(slot(bad).is_err(), "{bad}");
        }
    }
}
