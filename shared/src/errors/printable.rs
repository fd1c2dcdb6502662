//! Writes the control characters of a command as escapes, so that it can be printed and pasted.

use std::borrow::Cow;

/// Returns an equivalent PostgreSQL statement whose quoted identifiers and string constants have no
/// control characters.
#[must_use]
pub fn printable_sql(statement: &str) -> Cow<'_, str> {
    if !statement.contains(char::is_control) {
        return statement.into();
    }

    let mut printable = String::new();
    let mut chars = statement.chars().peekable();
    while let Some(first) = chars.next() {
        match first {
            '"' | '\'' => {
                let mut quoted = String::from(first);
                // A doubled quote continues the token.
                while let Some(next) = chars.next() {
                    quoted.push(next);
                    if next == first {
                        let Some(second) = chars.next_if_eq(&first) else { break };
                        quoted.push(second);
                    }
                }
                push_quoted(&mut printable, &quoted);
            }
            // Copy a comment up to the end of its line. A quote inside it does not start a token.
            '-' if chars.peek() == Some(&'-') => {
                printable.push(first);
                printable.extend(std::iter::from_fn(|| chars.next_if(|next| *next != '\n')));
            }
            _ => printable.push(first),
        }
    }
    printable.into()
}

/// Appends a token with its quotes, as `U&"…"` or `E'…'` if it has control characters.
fn push_quoted(statement: &mut String, quoted: &str) {
    if !quoted.contains(char::is_control) {
        return statement.push_str(quoted);
    }

    let is_identifier = quoted.starts_with('"');
    // A string constant that is already written as `E'…'` needs no prefix, and its backslashes are
    // already escaped.
    let has_escapes = !is_identifier && statement.ends_with('E');
    if !has_escapes {
        statement.push_str(if is_identifier { "U&" } else { "E" });
    }
    let escape = if is_identifier { r"\" } else { r"\u" };
    for c in quoted.chars() {
        match c {
            '\\' if !has_escapes => statement.push_str(r"\\"),
            c if c.is_control() => statement.push_str(&format!("{escape}{:04X}", u32::from(c))),
            c => statement.push(c),
        }
    }
}

/// Quotes `text` as `$'…'`, which POSIX.1-2024 has adopted from ksh, bash and zsh.
pub(super) fn dollar_quoted(text: &str) -> String {
    let mut word = String::from("$'");
    for c in text.chars() {
        match c {
            '\\' | '\'' => word.extend(['\\', c]),
            c if c.is_control() => {
                word.extend(c.to_string().bytes().map(|byte| format!(r"\{byte:03o}")));
            }
            c => word.push(c),
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::remedy::shell_word;

    #[test]
    fn only_tokens_with_control_characters_are_rewritten() {
        for (statement, printable) in [
            (
                "GRANT SELECT ON \"s\\\".\"a\x1b\"\"'\\\";",
                r#"GRANT SELECT ON "s\".U&"a\001B""'\\";"#,
            ),
            ("SELECT '\"a\n''\\\"'::regclass", r#"SELECT E'"a\u000A''\\"'::regclass"#),
            ("ROLLBACK PREPARED E'\\\\\u{9b}';", r"ROLLBACK PREPARED E'\\\u009B';"),
            ("-- it's\nTABLE \"\r\"", "-- it's\nTABLE U&\"\\000D\""),
        ] {
            assert_eq!(printable_sql(statement), printable);
            assert_eq!(printable_sql(printable), printable);
        }
    }

    #[test]
    fn shell_word_has_the_bytes_of_control_characters_as_escapes() {
        assert_eq!(shell_word("é'\\\x1b1\n\u{9b}"), r"$'é\'\\\0331\012\302\233'");
    }
}
