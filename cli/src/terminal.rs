//! Shows control characters as text, so that a name or a message from a server cannot control the
//! terminal.
//!
//! Everything that is written to stdout and stderr passes through this module, whether or not it
//! goes to a terminal, because a file or a pipe often ends on one. The escapes are those of JSON,
//! so JSON output keeps its meaning. YAML output has none of these characters.

use std::borrow::Cow;
use std::fmt::{self, Write};

use indicatif::ProgressBar;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Escapes all control characters except line feeds and tabs.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    escape_if(text, |c| c.is_control() && !matches!(c, '\n' | '\t'))
}

/// Escapes all control characters, for text that must stay on one line.
pub(crate) fn escape_line(text: &str) -> Cow<'_, str> {
    escape_if(text, char::is_control)
}

fn escape_if(text: &str, needs_escape: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }

    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            c if !needs_escape(c) => escaped.push(c),
            '\n' => escaped.push_str(r"\n"),
            '\r' => escaped.push_str(r"\r"),
            '\t' => escaped.push_str(r"\t"),
            c => escaped.push_str(&format!(r"\u{:04x}", u32::from(c))),
        }
    }
    escaped.into()
}

/// Draws a spinner or a progress bar with a new message.
#[allow(clippy::disallowed_methods, reason = "the message is escaped")]
pub(crate) fn show_progress(bar: &ProgressBar, message: &str) {
    bar.set_message(escape_line(message).into_owned());
    bar.tick();
}

/// Formats the message and the fields of a log event on one line. They are escaped before the log
/// adds its colours.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        Write::write_str(&mut writer, &escape_line(&text))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::sync::Mutex;

    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_line_feeds_and_tabs_stay() {
        let text = "é\x1b]0;x\x07\r\x7f\u{9b}\t\n";
        assert_eq!(escape(text), "é\\u001b]0;x\\u0007\\r\\u007f\\u009b\t\n");
        assert_eq!(escape_line(text), r"é\u001b]0;x\u0007\r\u007f\u009b\t\n");
    }

    #[test]
    fn json_and_yaml_keep_their_meaning() {
        for c in ('\0'..='\u{a0}').filter(|c| c.is_control()) {
            let value = json!({format!("k{c}"): [format!("a\\{c}b"), format!("a\n{c}b\nc\n")]});
            let json = value.to_string();
            assert_eq!(serde_json::from_str::<Value>(&escape(&json)).unwrap(), value);

            let yaml = serde_saphyr::to_string(&value).unwrap();
            assert_eq!(escape(&yaml), yaml);
        }
    }

    #[test]
    fn log_keeps_its_colours_and_escapes_its_fields() {
        let (mut reader, writer) = io::pipe().unwrap();
        let log = tracing_subscriber::fmt().with_ansi(true).fmt_fields(EscapedFields);
        tracing::subscriber::with_default(log.with_writer(Mutex::new(writer)).finish(), || {
            let name = "a\x1b[8m\r\nb";
            let _span = tracing::error_span!("shard", %name).entered();
            tracing::error!(%name, "table {name}");
        });

        let mut line = [0; 1_000];
        let length = reader.read(&mut line).unwrap();
        let line = String::from_utf8_lossy(&line[..length]);
        assert!(line.contains("\x1b[31mERROR") && !line.contains("\x1b[8m"), "{line:?}");
        assert_eq!(line.matches(r"[8m\r\nb").count(), 3, "{line:?}");
    }
}
