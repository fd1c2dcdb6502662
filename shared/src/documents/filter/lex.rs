//! Tokenizes `where` conditions.

/// A token of a condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FilterToken {
    /// A keyword or unquoted identifier, folded to lower case as in PostgreSQL.
    Word(String),
    /// A double-quoted identifier.
    Quoted(String),
    /// A number without sign or exponent.
    Number(String),
    /// A string literal.
    Text(String),
    /// An operator, parenthesis or comma.
    Symbol(&'static str),
}

/// Operators and punctuation, longest first so that `<=` is not read as `<` and `=`.
const SYMBOLS: [&str; 12] = ["<>", "!=", "<=", ">=", "=", "<", ">", "(", ")", ",", "-", "+"];

/// Splits a condition into tokens.
pub(super) fn tokens(text: &str) -> Result<Vec<FilterToken>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let (token, after) = match first {
            '"' => {
                let (name, after) = quoted(rest, '"')?;
                (FilterToken::Quoted(name), after)
            }
            '\'' => {
                let (text, after) = quoted(rest, '\'')?;
                (FilterToken::Text(text), after)
            }
            c if c.is_ascii_digit() => number(rest)?,
            c if c.is_alphabetic() || c == '_' => word(rest),
            _ => symbol(rest)?,
        };
        tokens.push(token);
        rest = after.trim_start();
    }
    Ok(tokens)
}

/// Reads up to the closing quote, treating a doubled quote as an escape.
fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut content = String::new();
    let mut rest = text.strip_prefix(quote).unwrap_or(text);
    while let Some((before, after)) = rest.split_once(quote) {
        content.push_str(before);
        match after.strip_prefix(quote) {
            Some(more) => {
                content.push(quote);
                rest = more;
            }
            None if quote == '"' && content.is_empty() => {
                return Err("contains an empty quoted identifier".into());
            }
            None if content.contains('\0') => return Err("contains a NUL character".into()),
            None => return Ok((content, after)),
        }
    }
    Err(format!("is missing a closing {quote}"))
}

fn number(text: &str) -> Result<(FilterToken, &str), String> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (digits, after) = text.split_at(end);
    let continues_word = after.starts_with(|c: char| c.is_alphanumeric() || c == '_');
    if continues_word || digits.matches('.').count() > 1 || digits.ends_with('.') {
        return Err(format!(
            "contains `{digits}{}`, which is not a plain decimal number",
            first_word(after)
        ));
    }
    Ok((FilterToken::Number(digits.to_owned()), after))
}

fn first_word(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    text.get(..end).unwrap_or_default()
}

fn word(text: &str) -> (FilterToken, &str) {
    let end = text.find(|c: char| !continues_word(c)).unwrap_or(text.len());
    let (word, after) = text.split_at(end);
    (FilterToken::Word(word.to_ascii_lowercase()), after)
}

fn continues_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == '$'
}

fn symbol(text: &str) -> Result<(FilterToken, &str), String> {
    // In PostgreSQL, `--` starts a comment, so it must not be read as two minus signs.
    let matched = SYMBOLS.iter().find(|symbol| text.starts_with(**symbol));
    match matched {
        Some(symbol) if !text.starts_with("--") => {
            let after = text.get(symbol.len()..).unwrap_or_default();
            Ok((FilterToken::Symbol(symbol), after))
        }
        _ => Err(format!(
            "contains the unexpected character `{}`",
            text.chars().next().unwrap_or_default()
        )),
    }
}
