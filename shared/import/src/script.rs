//! Extracts a configuration from the text around it, as the program that receives it would see it.

use std::collections::BTreeSet;

use fancy_regex::Regex;
use tidewire_document::DocumentProblem;

use crate::problem;

const FROM_WORKER: &str = "save the JSON that it yields in a file of its own, or read the running connector with --connect URL";

/// The kinds of file that cannot be imported, because another tool has to evaluate them first. Each
/// entry has a description, and a regular expression that matches a line of such a file.
const UNREADABLE: [(&str, &str); 3] = [
    (
        "is a template with an unresolved expression",
        r#"\{\{[^{}]*[^"{}]\}\}|\{%[^"]*%\}|<%=[^"]*%>"#,
    ),
    ("is a Terraform configuration", r#"^\s*(resource|module)\s+"[\w-]+".*\{\s*$"#),
    ("configures Debezium Server, which does not run on Kafka Connect", r"^\s*debezium\.source\."),
];

/// Removes a byte order mark, a code fence, and the shell command around a configuration.
pub(crate) fn unwrap(text: &str) -> Result<String, DocumentProblem> {
    let mut text = text.trim_start_matches('\u{feff}').trim_start_matches(['\r', '\n']);
    if let Some((_, rest)) = text.strip_prefix("```").and_then(|rest| rest.split_once('\n')) {
        text = rest.trim_end().trim_end_matches("```");
    }
    let body = match here_document(text)? {
        Some(body) => Some(body),
        None => curl_argument(text)?,
    };
    if let Some(body) = &body {
        check_variables(text, body)?;
    }
    let unwrapped = body.unwrap_or_else(|| text.to_owned());
    for (what, expression) in UNREADABLE {
        let expression = regex(expression);
        let found = unwrapped
            .lines()
            .position(|line| !is_comment(line) && expression.is_match(line).unwrap_or(true));
        if let Some(index) = found {
            return Err(DocumentProblem {
                line: index as u64 + 1,
                column: 1,
                ..problem("", what, FROM_WORKER)
            });
        }
    }
    Ok(unwrapped)
}

/// Refuses a script that may give a variable of its `body` another value than the importing shell
/// has.
fn check_variables(script: &str, body: &str) -> Result<(), DocumentProblem> {
    let references = body.split("${").skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    let used: BTreeSet<_> = references
        .filter(|reference| !reference.contains(':') && *reference != "routedByValue")
        .collect();
    for (number, line) in (1..).zip(script.lines()).filter(|(_, line)| !is_comment(line)) {
        if let Some(name) = line.split([';', '&', '|']).find_map(|command| assigned(command, &used))
        {
            let what = format!("is a script that may set ${{{name}}} itself");
            let remedy = format!("remove this line and export the variable, or {FROM_WORKER}");
            return Err(DocumentProblem { line: number, column: 1, ..problem("", what, remedy) });
        }
    }
    Ok(())
}

/// Returns one of `variables` that a simple command may set. `source` and `eval` may set any of
/// them.
fn assigned<'v>(command: &str, variables: &BTreeSet<&'v str>) -> Option<&'v str> {
    let words: Vec<_> = command.split_whitespace().collect();
    if matches!(words[..], ["source" | ".", _] | ["eval", _, ..]) {
        return variables.first().copied();
    }
    let takes_names = words.iter().any(|word| ["for", "read"].contains(word));
    let mut names = words.iter().filter_map(|word| match word.split_once('=') {
        Some((name, _)) => Some(name.trim_end_matches('+')),
        None => takes_names.then_some(*word),
    });
    names.find_map(|name| variables.get(name).copied())
}

pub(crate) fn is_comment(line: &str) -> bool {
    ["//", "#"].iter().any(|marker| line.trim_start().starts_with(marker))
}

pub(crate) fn regex(expression: &str) -> Regex {
    Regex::new(expression).expect("a valid expression")
}

/// Returns the body of the shell here-document that has Kafka Connect settings, if there is one.
/// Fails if there are several.
fn here_document(text: &str) -> Result<Option<String>, DocumentProblem> {
    // Match `<<WORD` and `<<-WORD`, but not `<<<`. Group 1 is the quote before the delimiter, and
    // group 2 is the delimiter. The shell expands the body only if there is no quote.
    let operator = regex(r#"(?<!<)<<-?\s*(['"\\]?)(\w+)"#);
    let mut lines = text.lines();
    let mut bodies = Vec::new();
    while let Some(line) = lines.next() {
        if is_comment(line) {
            continue;
        }
        let Some(parts) = operator.captures(line).ok().flatten() else {
            continue;
        };
        let body = lines
            .by_ref()
            .take_while(|line| line.trim() != &parts[2])
            .collect::<Vec<_>>()
            .join("\n");
        if ["connector.class", "bootstrap.servers"].iter().any(|key| body.contains(key)) {
            bodies.push(if parts[1].is_empty() { expand(&body, "")? } else { body });
        }
    }
    match bodies.len() {
        0 | 1 => Ok(bodies.pop()),
        _ => Err(problem("", "is a script with several configurations", FROM_WORKER)),
    }
}

/// Returns the JSON that a `curl` command sends, as the shell would pass it on. The JSON runs from
/// the first `{` that does not start a `${NAME}` to the last `}`. The character before it tells how
/// it is quoted.
fn curl_argument(text: &str) -> Result<Option<String>, DocumentProblem> {
    if !text.lines().any(|line| line.trim_start_matches(['$', ' ']).starts_with("curl ")) {
        return Ok(None);
    }
    let mut braces = text.match_indices('{').filter_map(|(at, _)| text.split_at_checked(at));
    let Some((command, rest)) = braces.find(|(before, _)| !before.ends_with('$')) else {
        return Ok(None);
    };
    let Some(json) = rest.rfind('}').and_then(|end| rest.get(..=end)) else { return Ok(None) };
    match command.trim_end().chars().last() {
        Some('"') => expand(json, "\"").map(Some),
        Some('\'') if json.replace(r"'\''", "").contains('\'') => {
            Err(problem("", "is a command that joins its JSON from several parts", FROM_WORKER))
        }
        Some('\'') => Ok(Some(json.replace(r"'\''", "'"))),
        _ if json.contains('\\') => Err(problem(
            "",
            "is a command in which it is unclear what a backslash means",
            FROM_WORKER,
        )),
        _ => Ok(Some(json.to_owned())),
    }
}

/// Removes the backslashes that a shell removes before `$`, a backquote, a backslash, a line break
/// and `quotes`. `${NAME}` stays a reference to a variable.
fn expand(text: &str, quotes: &str) -> Result<String, DocumentProblem> {
    let mut expanded = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        let next = characters.peek().copied().unwrap_or(' ');
        match character {
            '\\' if next == '\n' => drop(characters.next()),
            '\\' if "$`\\".contains(next) || quotes.contains(next) => {
                expanded.extend(characters.next())
            }
            '$' if !(next.is_ascii_alphanumeric() || "_(@*#?$!-".contains(next)) => {
                expanded.push('$')
            }
            '$' | '`' => {
                let what = "is a script in which the shell replaces a `$` or a backquote";
                return Err(problem(
                    "",
                    what,
                    format!("write each variable as ${{NAME}}, or {FROM_WORKER}"),
                ));
            }
            _ => expanded.push(character),
        }
    }
    Ok(expanded)
}
