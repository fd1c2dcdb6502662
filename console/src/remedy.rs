//! Finds the commands in the text of a remedy, so that each gets a button that copies only the command.

const SQL_VERBS: [&str; 7] =
    ["ALTER ", "CREATE ", "DROP ", "GRANT ", "REINDEX ", "SELECT ", "VACUUM "];
/// What ends a command of Kafka's tools in a sentence.
const SEPARATORS: [&str; 4] = ["\n", "; ", ", ", " ("];

/// A part of a remedy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Part<'a> {
    Prose(&'a str),
    Command(&'a str),
}

pub(crate) fn parts(mut text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    while let Some((prose, (command, rest))) =
        splits(text).find_map(|(prose, rest)| Some((prose, leading_command(rest)?)))
    {
        parts.extend([Part::Prose(prose), Part::Command(command)]);
        text = rest;
    }
    parts.push(Part::Prose(text));
    parts
}

/// Splits `text` at each position outside double quotes and backticks. Those enclose users' names.
fn splits(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut quote = None;
    text.char_indices().filter_map(move |(index, c)| {
        let is_outside = quote.is_none();
        quote = if is_outside {
            Some(c).filter(|c| matches!(c, '"' | '`'))
        } else {
            quote.filter(|it| *it != c)
        };
        is_outside.then(|| text.split_at(index))
    })
}

/// Returns the command that `text` starts with, and the text after it.
fn leading_command(text: &str) -> Option<(&str, &str)> {
    let is_sql = |text: &str| SQL_VERBS.iter().any(|verb| text.starts_with(verb));
    let is_tool = |text: &str| {
        text.starts_with("kafka-") && text.split(' ').next().is_some_and(|it| it.ends_with(".sh"))
    };
    if let Some(code) = text.strip_prefix('`') {
        code.split_once('`')
            .filter(|_| code.starts_with("tidewire ") || is_sql(code) || is_tool(code))
    } else if is_sql(text) {
        let (_, rest) = splits(text).find(|(_, rest)| rest.starts_with([';', '\n']))?;
        let rest = rest.strip_prefix(';')?;
        // Consecutive statements are copied together.
        let next = Some(rest.trim_start()).filter(|it| is_sql(it)).and_then(leading_command);
        Some(text.split_at(text.len() - next.map_or(rest, |(_, rest)| rest).len()))
    } else {
        let is_end = |(_, rest): &(_, &str)| SEPARATORS.iter().any(|it| rest.starts_with(it));
        is_tool(text).then(|| splits(text).find(is_end).unwrap_or((text, "")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_commands_are_found() {
        for (remedy, commands) in [
            ("choose another `name`", &[][..]),
            ("grant SELECT on the table", &[]),
            (r#"create "DROP TABLE t;", or remove it"#, &[]),
            ("run `tidewire task resume a`, then wait", &["tidewire task resume a"]),
            ("GRANT \"a;\" TO b;\nDROP TABLE t; or not", &["GRANT \"a;\" TO b;\nDROP TABLE t;"]),
            ("run: kafka-acls.sh --topic a,b, or don't", &["kafka-acls.sh --topic a,b"]),
        ] {
            let mut parts = parts(remedy);
            parts.retain(|it| matches!(it, Part::Command(_)));
            assert_eq!(parts, Vec::from_iter(commands.iter().copied().map(Part::Command)));
        }
    }
}
