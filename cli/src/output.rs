//! Command output. Data goes to stdout; notes and warnings go to stderr.

pub(crate) mod alert;
pub(crate) mod apply;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod connection;
pub(crate) mod copy_groups;
pub(crate) mod copy_topics;
pub(crate) mod cutover;
pub(crate) mod drill;
pub(crate) mod history;
pub(crate) mod indicators;
pub(crate) mod leftovers;
pub(crate) mod positions;
pub(crate) mod precheck;
pub(crate) mod profile;
mod reason;
pub(crate) mod recovery;
pub(crate) mod repair;
mod retry;
pub(crate) mod secret;
mod table;
pub(crate) mod tail;
pub(crate) mod task;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod translation;
pub(crate) mod verify;
pub(crate) mod version;

use std::io::{ErrorKind, Write};

use bytesize::ByteSize;
use clap::ValueEnum;
use serde::Serialize;
use tidewire_client::CommandError;
use tidewire_shared::{Period, Remedy};

use self::table::TextTable;
use crate::{logs, terminal};

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    Table,
    Json,
    Yaml,
    Wide,
}

/// Prints `value` in `format`. `table` renders the text form and receives `true` for wide output.
pub(crate) fn print<T: Serialize>(
    format: OutputFormat,
    value: &T,
    table: impl FnOnce(bool) -> String,
) -> Result<(), CommandError> {
    match format {
        OutputFormat::Table | OutputFormat::Wide => write(&table(format == OutputFormat::Wide)),
        OutputFormat::Json => print_json(value),
        OutputFormat::Yaml => print_yaml(value),
    }
}

/// Prints `value` as one line of JSON.
pub(crate) fn print_json(value: &impl Serialize) -> Result<(), CommandError> {
    write(&json_line(value)?)
}

pub(crate) fn json_line(value: &impl Serialize) -> Result<String, CommandError> {
    serde_json::to_string(value).map_err(unprintable)
}

pub(crate) fn print_yaml(value: &impl Serialize) -> Result<(), CommandError> {
    write(&serde_saphyr::to_string(value).map_err(unprintable)?)
}

fn unprintable(error: impl std::fmt::Display) -> CommandError {
    CommandError::failed("output", error).remedy("try another -o")
}

/// Writes `text` to stdout with a final newline, and with its control characters as text. Ignores a
/// broken pipe.
pub(crate) fn write(text: &str) -> Result<(), CommandError> {
    try_write(text).map(drop)
}

/// Like [`write()`], but returns `false` if the reader has closed the pipe.
pub(crate) fn try_write(text: &str) -> Result<bool, CommandError> {
    write_escaped(&terminal::escape(text))
}

/// Replaces the screen with `text`, cut to the given size.
pub(crate) fn redraw(text: &str, width: usize, height: usize) -> Result<(), CommandError> {
    write_escaped(&top::frame(text, width, height)).map(drop)
}

fn write_escaped(text: &str) -> Result<bool, CommandError> {
    let mut stdout = std::io::stdout().lock();
    let end = if text.ends_with('\n') { "" } else { "\n" };
    let written = write!(stdout, "{text}{end}").and_then(|()| stdout.flush());
    match written {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(CommandError::failed("stdout", error)
                .remedy("check that the output is writable and has free space"))
        }
        written => Ok(written.is_ok()),
    }
}

/// Prints a note to stderr.
pub(crate) fn note(text: &str) {
    if logs::is_structured() {
        return tracing::info!("{text}");
    }
    write_stderr(text);
}

fn write_stderr(text: &str) {
    crate::stderr::write(&format!("{text}\n"));
}

/// Prints a warning to stderr, as a single-line object if the format is JSON.
pub(crate) fn warn(format: OutputFormat, text: &str) {
    match format {
        OutputFormat::Json => write_stderr(&serde_json::json!({"warning": text}).to_string()),
        _ if logs::is_structured() => tracing::warn!("{text}"),
        _ => write_stderr(&format!("warning: {text}")),
    }
}

/// Prints a note to stderr, unless the format is JSON.
pub(crate) fn progress(format: OutputFormat, text: &str) {
    if format != OutputFormat::Json {
        note(text);
    }
}

/// Prints an error to stderr.
pub(crate) fn error(format: OutputFormat, failure: &CommandError) {
    match format {
        OutputFormat::Json => write_stderr(&failure.json().to_string()),
        _ if logs::is_structured() && tracing::enabled!(tracing::Level::ERROR) => {
            tracing::error!("{}", failure.lines());
        }
        _ => write_stderr(&failure.lines()),
    }
}

/// Formats a size as one word, so that table rows can be split at spaces.
fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string().replace(' ', "")
}

/// Formats a duration as one word, in its two largest units. Shows milliseconds only below 1 s.
fn duration(ms: u64) -> String {
    match ms {
        1..1_000 => format!("{ms}ms"),
        _ => Period(ms).rounded(),
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value
        .map(|value| value.to_string())
        .filter(|text| !text.is_empty())
        .unwrap_or_else(|| "-".to_owned())
}

/// Formats Unix milliseconds as RFC 3339 in UTC. Returns `None` for 0.
fn time(ms: i64) -> Option<String> {
    let time = jiff::Timestamp::from_millisecond(ms).ok()?;
    (ms != 0).then(|| format!("{time:.3}"))
}

/// Renders the cause of a problem and the steps that fix it, for the lines below its heading.
fn why_and_do(message: &str, remedy: &Remedy) -> String {
    let message = terminal::escape_line(message);
    if remedy.is_empty() {
        return format!("  why: {message}");
    }
    format!("  why: {message}\n{}", remedy.after_label("  do:  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_show_milliseconds_only_below_a_second() {
        let shown = [0, 12, 999, 1_000, 46_580, 60_250, 156_900, 3_725_000].map(duration);
        assert_eq!(shown, ["0s", "12ms", "999ms", "1s", "46s", "1m", "2m36s", "1h2m"]);
    }
}
