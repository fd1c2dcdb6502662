//! Refuses two ways of compressing product code: several assignments in one tuple, and a filter
//! that stands for an `if`.
//!
//! The rules work on tokens, so they also apply inside macros such as `select!`.

use super::is_test_file;

/// The top-level folders of the product's crates.
const PRODUCT: [&str; 6] = ["cli", "console", "coordinator", "node", "proto", "shared"];

/// Returns one line per violation in the Rust file at `path`.
pub(super) fn findings(path: &str, text: &str) -> Vec<String> {
    if !is_product_file(path) {
        return Vec::new();
    }

    let (lines, tokens): (Vec<_>, Vec<_>) = tokenize(text).into_iter().unzip();
    let mut findings = Vec::new();
    let mut rest = tokens.as_slice();
    while let [_, following @ ..] = rest {
        if let Some(problem) = problem_at(rest) {
            let line = lines[tokens.len() - following.len()];
            findings.push(format!("{path}:{line}: {problem}"));
        }
        rest = after_test_module(rest).unwrap_or(following);
    }
    findings
}

fn is_product_file(path: &str) -> bool {
    let folder = path.split('/').next().unwrap_or_default();
    PRODUCT.contains(&folder) && path.contains("/src/") && !is_test_file(path)
}

/// Describes the violation that begins with the first of `tokens`, if any.
fn problem_at(tokens: &[&str]) -> Option<&'static str> {
    match tokens {
        [".", "filter" | "take_if", "(", closure @ ..] if ignores_argument(closure) => {
            Some("this closure ignores its argument; write the condition as an `if`")
        }
        ["let" | ";" | "{" | "}" | ">" | "|", statement @ ..] if assigns_tuple(statement) => {
            Some("assign each value in a statement of its own, instead of `(a, b) = (x, y)`")
        }
        _ => None,
    }
}

fn ignores_argument(closure: &[&str]) -> bool {
    let closure = closure.strip_prefix(&["move"]).unwrap_or(closure);
    matches!(closure, ["|", name, "|" | ":", ..] if name.starts_with('_'))
}

/// Whether `tokens` begin with `(a, b) = (x, y)` as a whole statement. A pattern that can fail is
/// followed by `else`, a block or `&&` instead.
fn assigns_tuple(tokens: &[&str]) -> bool {
    let after_type = match after_tuple(tokens) {
        Some([":", annotation @ ..]) => after_tuple(annotation),
        rest => rest,
    };
    let Some(["=", value @ ..]) = after_type else { return false };
    matches!(after_tuple(value), Some([";" | "," | "}", ..]))
}

/// Returns what follows a leading pair of parentheses that directly contain a comma.
fn after_tuple<'a>(tokens: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let mut rest = tokens.strip_prefix(&["("])?;
    let mut has_comma = false;
    while *rest.first()? != ")" {
        has_comma |= rest[0] == ",";
        rest = after_token_tree(rest)?;
    }
    has_comma.then_some(&rest[1..])
}

/// Returns what follows a leading `#[cfg(test)]` module.
fn after_test_module<'a>(tokens: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let mut rest = tokens.strip_prefix(&["#", "[", "cfg", "(", "test", ")", "]"])?;
    while let ["pub" | "(", ..] = rest {
        rest = after_token_tree(rest)?;
    }
    let ["mod", _name, body @ ..] = rest else { return None };
    after_token_tree(body)
}

/// Skips one token, or everything up to the matching bracket if that token opens one.
fn after_token_tree<'a>(tokens: &'a [&'a str]) -> Option<&'a [&'a str]> {
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(&tokens[index + 1..]);
        }
    }
    None
}

/// Splits code into words, literals and punctuation marks, each with its line. Drops comments.
fn tokenize(text: &str) -> Vec<(usize, &str)> {
    let mut tokens = Vec::new();
    let mut line = 1;
    let mut rest = text;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest).unwrap_or(rest.len()));
        let is_comment = token.starts_with("//") || token.starts_with("/*");
        if !is_comment && !token.trim().is_empty() {
            tokens.push((line, token));
        }
        line += token.matches('\n').count();
        rest = after;
    }
    tokens
}

/// Returns the length of the first token, or `None` if it extends to the end.
fn token_length(text: &str) -> Option<usize> {
    let is_in_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    let mut letters = text.chars();
    match (letters.next()?, letters.next(), letters.next()) {
        ('/', Some('/'), _) => text.find('\n'),
        ('/', Some('*'), _) => Some(text.find("*/")? + 2),
        ('"', ..) => quoted_length(text, '"'),
        // Any other apostrophe begins a lifetime or a label.
        ('\'', Some('\\'), _) | ('\'', _, Some('\'')) => quoted_length(text, '\''),
        (' ', ..) => text.find(|it| it != ' '),
        (first, ..) if is_in_word(first) => {
            raw_string_length(text).or_else(|| text.find(|it| !is_in_word(it)))
        }
        (first, ..) => Some(first.len_utf8()),
    }
}

fn quoted_length(text: &str, quote: char) -> Option<usize> {
    let mut is_escaped = false;
    for (index, letter) in text.char_indices().skip(1) {
        if letter == quote && !is_escaped {
            return Some(index + 1);
        }
        is_escaped = letter == '\\' && !is_escaped;
    }
    None
}

fn raw_string_length(text: &str) -> Option<usize> {
    let delimited = text.strip_prefix(['b', 'c']).unwrap_or(text).strip_prefix('r')?;
    let (hashes, quoted) = delimited.split_at(delimited.find(|it| it != '#')?);
    let (_, after) = quoted.strip_prefix('"')?.split_once(&format!("\"{hashes}"))?;
    Some(text.len() - after.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TUPLE: &str = "let (a, b) = (x, y);";

    fn count(code: &str) -> usize {
        findings("node/src/a.rs", &format!("fn a() {{\n{code}\n}}")).len()
    }

    #[test]
    fn tuples_of_assignments_are_refused() {
        for code in [
            TUPLE,
            "let (mut a, b, _) =\n    (f(x, ')'), [y, z], \"(\");",
            "let (a, b): (u8, Vec<_>) = (x, y);",
            "f(); (self.a, *b) = (x, y);",
            "if c { (a, b) = (x, y) }",
            "match c { 0 => (a, b) = (x, y), _ => {} }",
            "select! { _ = c => { let (a, b) = (x, y); } }",
        ] {
            assert_eq!(count(code), 1, "{code}");
        }
    }

    #[test]
    fn real_patterns_are_allowed() {
        for code in [
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (Some(a), true) = (x, y) {}",
            "let (a, b) = f(x, y);",
            "let (a, b) = (x, y).min(z);",
            "let pair: (u8, u8) = (x, y);",
            "(a, b) == (x, y)",
            "match c { (a, b) => (b, a), }",
        ] {
            assert_eq!(count(code), 0, "{code}");
        }
    }

    #[test]
    fn filters_must_use_their_argument() {
        for (code, expected) in [
            ("a.filter(|_| b)", 1),
            ("a\n    .filter(\n        move |_unused| b,\n    )", 1),
            ("a.take_if(|_| b)", 1),
            ("a.filter(|it| it.b)", 0),
            ("a.filter(|(_, b)| *b)", 0),
            ("a.map_err(|_| b)", 0),
        ] {
            assert_eq!(count(code), expected, "{code}");
        }
    }

    #[test]
    fn comments_literals_and_test_modules_are_skipped_up_to_their_end() {
        for skipped in [
            format!("// \"{TUPLE}\n"),
            format!("/* {TUPLE} */"),
            format!(r#"f("\" {TUPLE} \\");"#),
            format!(r##"f(br#"" {TUPLE} \"#, r#type);"##),
            r#"f::<'a>('\'', '"', 'é');"#.to_owned(),
            format!("#[cfg(test)]\npub(super) mod tests {{ fn a() {{ {TUPLE} }} }}"),
            "#[cfg(test)]\nmod tests;".to_owned(),
        ] {
            assert_eq!(count(&skipped), 0, "{skipped}");
            assert_eq!(count(&format!("{skipped} {TUPLE}")), 1, "{skipped}");
        }
    }

    #[test]
    fn only_product_code_is_reported_with_its_line() {
        let text = "f(\"\n\");\n\n(a, b) = (x, y);";
        assert!(findings("node/cdc/src/a.rs", text)[0].starts_with("node/cdc/src/a.rs:4: "));
        for path in ["testbed/src/a.rs", "node/benches/a.rs", "node/src/a/tests.rs"] {
            assert!(findings(path, text).is_empty(), "{path}");
        }
    }
}
